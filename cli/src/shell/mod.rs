//! `quorate shell`: an interactive prompt for the same commands, with history and tab completion.
//!
//! Reading the terminal blocks, so it runs on its own thread ([`reader`]), which sends lines and completion
//! requests ([`complete`]) to the async task. If the input is not a terminal, the shell exits on the first
//! failure.

mod complete;
mod directory;
mod reader;

use std::io::IsTerminal;

use clap::{CommandFactory, FromArgMatches, Parser};
use tokio::sync::mpsc;

use crate::arguments::Format;
use crate::command_line::{self, Command};
use crate::commands::link::rewrite_remote_options;
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::help;
use crate::job::Signals;
use crate::walk::Page;
use crate::words;
use reader::ShellRequest;

/// The interactive quorate shell. Enter commands without the leading `quorate`, and use exit or Ctrl-D to
/// leave. `cd PATH` selects the node that relative paths start from, and `pwd` prints it.
#[derive(Debug, Parser)]
#[command(name = "", no_binary_name = true, disable_version_flag = true, max_term_width = 100)]
struct Line {
    /// Output format for this command. Defaults to the shell's format.
    #[arg(long, short = 'o', global = true, value_enum)]
    output: Option<Format>,
    #[command(subcommand)]
    command: Command,
}

pub async fn run(context: &mut Context) -> Outcome {
    let is_interactive = std::io::stdin().is_terminal();
    context.is_shell = true;
    if is_interactive {
        context.api.admin.check_reachable().await?;
        context
            .output
            .note("Type `help` to list the commands. Use Tab to complete, and exit or Ctrl-D to leave.");
    } else {
        crate::values::reserve_stdin_for_script();
    }
    let mut current = "/".to_owned();
    let first_prompt = prompt(context, &current);
    let (request_sender, mut requests) = mpsc::channel(1);
    // The reader thread blocks on standard input, and that read cannot be cancelled. The thread may therefore
    // run until the process exits.
    let reader = std::thread::Builder::new()
        .name("reader".into())
        .spawn(move || reader::run(is_interactive, first_prompt, &request_sender))
        .map_err(|error| Failure::other(format!("cannot start the input thread: {error}")))?;
    // For scripts, listen for signals throughout, so that one arriving between two lines is not lost.
    let mut signals = if is_interactive { None } else { Some(Signals::new()?) };
    loop {
        let request = tokio::select! {
            biased;
            () = next_signal(&mut signals) => return Err(Failure::Silent(130)),
            request = requests.recv() => request,
        };
        let Some(request) = request else { break };
        // The last command may have been cluster-wide.
        context.api.chroot = context.chroot.clone();
        match request {
            ShellRequest::Complete { line, reply } => {
                // Ignore a failed send: the reader thread may have stopped waiting for the completions.
                let _ = reply.send(complete::candidates(context, &current, &line).await);
            }
            ShellRequest::Run { line, done } => {
                let outcome = run_line(context, &mut current, &line, &mut signals).await;
                let format = context.output.format;
                match outcome {
                    Ok(Next::Continue) => {}
                    Ok(Next::End) => return Ok(()),
                    Err(failure) if !is_interactive => return Err(failure),
                    Err(Failure::ClosedPipe) => return Err(Failure::ClosedPipe),
                    Err(failure) => {
                        failure.report(format);
                    }
                }
                // Let the reader thread read the next line.
                let _ = done.send(prompt(context, &current));
            }
        }
    }
    reader.join().unwrap_or_else(|_| Err(Failure::other("the shell's input thread panicked")))
}

fn prompt(context: &Context, directory: &str) -> String {
    quorate_core::text::escape(&format!("{} {directory}> ", context.cluster_label())).to_string()
}

enum Next {
    Continue,
    End,
}

/// Waits for a termination signal. Never returns if `signals` is `None`, as it is when the shell is
/// interactive.
///
/// # Cancel safety
/// Cancel safe: no signal is lost.
async fn next_signal(signals: &mut Option<Signals>) {
    match signals {
        Some(signals) => drop(signals.next().await),
        None => std::future::pending().await,
    }
}

async fn run_line(
    context: &mut Context,
    current: &mut String,
    line: &str,
    signals: &mut Option<Signals>,
) -> Outcome<Next> {
    let mut words = words::split(line).map_err(Failure::usage)?;
    if words.first().is_some_and(|word| word == "quorate") {
        words.remove(0);
    }
    match words.first().map(String::as_str) {
        None => return Ok(Next::Continue),
        Some("exit") if words[1..] == ["0"] => return Ok(Next::End),
        Some(name @ ("exit" | "quit" | "pwd")) if words.len() > 1 => {
            return Err(Failure::usage(format!("{name} takes no argument")));
        }
        Some("exit" | "quit") => return Ok(Next::End),
        Some("pwd") => {
            return context
                .output
                .show(&serde_json::json!({ "path": current }), |_| current.clone())
                .map(|()| Next::Continue);
        }
        Some("cd") if words.len() > 2 || words.iter().any(String::is_empty) => {
            return Err(Failure::usage("cd takes one path"));
        }
        Some("cd") => {
            let path = words.get(1).map_or("/", String::as_str);
            // Only completion, which a script lacks, has a reason to append a slash.
            if signals.is_some() && path != "/" && (path.ends_with('/') || path.contains("//")) {
                return Err(Failure::usage(format!("{path} has an empty part, as with an unset variable")));
            }
            let path =
                directory::resolve(if path.starts_with('/') { "/" } else { current }, &format!("./{path}"));
            Page::read(context, &path, None, false).await?;
            *current = path;
            return Ok(Next::Continue);
        }
        Some(_) => {}
    }
    let words = rewrite_remote_options(words.into_iter().map(Into::into));
    let mut root = directory::within(Line::command(), current);
    let given = root.try_get_matches_from_mut(&words);
    let line = match given.and_then(|given| Ok((Line::from_arg_matches(&given)?, given))) {
        Ok((line, given)) => crate::empty_names::check(&root, &given).map(|()| line)?,
        Err(error) if !error.use_stderr() => {
            // clap returns the output of `help` and `--help` as an error. Print it as normal output.
            let is_overview = words.len() == 1;
            let text =
                if is_overview { help::arrange(Line::command()).render_help() } else { error.render() };
            context.output.text(&text.to_string())?;
            return Ok(Next::Continue);
        }
        Err(error) => {
            let words = words.iter().map(|word| word.to_string_lossy().into_owned());
            return Err(crate::usage_failure(
                &error,
                crate::equivalents::hint(&Line::command(), words, &error),
            ));
        }
    };
    let usual = context.output.format;
    context.output.format = line.output.unwrap_or(usual);
    let outcome = run_command(context, line.command, signals).await;
    context.output.format = usual;
    outcome.map(|()| Next::Continue)
}

async fn run_command(context: &mut Context, command: Command, signals: &mut Option<Signals>) -> Outcome {
    // These commands handle Ctrl-C themselves: `lock`, `elect` and `edit` leave it to their child, and
    // `import --follow` stops copying changes.
    let handles_signals = match &command {
        Command::Lock(_) | Command::Elect(_) | Command::Edit(_) => true,
        Command::Import(import) => import.follows(),
        _ => false,
    };
    if handles_signals {
        let outcome = command_line::run(command, context).await;
        if let Some(signals) = signals {
            // Discard signals that the command has already handled.
            *signals = Signals::new()?;
        }
        return outcome;
    }
    let (output, is_interactive) = (context.output, signals.is_none());
    let outcome = tokio::select! {
        outcome = Box::pin(command_line::run(command, context)) => return outcome,
        // In an interactive shell, Ctrl-C cancels only the current command.
        interrupted = tokio::signal::ctrl_c(), if is_interactive => interrupted.map_err(Failure::from),
        // A signal aborts a whole script, so that later lines do not run without this one.
        () = next_signal(signals) => Err(Failure::Silent(130)),
    };
    output.finish(outcome)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_a_command_without_the_program() {
        Line::command().debug_assert();
        let line = Line::try_parse_from(["get", "/a"]).expect("parses");
        assert!(matches!(line.command, Command::Get(_)));
        assert!(Line::try_parse_from(["nonsense"]).is_err());
    }
}
