//! `quorate completions`: prints a shell completion script, and the paths that this script offers.

use clap::{Args, FromArgMatches};
use clap_complete::Shell;

use crate::arguments::GlobalArguments;
use crate::context::Context;
use crate::failure::Outcome;
use crate::walk::Page;

/// How long a key press may wait for the cluster.
const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);

/// The commands whose operands are nodes.
pub const NODE_COMMANDS: [&str; 22] = [
    "put", "rm", "audit", "create", "get", "set", "edit", "delete", "ls", "tree", "find", "du", "stat",
    "watch", "watchers", "history", "sync", "acl", "lock", "elect", "cp", "diff",
];

/// Generate a shell completion script: source <(quorate completions bash).
#[derive(Args, Debug)]
pub struct CompletionsArguments {
    /// The shell to generate the script for.
    shell: Shell,
    /// Print the paths that complete this command line, after its last word as it was typed.
    #[arg(long, hide = true, allow_hyphen_values = true)]
    line: Option<String>,
}

pub async fn run(
    arguments: CompletionsArguments,
    mut command: clap::Command,
    context: &mut Context,
) -> Outcome {
    if let Some(line) = arguments.line {
        return complete_line(&line, arguments.shell, command, context).await;
    }
    // Generate into a buffer, because the generator panics on a closed pipe.
    let mut script = Vec::new();
    clap_complete::generate(arguments.shell, &mut command, "quorate", &mut script);
    script.extend_from_slice(match arguments.shell {
        Shell::Bash => include_bytes!("completions.bash"),
        Shell::Zsh => include_bytes!("completions.zsh"),
        _ => b"",
    });
    context.output.raw(&script)
}

/// Prints nothing unless the last word of `line` is a node's path. Connects as the line's own options say.
async fn complete_line(line: &str, shell: Shell, command: clap::Command, context: &Context) -> Outcome {
    let typed = Typed::new(line);
    let words = crate::words::split(typed.before).unwrap_or_default();
    let Ok(given) = command.ignore_errors(true).try_get_matches_from(&words) else { return Ok(()) };
    let is_option = words.last().is_some_and(|last| last.starts_with("--tls-") || last == "--");
    if !typed.word.starts_with('/')
        || is_option
        || !given.subcommand_name().is_some_and(|name| NODE_COMMANDS.contains(&name))
    {
        return Ok(());
    }
    let Ok(mut global) = GlobalArguments::from_arg_matches(&given) else { return Ok(()) };
    crate::clusters::apply_config_file(&mut global, &given)?;
    let found = paths(&mut Context::new(&global)?, &typed.word, str::to_owned).await;
    // zsh quotes the paths itself.
    let quoted = found
        .iter()
        .map(|path| if shell == Shell::Zsh { path.clone() } else { typed.completed(path) } + "\n");
    context.output.raw(format!("{}\n{}", &line[typed.before.len()..], String::from_iter(quoted)).as_bytes())
}

/// Returns the first paths that start with `word`, each with a slash if its node has children. `resolve` makes the
/// parent's path absolute. Returns none if the parent cannot be listed.
pub async fn paths(context: &mut Context, word: &str, resolve: impl FnOnce(&str) -> String) -> Vec<String> {
    let (parent, name) = word.split_at(word.rfind('/').map_or(0, |slash| slash + 1));
    let path = resolve(match parent {
        "" => ".",
        "/" => "/",
        parent => &parent[..parent.len() - 1],
    });
    // Start just before `name`, so that a page reaches it among any number of siblings.
    let after = name.char_indices().last().map(|(index, last)| {
        let previous = char::from_u32(u32::from(last).saturating_sub(1)).unwrap_or_default();
        format!("{}{previous}{}", &name[..index], char::MAX)
    });
    let Ok(Ok(page)) = tokio::time::timeout(TIMEOUT, Page::read(context, &path, after, false)).await else {
        return Vec::new();
    };
    let fitting = page.children.iter().filter(|child| child.name.starts_with(name));
    fitting
        .map(|child| {
            format!(
                "{parent}{}{}",
                child.name,
                if child.stat.is_some_and(|stat| stat.num_children > 0) { "/" } else { "" }
            )
        })
        .collect()
}

/// The unfinished last word of a line.
pub struct Typed<'a> {
    /// The line before the word.
    pub before: &'a str,
    /// The word without its quotes and escapes.
    pub word: String,
    text: &'a str,
    /// The quote that is still open.
    quote: Option<char>,
}

impl Typed<'_> {
    pub fn new(line: &str) -> Typed<'_> {
        let (mut start, mut word, mut quote, mut characters) = (0, String::new(), None, line.char_indices());
        while let Some((index, character)) = characters.next() {
            match (character, quote) {
                (' ' | '\t', None) => (start, word) = (index + 1, String::new()),
                ('\'' | '"', None) => quote = Some(character),
                _ if quote == Some(character) => quote = None,
                ('\\', None | Some('"')) => word.extend(characters.next().map(|(_, escaped)| escaped)),
                _ => word.push(character),
            }
        }
        Typed { before: &line[..start], word, text: &line[start..], quote }
    }

    /// Returns the word as it was typed, followed by the rest of `path` in the same quoting.
    pub fn completed(&self, path: &str) -> String {
        let quoted = path[self.word.len()..].chars().map(|character| match (character, self.quote) {
            ('\'', Some('\'')) => "'\\''".to_owned(),
            ('"' | '\\', Some('"')) => format!("\\{character}"),
            ('$' | '`' | '!', Some('"')) => format!("\"\\{character}\""),
            (_, None)
                if (character.is_ascii() || character.is_whitespace())
                    && !character.is_ascii_alphanumeric()
                    && !"/._-+,%".contains(character) =>
            {
                format!("\\{character}")
            }
            _ => character.to_string(),
        });
        self.text.to_owned() + &String::from_iter(quoted)
    }
}
