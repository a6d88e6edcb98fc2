//! Validates the manual's `quorate` and `quorated` commands that the tests cannot execute for real. Each
//! command is run with `--help` appended. The program then does no work, but still rejects an unknown
//! subcommand or flag.

use std::process::Command;

use jepsen_tests::cluster::Binaries;

/// One invocation of `quorate` or `quorated`.
#[derive(Debug, PartialEq, Eq)]
pub struct Call {
    /// `quorate` or `quorated`.
    program: &'static str,
    arguments: Vec<String>,
}

impl Call {
    /// Returns the program's usage error for this invocation, if any.
    pub fn usage_error(&self, binaries: &Binaries) -> Option<String> {
        let path = if self.program == "quorated" { &binaries.quorated } else { &binaries.quorate };
        // Arguments after `--` belong to another program.
        let own = self.arguments.iter().take_while(|argument| *argument != "--");
        let output = Command::new(path).args(own).arg("--help").output().expect("the program runs");
        let printed = String::from_utf8_lossy(&output.stderr);
        let line = || printed.lines().next().unwrap_or_default();
        (!output.status.success())
            .then(|| format!("{} {}: {}", self.program, self.arguments.join(" "), line()))
    }
}

/// Returns the invocations in a code block. If any line starts with the prompt `$ `, the other lines are
/// treated as output.
pub fn of(text: &str) -> Vec<Call> {
    let joined = text.replace("\\\n", " ");
    let has_prompts = joined.lines().any(|line| line.starts_with("$ "));
    let typed = joined.lines().filter_map(|line| match line.strip_prefix("$ ") {
        Some(command) => Some(command),
        None => (!has_prompts).then_some(line),
    });
    typed.flat_map(commands).filter_map(|words| call(&words)).collect()
}

/// Splits a shell line into commands, and each command into words.
fn commands(line: &str) -> Vec<Vec<String>> {
    let mut commands = vec![Vec::new()];
    let mut word: Option<String> = None;
    let mut quote = None;
    for c in line.chars().chain([' ']) {
        match (quote, c) {
            (Some(open), c) if c == open => quote = None,
            (Some(_), c) => word.get_or_insert_default().push(c),
            (None, '\'' | '"') => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (None, '#') if word.is_none() => break,
            (None, ' ' | '|' | '&' | ';' | '<' | '>' | '(' | ')') => {
                commands.last_mut().expect("the list starts with one command").extend(word.take());
                if c != ' ' {
                    commands.push(Vec::new());
                }
            }
            (None, c) => word.get_or_insert_default().push(c),
        }
    }
    commands
}

/// Extracts the invocation from a command, skipping wrappers such as `sudo -u quorate`, `ssh HOST`, `docker
/// compose exec SERVICE` and `NAME=value`.
fn call(words: &[String]) -> Option<Call> {
    let (first, rest) = words.split_first()?;
    let without_options = |words: &[String], valued: &[&str]| {
        let mut skipped = 0;
        while let Some(option) = words.get(skipped).filter(|word| word.starts_with('-')) {
            skipped += if valued.contains(&option.as_str()) { 2 } else { 1 };
        }
        skipped.min(words.len())
    };
    match first.rsplit('/').next().unwrap_or_default() {
        "quorate" => Some(Call { program: "quorate", arguments: rest.to_vec() }),
        "quorated" => Some(Call { program: "quorated", arguments: rest.to_vec() }),
        "sudo" => call(&rest[without_options(rest, &["-u", "-g"])..]),
        "nohup" | "exec" | "time" | "if" | "then" | "do" | "until" | "while" | "!" => call(rest),
        "ssh" => call(rest.get(1..)?),
        "docker" | "podman" | "kubectl" => {
            let inside = &rest[rest.iter().position(|word| word == "exec")? + 1..];
            call(inside.get(without_options(inside, &["-u", "-c"]) + 1..)?)
        }
        _ if first.contains('=') => call(rest),
        _ => None,
    }
}

#[test]
fn invocations_are_found_inside_wrapper_commands() {
    let found = |text: &str| -> Vec<String> {
        of(text).iter().map(|call| format!("{} {}", call.program, call.arguments.join(" "))).collect()
    };
    assert_eq!(found("cd x && target/release/quorated dev # quorate x"), ["quorated dev"]);
    assert_eq!(found("$ quorate get \\\n  /a\nquorate is output"), ["quorate get /a"]);
    assert_eq!(
        found("sudo -u quorate quorated restore --snapshot 'a b'"),
        ["quorated restore --snapshot a b"]
    );
    assert_eq!(found("docker compose exec -T quorate-1 quorate sync"), ["quorate sync"]);
    assert_eq!(
        found("A=1 quorate ls | grep quorate; ssh node2 quorate sync"),
        ["quorate ls", "quorate sync"]
    );
    assert!(found("sudo useradd --system quorate\nsudo chown quorate /var/lib/quorate").is_empty());
}

#[test]
fn unknown_subcommands_and_flags_are_rejected() {
    let binaries = Binaries::find().expect("the binaries are built");
    let usage_error = |text: &str| of(text).remove(0).usage_error(&binaries);
    assert_eq!(usage_error("quorate cluster promote 4"), None);
    assert_eq!(usage_error("quorate lock /l --wait 1s -- run --fast"), None);
    for text in ["quorate clustr status", "quorate get /a --fast", "quorated serve --member-id x"] {
        assert!(usage_error(text).is_some(), "{text}");
    }
}
