//! Rejects an argument that is empty or has an empty part, which is what an unset variable in a script leaves.
//!
//! The check covers every argument of every command, so a new one needs no code. It knows lists, paths, addresses
//! and the names of services. The parser of any other compound value rejects the empty parts of that.

use std::any::TypeId;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use quorate_core::registry::ServiceName;

use crate::failure::{Failure, Outcome};

/// The arguments that hold any text, and name nothing.
const TEXTS: [&str; 6] = ["data", "text", "reason", "note", "keys", "line"];

/// The options for which the manual gives the empty value a meaning, by command.
const MEANINGFUL: [(&str, &[&str]); 3] = [
    ("service policy", &["split", "routes", "identity", "port", "failover_zones", "failover_clusters"]),
    ("service register", &["cluster", "zone", "region", "release", "protocol"]),
    ("service scale", &["source"]),
];

/// The value names of the arguments that hold the path of a node.
const PATHS: [&str; 3] = ["PATH", "SOURCE", "TARGET"];

/// The commands that only display nodes, and so may forgive the slash that completion appends.
const DISPLAYING: [&str; 13] = [
    "get", "stat", "ls", "tree", "find", "du", "watch", "watchers", "history", "audit", "locks", "sync",
    "acl get",
];

/// Checks the arguments that `root` has parsed into `given`.
pub fn check(root: &Command, given: &ArgMatches) -> Outcome {
    check_below("", root, given)
}

fn check_below(name: &str, command: &Command, given: &ArgMatches) -> Outcome {
    // The words after `--` belong to another program.
    let own = command.get_arguments().filter(|argument| !argument.is_last_set());
    for argument in own.filter(|argument| argument.get_action().takes_values()) {
        let id = argument.get_id().as_str();
        let label = match (given.value_source(id), argument.get_env(), argument.get_long()) {
            (None | Some(ValueSource::DefaultValue), ..) => continue,
            (Some(ValueSource::EnvVariable), Some(variable), _) => variable.display().to_string(),
            (_, _, Some(long)) => format!("--{long}"),
            _ => value_name(argument).to_owned(),
        };
        for value in given.get_raw(id).into_iter().flatten() {
            check_value(name, given, argument, &label, &value.to_string_lossy())?;
        }
    }
    let Some((child, given)) = given.subcommand() else { return Ok(()) };
    let command = command.find_subcommand(child).expect("this command has parsed the name");
    check_below(format!("{name} {child}").trim_start(), command, given)
}

fn check_value(command: &str, given: &ArgMatches, argument: &Arg, label: &str, value: &str) -> Outcome {
    let id = argument.get_id().as_str();
    if TEXTS.contains(&id) && value_name(argument) != "FILE" {
        return Ok(());
    }
    if value.is_empty() {
        return match MEANINGFUL.iter().any(|(name, ids)| *name == command && ids.contains(&id)) {
            true => Ok(()),
            false => Err(Failure::usage(format!(
                "{label} is empty or has an empty item, as with an unset variable"
            ))),
        };
    }
    let is_path = PATHS.contains(&value_name(argument));
    let is_service = argument.get_value_parser().type_id() == TypeId::of::<ServiceName>();
    let is_address = ["HOST:PORT", "H:P,…"].contains(&value_name(argument));
    if is_path && value.contains("//")
        || is_address
            && value.split(',').any(|item| item.is_empty() || item.starts_with(':') || item.ends_with(':'))
        || id == "endpoints" && value.split(',').any(has_empty_chroot_name)
        || is_service && value.starts_with('/')
        || value_name(argument).ends_with(",…") && value.split(',').any(str::is_empty)
    {
        return Err(Failure::usage(format!("{label} has an empty part, as with an unset variable: {value}")));
    }
    let is_root = value == "/" || value.ends_with(":/") && !value.starts_with('/');
    if is_path && value.ends_with('/') && !is_root && !forgives_slash(command, given) {
        let message = format!("{value} ends in a slash, as if a child's name were an unset variable");
        return Err(Failure::usage(message).with_hint("name the child, or remove the trailing slash"));
    }
    Ok(())
}

/// Returns whether the path after an endpoint's address lacks a name. Only a URL may end in a bare slash.
fn has_empty_chroot_name(endpoint: &str) -> bool {
    let address = match endpoint.split_once("://") {
        Some((_, address)) if address.matches('/').count() == 1 => return false,
        Some((_, address)) => address,
        None => endpoint,
    };
    !endpoint.starts_with("unix:") && (address.ends_with('/') || address.contains("//"))
}

fn forgives_slash(command: &str, given: &ArgMatches) -> bool {
    match command {
        // The path is then a prefix, to which the cluster appends the name.
        "create" => given.get_flag("sequential"),
        "watch" if given.contains_id("command") => false,
        _ => DISPLAYING.contains(&command),
    }
}

fn value_name(argument: &Arg) -> &str {
    argument.get_value_names().and_then(<[_]>::first).map_or("", |name| name.as_str())
}
