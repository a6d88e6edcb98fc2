//! `quorate snapshot save`: writes a consistent snapshot of the whole state to a file.
//!
//! The member first confirms a quorum, so the snapshot has everything that was committed when the command started.

use std::io::Seek;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use futures_util::future::join_all;
use indicatif::ProgressBar;
use quorate::failover::Connection;
use quorate_proto::v1;
use serde::Serialize;

use crate::api::stream_failure;
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::output::human::{now_ms, size, time};
use crate::output::json::hex;
use crate::partial_file::PartialFile;
use crate::snapshot_file;

/// How long to wait for the first message of a snapshot download. The timeout is long because the member must
/// write its state to disk before it can start sending.
const FIRST_PART_TIMEOUT: Duration = Duration::from_secs(600);
/// The minimum timeout for confirming a quorum, regardless of `--timeout`.
const SYNC_TIMEOUT_MIN: Duration = Duration::from_secs(5);

/// Save a consistent snapshot of the whole state.
///
/// The snapshot normally comes from a member that has just confirmed a quorum, and is then up to date. If no
/// member confirms a quorum within --timeout, the command falls back to the member with the newest data. A
/// warning then shows how old that data is.
#[derive(Args, Debug)]
pub struct SaveArguments {
    /// Path of the snapshot file to write.
    file: PathBuf,
    /// Replace the file if it exists.
    #[arg(short, long)]
    force: bool,
}

/// The JSON summary of a saved snapshot.
#[derive(Debug, Default, Serialize)]
pub struct SavedJson {
    file: String,
    pub bytes: u64,
    pub applied_index: u64,
    pub zxid: u64,
    digest: String,
    /// Whether the snapshot was taken without a confirmed quorum, in which case it may lack later
    /// transactions.
    possibly_stale: bool,
    /// The time of the last transaction, if the snapshot may be stale.
    #[serde(skip_serializing_if = "Option::is_none")]
    time_ms: Option<i64>,
    /// The age of the last transaction according to the local clock, if the snapshot may be stale.
    #[serde(skip_serializing_if = "Option::is_none")]
    age_ms: Option<i64>,
}

pub async fn run(arguments: SaveArguments, context: &mut Context) -> Outcome {
    let SaveArguments { file, force } = arguments;
    if !force && file.exists() {
        return Err(Failure::conflict(format!(
            "{} already exists; use --force to overwrite it",
            file.display()
        )));
    }
    let mut partial = PartialFile::create(&file)?;
    let bar = context.output.progress("{spinner} saving  {binary_bytes}  {binary_bytes_per_sec}  {elapsed}");
    let saved = match download(context, &mut partial, &bar).await {
        Ok(saved) => saved,
        Err(DownloadError::NoQuorum(failure)) => {
            let member = newest_member(context).await.ok_or(failure)?;
            SavedJson { possibly_stale: true, ..receive(context, &member, &mut partial, &bar).await? }
        }
        Err(DownloadError::Failed(failure)) => return Err(failure),
    };
    let mut document = SavedJson { file: file.display().to_string(), ..saved };
    partial.finish(&file)?;
    if document.possibly_stale {
        let last = snapshot_file::read(&file).ok().map(|snapshot| snapshot.state.time());
        document.time_ms = last.map(|last| last.0);
        document.age_ms = last.map(|last| (now_ms() - last.0).max(0));
        context.output.warn(&format!(
            "no member confirmed a quorum, so the snapshot may be stale: its last transaction is from {}",
            last.map_or_else(|| "an unknown time".into(), |last| time(last, now_ms())),
        ));
    }
    context.output.show(&document, |style| {
        format!(
            "saved {} ({}) as of transaction {}{}\n{}",
            document.file,
            size(document.bytes),
            document.zxid,
            if document.possibly_stale { style.warn(", possibly stale") } else { String::new() },
            style.dim(&format!("digest {}", document.digest)),
        )
    })
}

/// Why an up-to-date snapshot could not be downloaded.
pub enum DownloadError {
    /// No member confirmed a quorum.
    NoQuorum(Failure),
    /// The transfer or the write to the file failed.
    Failed(Failure),
}

impl From<DownloadError> for Failure {
    fn from(error: DownloadError) -> Failure {
        let (DownloadError::NoQuorum(failure) | DownloadError::Failed(failure)) = error;
        failure
    }
}

/// Downloads a snapshot into the temporary file `partial` from a member that has just confirmed a quorum, and
/// verifies its checksums. If that member fails, the download restarts from another member.
pub async fn download(
    context: &mut Context,
    partial: &mut PartialFile,
    bar: &ProgressBar,
) -> Result<SavedJson, DownloadError> {
    context.api.extend_timeout(SYNC_TIMEOUT_MIN);
    let mut retries = context.api.names().len();
    loop {
        let (member, committed) = context.api.current_member().await.map_err(|failure| {
            if failure.is_unavailable() {
                DownloadError::NoQuorum(failure)
            } else {
                DownloadError::Failed(failure)
            }
        })?;
        let failure = match receive(context, &member, partial, bar).await {
            Ok(saved) if saved.zxid >= committed.0 => return Ok(saved),
            // The snapshot is older than the zxid that was just confirmed. This happens if a load balancer
            // sends the quorum check and the snapshot request to different members.
            Ok(_) => Failure::unavailable("the member's snapshot is out of date; nothing was saved"),
            Err(failure) => failure,
        };
        if !failure.is_unavailable() || retries == 0 {
            return Err(DownloadError::Failed(failure));
        }
        retries -= 1;
        context.api.abandon(&member);
    }
}

/// Returns the responding member with the highest applied index.
async fn newest_member(context: &Context) -> Option<Connection> {
    let members = context.api.all_members().await.into_iter().map(async |member| {
        let mut client = context.api.admin_client(&member);
        let status = member.unless_stalled(SYNC_TIMEOUT_MIN, client.status(v1::StatusRequest {})).await;
        (status.and_then(Result::ok).map(|status| status.into_inner().applied_index), member)
    });
    join_all(members).await.into_iter().max_by_key(|(applied, _)| *applied).map(|(_, member)| member)
}

/// Downloads a snapshot from `member` into `partial`, replacing any earlier content of that file.
async fn receive(
    context: &Context,
    member: &Connection,
    partial: &mut PartialFile,
    bar: &ProgressBar,
) -> Outcome<SavedJson> {
    let stalled = || Failure::unavailable("the snapshot download stalled; nothing was saved");
    let failed = |status| stream_failure(&status, "");
    partial.file.set_len(0).and_then(|()| partial.file.rewind()).map_err(|error| partial.failed(&error))?;
    let mut client = context.api.admin_client(member);
    let parts = member
        .unless_stalled(FIRST_PART_TIMEOUT.max(context.timeout()), client.snapshot(v1::SnapshotRequest {}));
    let mut parts = parts.await.ok_or_else(stalled)?.map_err(failed)?.into_inner();
    let mut document = SavedJson::default();
    loop {
        let part = member.unless_stalled(context.timeout(), parts.message()).await;
        let Some(part) = part.ok_or_else(stalled)?.map_err(failed)? else { break };
        if crc32fast::hash(&part.data) != part.crc32 {
            return Err(Failure::other("checksum mismatch in the snapshot stream; nothing was saved"));
        }
        partial.append(&part.data)?;
        document.bytes += part.data.len() as u64;
        (document.applied_index, document.zxid) = (part.applied_index, part.zxid);
        if !part.digest.is_empty() {
            document.digest = hex(&part.digest);
        }
        bar.set_position(document.bytes);
    }
    bar.finish_and_clear();
    if document.digest.is_empty() {
        return Err(Failure::unavailable(
            "the stream ended before the end of the snapshot; nothing was saved",
        ));
    }
    Ok(document)
}
