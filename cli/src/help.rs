//! Lays out the help: commands by task, and the global options only once.

use clap::{Arg, Command};

/// The headings, each with its commands. Scripts find the commands by the word "commands:".
const GROUPS: [(&str, &str); 6] = [
    (
        "Node commands:",
        "create get set put edit delete rm ls tree find du stat cp diff watch watchers history txn sync audit",
    ),
    ("Lock and session commands:", "lock elect locks session"),
    ("Service commands:", "service ring config xds kubernetes zookeeper link"),
    ("Access commands:", "team role policy user token tls acl auth quota"),
    ("Cluster commands:", "members cluster top backup snapshot import export migrate bench"),
    ("Shell commands:", "shell completions"),
];
const INTRODUCTION: &str = "{about-with-newline}\n{usage-heading} {usage}\n\n";
const GLOBAL_OPTIONS: &str = "For the global options, such as --endpoints and --output, see `quorate -h`.";

/// Returns `root` with this layout. It accepts the same arguments.
pub fn arrange(root: Command) -> Command {
    let style = *root.get_styles().get_header();
    let mut template = String::from(INTRODUCTION);
    for (heading, names) in GROUPS {
        template += &format!("{style}{heading}{style:#}\n{}\n\n", list(&root, names).trim_end());
    }
    let globals: Vec<Arg> = root.get_arguments().filter(|option| option.is_global_set()).cloned().collect();
    let usage = format!("{} [OPTIONS] <COMMAND>", root.get_name()).trim_start().to_owned();
    root.help_template(template + "{all-args}{after-help}")
        .override_usage(usage)
        .mut_subcommands(|command| without_globals(command, &globals).hide(true))
}

/// Returns the named commands with their summaries, wrapped as clap does.
fn list(root: &Command, names: &'static str) -> String {
    let row = |name: &'static str| {
        let about = root.find_subcommand(name)?.get_about()?;
        Some(Command::new(name).about(about.clone()))
    };
    let group = Command::new("").subcommands(names.split(' ').filter_map(row));
    let mut group = group.disable_help_subcommand(true).max_term_width(100).help_template("{subcommands}");
    group.render_help().ansi().to_string()
}

/// Hides the global options in the short help of a command and its subcommands.
fn without_globals(mut command: Command, globals: &[Arg]) -> Command {
    if command.has_subcommands() && command.get_arguments().next().is_none() {
        // This command only groups others, whose list the global options would push off the screen.
        let style = *command.get_styles().get_header();
        command = command.help_template(format!(
            "{INTRODUCTION}{style}Commands:{style:#}\n{{subcommands}}\n\n\
             {style}Options:{style:#}\n  -h, --help  Print help{{after-help}}"
        ));
    }
    // clap copies a global option only to the commands that lack one with its id.
    let is_inherited = |global: &&Arg| command.get_arguments().all(|own| own.get_id() != global.get_id());
    let hidden: Vec<Arg> =
        globals.iter().filter(is_inherited).map(|global| global.clone().hide_short_help(true)).collect();
    let command = command.args(hidden).mut_subcommands(|inner| without_globals(inner, &[]));
    if command.get_after_help().is_some() { command } else { command.after_help(GLOBAL_OPTIONS) }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::command_line::Arguments;

    fn help(line: &str) -> String {
        arrange(Arguments::command())
            .try_get_matches_from(line.split(' '))
            .expect_err("help ends the parse")
            .to_string()
    }

    #[test]
    fn every_command_is_in_one_group() {
        let text = help("quorate -h");
        for command in Arguments::command().get_subcommands() {
            assert_eq!(
                text.matches(&format!("\n  {} ", command.get_name())).count(),
                1,
                "{command} in {text}"
            );
        }
    }

    #[test]
    fn only_a_commands_long_help_repeats_the_global_options() {
        let lines =
            ["quorate -h", "quorate get -h", "quorate cluster status -h", "quorate cluster status --help"];
        assert_eq!(lines.map(|line| help(line).contains("--tls-server-name")), [true, false, false, true]);
        let group = help("quorate tls --help");
        assert!(group.contains("create-cert") && !group.contains("--tls-server-name"), "{group}");
    }
}
