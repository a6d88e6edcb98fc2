//! `quorate`: the command-line client for a Quorate cluster.
//!
//! [`command_line`] lists the commands, and each command is a module of [`commands`]. Most commands use
//! [`api`], which sends individual RPCs without a session. They avoid sessions because opening a session
//! needs a quorum, and administration must work even when the quorum is lost. Commands for ephemeral nodes,
//! locks and elections open a session through the SDK.
//!
//! Backups, copies and migrations are libraries, and [`reporter`] shows
//! their progress.

mod api;
mod arguments;
mod changed_path;
mod clusters;
mod command_line;
mod commands;
mod context;
mod decoding;
mod denial;
mod empty_names;
mod equivalents;
mod help;
mod home;
pub mod parsers;
mod process_title;
mod ranking;
mod shell;
mod walk;

use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{CommandFactory, FromArgMatches};
use quorate_terminal::{child, failure, fence, job, outage, output, reporter, supervisor, values, words};

use arguments::Format;
use command_line::{Arguments, Command};
use commands::link::rewrite_remote_options;
use context::Context;
use failure::Failure;

/// Parses this process's arguments, runs the command and returns its exit code.
pub fn run() -> ExitCode {
    if std::env::args_os().nth(1).is_some_and(|argument| argument == supervisor::ARGUMENT) {
        supervisor::run();
        return ExitCode::SUCCESS;
    }
    let parse = |command: &mut clap::Command| {
        command.try_get_matches_from_mut(rewrite_remote_options(std::env::args_os()))
    };
    let mut root = Arguments::command();
    let given = parse(&mut root).or_else(|error| match error.kind() {
        // Arranging the help takes time, which other commands should not pay.
        ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            parse(&mut help::arrange(Arguments::command()))
        }
        _ => Err(error),
    });
    let given = given.unwrap_or_else(|error| exit_with_clap_error(&error));
    let mut arguments =
        Arguments::from_arg_matches(&given).unwrap_or_else(|error| exit_with_clap_error(&error));
    // Without /proc, the arguments cannot be changed.
    let _ = process_title::hide_credentials();
    let format = arguments.global.output;
    let checked = empty_names::check(&root, &given);
    if let Err(failure) = checked.and_then(|()| clusters::apply_config_file(&mut arguments.global, &given)) {
        return failure.report(format);
    }
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("quorate: cannot start the async runtime: {error}");
            return ExitCode::FAILURE;
        }
    };
    let outcome = runtime.block_on(async {
        // These commands create and diagnose the files that a context would load.
        if let Command::Tls(command) = arguments.command {
            let output = output::Output::new(format);
            return output.finish(commands::tls::run(command, &arguments.global.tls, &output));
        }
        let mut context = Context::new(&arguments.global)?;
        let outcome = match arguments.command {
            Command::Shell => shell::run(&mut context).await,
            command => command_line::run(command, &mut context).await,
        };
        context.close().await;
        outcome
    });
    // Do not wait for blocking tasks, such as a pending read from the terminal.
    runtime.shutdown_background();
    if let Err(Failure::Signalled(signal)) = outcome {
        signal.end_process();
    }
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(format),
    }
}

/// Prints clap's help or usage error and exits. Errors are printed as JSON if JSON output was requested.
fn exit_with_clap_error(error: &clap::Error) -> ! {
    let arguments = || std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned());
    let mut words = arguments().take_while(|word| word != "--").peekable();
    let mut wants_json = std::env::var("QUORATE_OUTPUT").is_ok_and(|output| output == "json");
    while let Some(word) = words.next() {
        let value = match word.as_str() {
            "-o" | "--output" => words.peek().cloned(),
            _ => word.strip_prefix("--output=").or(word.strip_prefix("-o")).map(str::to_owned),
        };
        wants_json = value.map_or(wants_json, |value| value.trim_start_matches('=') == "json");
    }
    let text = error.render().to_string();
    let quotes_token = quorate_core::text::without_tokens(&text) != text;
    let hint = equivalents::hint(&Arguments::command(), arguments(), error);
    if !(wants_json || quotes_token || hint.is_some()) || !error.use_stderr() {
        error.exit();
    }
    let format = if wants_json { Format::Json } else { Format::Table };
    usage_failure(error, hint).report(format);
    std::process::exit(error.exit_code());
}

/// Converts clap's error. A hint replaces clap's own suggestions, which go by spelling alone.
fn usage_failure(error: &clap::Error, hint: Option<String>) -> Failure {
    let text = error.render().to_string();
    let text = text.trim().trim_start_matches("error: ");
    match hint {
        Some(hint) if error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            Failure::usage(text).with_hint(hint)
        }
        Some(hint) => Failure::usage(text.split("\n\n").next().unwrap_or(text)).with_hint(hint),
        None => Failure::usage(text),
    }
}
