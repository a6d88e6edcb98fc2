//! `quorate snapshot restore`: runs `quorated restore`, which writes the data directory.

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use clap::Args;
use quorate_backup::snapshot_file;
use quorate_core::state::State;

use crate::arguments::Format;
use crate::commands::backup::keys::Decryption;
use crate::context::Context;
use crate::failure::{Failure, Outcome};

/// Create the first member of a new cluster from a snapshot file (runs quorated restore).
///
/// Does not need a running cluster. The new cluster has a new id, no sessions and no ephemeral nodes.
#[derive(Args, Debug)]
pub struct RestoreArguments {
    /// Path of the snapshot file, or - for standard input.
    file: PathBuf,
    /// Data directory of the new member. Must be empty or not exist.
    #[arg(long)]
    data_dir: PathBuf,
    #[command(flatten)]
    decryption: Decryption,
    /// Additional options for `quorated restore`, such as --member-id 1 --config quorate.toml.
    #[arg(last = true)]
    options: Vec<String>,
}

pub fn run(arguments: RestoreArguments, context: &Context) -> Outcome {
    let RestoreArguments { file, data_dir, decryption, options } = arguments;
    if decryption.has_keys() {
        let state = snapshot_file::read(&file, &decryption.keys()?)?.state;
        return restore_state(
            state,
            &data_dir,
            &options,
            "run this on a host where the server is installed",
            context,
        );
    }
    if file != Path::new("-") {
        std::fs::metadata(&file)
            .map_err(|error| Failure::usage(format!("cannot read {}: {error}", file.display())))?;
    }
    let hint = format!(
        "run this on a host where the server is installed: quorated restore --snapshot {} --data-dir {}",
        file.display(),
        data_dir.display()
    );
    run_server(&file, Stdio::inherit(), &data_dir, &options, &hint, context)
}

/// Creates the data directory from `state`. `hint` says what to do if `quorated` is missing.
pub fn restore_state(
    state: State,
    data_dir: &Path,
    options: &[String],
    hint: &str,
    context: &Context,
) -> Outcome {
    // The server stores a piped snapshot in the data directory, the only place that is known to have space for it.
    let (input, mut output) =
        std::io::pipe().map_err(|error| Failure::other(format!("cannot create a pipe: {error}")))?;
    std::thread::scope(|scope| {
        scope.spawn(move || {
            // The server reports why it has stopped reading, and rejects an incomplete snapshot.
            let _ = snapshot_file::write(&state, 1, &mut output);
            // The server loads its own copy once the pipe is closed.
            drop(state);
        });
        run_server(Path::new("-"), input.into(), data_dir, options, hint, context)
    })
}

/// Runs `quorated restore` to create the data directory from `file`, where `-` is `stdin`. `hint` says what
/// to do if that program is missing.
fn run_server(
    file: &Path,
    stdin: Stdio,
    data_dir: &Path,
    options: &[String],
    hint: &str,
    context: &Context,
) -> Outcome {
    let program = server_program();
    let mut command = Command::new(&program);
    command.arg("restore").arg("--snapshot").arg(file).arg("--data-dir").arg(data_dir).args(options);
    command.stdin(stdin);
    let is_json = context.output.format == Format::Json;
    let ended = match is_json {
        true => command.arg("--json").output(),
        false => command.status().map(|status| Output { status, stdout: Vec::new(), stderr: Vec::new() }),
    };
    let ended = ended.map_err(|error| {
        Failure::other(format!("cannot run {}: {error}", program.display())).with_hint(hint)
    })?;
    let stderr_text = String::from_utf8_lossy(&ended.stderr);
    if ended.status.success() {
        stderr_text.lines().for_each(|warning| context.output.warn(warning));
        return context.output.raw(&ended.stdout);
    }
    // Warnings may precede the error.
    match stderr_text[stderr_text.find("\nquorated: ").unwrap_or(0)..].trim() {
        // `quorated` has already printed the error to the inherited stderr.
        "" => Err(Failure::Silent(ended.status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1))),
        why => Err(Failure::other(why.trim_start_matches("quorated: "))),
    }
}

/// Returns the path of `quorated`: next to this executable if it exists there, otherwise looked up in `PATH`.
pub fn server_program() -> PathBuf {
    let beside = std::env::current_exe().ok().map(|own| own.with_file_name("quorated"));
    beside.filter(|path| path.exists()).unwrap_or_else(|| "quorated".into())
}
