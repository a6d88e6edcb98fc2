//! The shell's current node, against which it resolves relative paths.

use clap::{Arg, Command};

use crate::commands::completions::NODE_COMMANDS;
use crate::commands::mirror::place::Place;
use crate::values::parse_node_path;

/// Returns the absolute form of `path`, without `.` and `..`. An absolute path stays as it is.
pub fn resolve(current: &str, path: &str) -> String {
    if path.is_empty() || path.starts_with('/') {
        return path.into();
    }
    let mut names = Vec::new();
    for name in current.split('/').chain(path.split('/')) {
        match name {
            "" | "." => {}
            ".." => drop(names.pop()),
            name => names.push(name),
        }
    }
    format!("/{}", names.join("/"))
}

/// Makes the commands on nodes resolve their paths, and default to the `current` node instead of the root.
pub fn within(line: Command, current: &str) -> Command {
    let adapt = |command| adapt(command, current);
    let line = NODE_COMMANDS.into_iter().fold(line, |line, name| line.mut_subcommand(name, adapt));
    ["import", "export"]
        .into_iter()
        .fold(line, |line, name| line.mut_subcommand(name, |command| command.mut_subcommand("file", adapt)))
}

fn adapt(command: Command, current: &str) -> Command {
    // The prefix of a sequential node may end in a slash.
    let keeps_slash = command.get_name() == "create";
    let adapt_argument = |argument: Arg| {
        let current = current.to_owned();
        match argument.get_id().as_str() {
            "path" => {
                let has_default = !argument.get_default_values().is_empty();
                let argument = argument.value_parser(move |path: &str| match resolve(&current, path) {
                    resolved if keeps_slash && path.ends_with('/') && !resolved.ends_with('/') => {
                        Ok(resolved + "/")
                    }
                    path if keeps_slash => Ok(path),
                    path => parse_node_path(&path),
                });
                if has_default { argument.default_value(".") } else { argument }
            }
            "source" | "target" | "first" | "second" => argument.value_parser(move |text: &str| {
                let is_path = !text.starts_with('@') && !text.contains(":/");
                if is_path && text.split('/').next().is_some_and(|first| first.contains(':')) {
                    return Err(format!(
                        "write CLUSTER:/PATH for another cluster, or ./{text} for a node here"
                    ));
                }
                if is_path { resolve(&current, text).parse::<Place>() } else { text.parse() }
            }),
            _ => argument,
        }
    };
    command.mut_args(adapt_argument).mut_subcommands(|below| adapt(below, current))
}
