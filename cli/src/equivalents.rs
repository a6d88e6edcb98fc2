//! Finds our equivalent of a command of zkCli, etcdctl or consul, in the table that is also a page of the manual.
//!
//! A word in capitals stands for any one word, and `COMMAND` for all the remaining ones. Options match in any position.

use std::collections::BTreeMap;

use clap::Command;
use clap::error::ErrorKind;

pub const PAGE: &str = include_str!("equivalents.md");

/// Returns a hint for the arguments that `root` has rejected with `error`.
pub fn hint(root: &Command, arguments: impl Iterator<Item = String>, error: &clap::Error) -> Option<String> {
    let words = &without_global_options(root, arguments);
    let rows =
        || PAGE.lines().filter_map(|line| line.strip_prefix("| `")?.strip_suffix("` |")?.split_once("` | `"));
    let translate =
        |words: &[String]| rows().find_map(|(theirs, ours)| Some(fill(ours, &bind(theirs, words)?)));
    if let Some(exact) = translate(words) {
        return Some(format!("the equivalent is: quorate {exact}"));
    }
    // A mistake in one of our own commands is better explained by its usage.
    if error.kind() != ErrorKind::InvalidSubcommand {
        return None;
    }
    let common = |theirs: &str| {
        theirs.split(' ').zip(words).take_while(|(own, word)| own.eq_ignore_ascii_case(word)).count()
    };
    // The first word alone says little if it is also one of ours, such as `role`.
    let common_min = 1 + usize::from(root.find_subcommand(words.first()?).is_some());
    let plain: Vec<String> = words.iter().filter(|word| !word.starts_with('-')).cloned().collect();
    let similar = translate(&plain).or_else(|| {
        let (_, ours) = rows()
            .rev()
            .filter(|(theirs, _)| common(theirs) >= common_min)
            .max_by_key(|(theirs, _)| common(theirs))?;
        Some(ours.into())
    })?;
    Some(format!("a similar command is: quorate {similar}"))
}

fn without_global_options(root: &Command, mut arguments: impl Iterator<Item = String>) -> Vec<String> {
    let mut words = Vec::new();
    while let Some(word) = arguments.next() {
        let name = if word == "-o" {
            Some("output")
        } else {
            word.split('=').next().and_then(|name| name.strip_prefix("--"))
        };
        match root.get_arguments().find(|option| option.get_long() == name) {
            Some(option) if option.get_action().takes_values() && !word.contains('=') => {
                drop(arguments.next())
            }
            Some(_) => {}
            None => words.push(word),
        }
    }
    words
}

/// Matches `words` against a pattern, and returns the values of its placeholders, quoted for a shell.
fn bind<'a>(pattern: &'a str, words: &[String]) -> Option<BTreeMap<&'a str, String>> {
    let mut words = words.to_vec();
    let mut pairs = Vec::new();
    for option in pattern.split(' ').filter(|part| part.starts_with('-')) {
        let (name, expected) = option.split_once('=').unwrap_or((option, "true"));
        let index = words.iter().position(|word| word.split('=').next() == Some(name))?;
        let value = match words.remove(index).split_once('=') {
            Some((_, value)) => value.into(),
            None if option.contains('=') && index < words.len() => words.remove(index),
            None => "true".into(),
        };
        pairs.push((expected, value));
    }
    let mut values = BTreeMap::new();
    let mut words = words.into_iter();
    for part in pattern.split(' ').filter(|part| !part.starts_with('-')) {
        let word = words.next().filter(|word| !word.starts_with('-'))?;
        if part == "COMMAND" {
            let rest = std::iter::once(word).chain(&mut words).map(|word| quote(&word));
            values.insert(part, Vec::from_iter(rest).join(" "));
        } else {
            pairs.push((part, word));
        }
    }
    for (expected, word) in pairs {
        let value = match expected {
            // An unquoted value of two words is the likelier mistake.
            "ACL" if !word.contains(':') => return None,
            "PATH" if !word.starts_with('/') => format!("/{word}"),
            "KEY" => word.trim_matches('/').into(),
            _ if expected == word => continue,
            // zkCli writes its modes in capitals.
            _ if expected.starts_with("PERSISTENT") => return None,
            _ if expected.bytes().all(|byte| byte.is_ascii_uppercase()) => word,
            _ => return None,
        };
        values.insert(expected, quote(&value));
    }
    words.next().is_none().then_some(values)
}

fn fill(template: &str, values: &BTreeMap<&str, String>) -> String {
    let runs =
        template.as_bytes().chunk_by(|one, next| one.is_ascii_uppercase() == next.is_ascii_uppercase());
    runs.flat_map(str::from_utf8).map(|run| values.get(run).map_or(run, String::as_str)).collect()
}

fn quote(word: &str) -> String {
    shlex::try_quote(word).expect("arguments have no NUL").into()
}
