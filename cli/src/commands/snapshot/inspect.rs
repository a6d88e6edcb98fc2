//! `quorate snapshot inspect`: verifies a snapshot file and prints a summary.

use std::path::PathBuf;

use clap::Args;
use quorate_backup::snapshot_file;
use quorate_core::text::human::hex;
use serde::Serialize;

use crate::commands::backup::keys::Decryption;
use crate::context::Context;
use crate::failure::Outcome;
use crate::output::human::{now_ms, size, time};
use crate::output::style::Style;
use crate::output::table::{Cell, Table};

/// Verify a snapshot file and print a summary. Does not need a running cluster.
#[derive(Args, Debug)]
pub struct InspectArguments {
    /// Path of the snapshot file, or - for standard input.
    file: PathBuf,
    #[command(flatten)]
    decryption: Decryption,
}

#[derive(Debug, Serialize)]
struct InspectJson {
    file: String,
    bytes: u64,
    chunks: u64,
    records: u64,
    zxid: u64,
    time: i64,
    digest: String,
    znodes: u64,
    data_bytes: u64,
    sessions: u64,
    ephemerals: u64,
}

pub fn run(arguments: InspectArguments, context: &mut Context) -> Outcome {
    let snapshot = snapshot_file::read(&arguments.file, &arguments.decryption.keys()?)?;
    let (state, counts) = (&snapshot.state, snapshot.state.counts());
    let document = InspectJson {
        file: arguments.file.display().to_string(),
        bytes: snapshot.bytes,
        chunks: snapshot.chunks,
        records: snapshot.records,
        zxid: state.zxid().0,
        time: state.time().0,
        digest: hex(&snapshot.digest.0.to_be_bytes()),
        znodes: counts.znodes,
        data_bytes: counts.data_bytes,
        sessions: counts.sessions,
        ephemerals: counts.ephemerals,
    };
    context.output.show(&document, |style| {
        let volume =
            format!("{} (records: {}, chunks: {})", size(document.bytes), document.records, document.chunks);
        let verdict = Cell::text("valid: all checksums and the digest match").painted(Style::good);
        let mut facts = vec![("file", Cell::text(&document.file).painted(Style::bold)), ("state", verdict)];
        let plain = [
            ("size", volume),
            ("transaction", document.zxid.to_string()),
            ("taken", time(state.time(), now_ms())),
            ("znodes", format!("{} ({} of data)", document.znodes, size(document.data_bytes))),
            ("sessions", format!("{} ({} ephemeral nodes)", document.sessions, document.ephemerals)),
            ("digest", document.digest.clone()),
        ];
        facts.extend(plain.map(|(name, value)| (name, Cell::text(value))));
        Table::facts(style, &facts)
    })
}
