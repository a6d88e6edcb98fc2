//! `quorate snapshot save`: writes a consistent snapshot of the whole state to a file.
//!
//! The member first confirms a quorum, so the snapshot has everything that was committed when the command started.

use std::path::PathBuf;

use clap::Args;
use quorate_backup::destination::Destination;
use quorate_backup::download::{self, Saved};
use serde::Serialize;

use crate::commands::backup::keys::Encryption;
use crate::context::Context;
use crate::failure::{CONFLICT, Failure, Outcome};
use crate::job::Signals;
use crate::output::human::{now_ms, size, time};
use crate::reporter::Reporter;

/// Save a consistent snapshot of the whole state.
///
/// The snapshot comes from a member that has just confirmed a quorum, and so has every acknowledged write. With
/// --consistency session, a cluster without a quorum gives the newest data that a member has.
#[derive(Args, Debug)]
pub struct SaveArguments {
    /// Path of the snapshot file to write, or - for standard output. It may be a FIFO or a device.
    file: PathBuf,
    /// Replace the file if it exists.
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    encryption: Encryption,
}

/// The JSON summary of a saved snapshot.
#[derive(Debug, Serialize)]
struct SavedJson {
    file: String,
    #[serde(flatten)]
    saved: Saved,
    /// The time of the last transaction, if the snapshot may be stale.
    #[serde(skip_serializing_if = "Option::is_none")]
    time_ms: Option<i64>,
    /// The age of the last transaction according to the local clock, if the snapshot may be stale.
    #[serde(skip_serializing_if = "Option::is_none")]
    age_ms: Option<i64>,
}

pub async fn run(arguments: SaveArguments, context: &mut Context) -> Outcome {
    let SaveArguments { file, force, encryption } = arguments;
    let keys = encryption.keys()?;
    let mut destination = Destination::open(&file, force).map_err(|error| match Failure::from(error) {
        failure if failure.exit_code() == CONFLICT => failure.with_hint("use --force to overwrite it"),
        failure => failure,
    })?;
    let is_stdout = destination.is_stdout();
    let reporter =
        Reporter::new(context.output, "{spinner} saving  {binary_bytes}  {binary_bytes_per_sec}  {elapsed}");
    let may_be_stale = context.api.accepts_stale_data();
    let mut signals = Signals::new()?;
    // An interrupted download removes its temporary file when it is dropped.
    let saved = tokio::select! {
        saved = download::newest(&mut context.api.admin, &mut destination, &keys, may_be_stale, &reporter) => saved?,
        _ = signals.next() => return Err(Failure::Silent(130)),
    };
    drop(reporter);
    let mut document = SavedJson { file: file.display().to_string(), saved, time_ms: None, age_ms: None };
    destination.finish()?;
    if document.saved.possibly_stale {
        let last = document.saved.summary.as_ref().ok().map(|(time, _)| *time);
        document.time_ms = last.map(|last| last.0);
        document.age_ms = last.map(|last| (now_ms() - last.0).max(0));
        context.output.warn(&format!(
            "no member confirmed a quorum, so the snapshot may be stale: its last transaction is from {}",
            last.map_or_else(|| "an unknown time".into(), |last| time(last, now_ms())),
        ));
    }
    context.output.show_beside(is_stdout, &document, |style| {
        format!(
            "saved {} ({}) as of transaction {}{}\n{}",
            document.file,
            size(document.saved.bytes),
            document.saved.zxid,
            if document.saved.possibly_stale { style.warn(", possibly stale") } else { String::new() },
            style.dim(&format!("digest {}", document.saved.digest)),
        )
    })
}
