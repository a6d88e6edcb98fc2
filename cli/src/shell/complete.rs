//! Tab completion for the shell: commands, subcommands, options, and node paths read from the cluster.

use clap::CommandFactory;

use super::reader::Candidates;
use super::{Line, directory};
use crate::commands::completions::{Typed, paths};
use crate::context::Context;

/// Returns the completions for the last word of `line`. `current` is the node that relative paths start from.
pub async fn candidates(context: &mut Context, current: &str, line: &str) -> Candidates {
    let Typed { before, word, .. } = Typed::new(line);
    let mut words = words_of_commands(before, &word);
    if word.starts_with('/') || (words.is_empty() && !before.trim().is_empty() && !word.starts_with('-')) {
        let found = paths(context, &word, |parent| directory::resolve(current, parent)).await;
        words = found.iter().map(|path| Typed::new(line).completed(path)).collect();
    }
    Candidates { start: before.len(), words }
}

fn words_of_commands(before: &str, word: &str) -> Vec<String> {
    let mut command = Line::command();
    for name in before.split_whitespace() {
        // Words that are not subcommands are arguments and do not change the current command.
        if let Some(below) = command.find_subcommand(name) {
            command = below.clone();
        }
    }
    let subcommands = command.get_subcommands().map(|below| below.get_name().to_string());
    let options = command.get_arguments().filter_map(|argument| Some(format!("--{}", argument.get_long()?)));
    let options = options.filter(|_| word.starts_with('-'));
    let mut words: Vec<String> = subcommands.chain(options).filter(|known| known.starts_with(word)).collect();
    words.sort();
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_subcommands_and_options_are_completed() {
        assert_eq!(words_of_commands("", "cr"), ["create"]);
        assert_eq!(words_of_commands("cluster ", "re"), ["reconcile", "remove", "replace"]);
        assert_eq!(words_of_commands("get ", "--r"), ["--raw"]);
        assert!(words_of_commands("get ", "x").is_empty());
    }
}
