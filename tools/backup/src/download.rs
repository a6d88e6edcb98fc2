//! Downloads a snapshot from a member.

use std::time::Duration;

use futures_util::future::join_all;
use quorate::admin::Admin;
use quorate::failover::Connection;
use quorate_core::cluster::ClusterRecord;
use quorate_core::id::Timestamp;
use quorate_core::text::human::hex;
use quorate_proto::v1;

use crate::cluster::read_error;
use crate::destination::{Destination, Sink};
use crate::encryption::PublicKeys;
use crate::summarizer::Summarizer;
use crate::{Error, Report, Result};

/// How long to wait for the first message of a snapshot download. The timeout is long because the member must
/// write its state to disk before it can start sending.
const FIRST_PART_TIMEOUT: Duration = Duration::from_secs(600);
/// The minimum timeout for confirming a quorum, regardless of `--timeout`.
const SYNC_TIMEOUT_MIN: Duration = Duration::from_secs(5);

/// A downloaded snapshot.
#[derive(Debug, serde::Serialize)]
pub struct Saved {
    pub bytes: u64,
    pub applied_index: u64,
    pub zxid: u64,
    /// The state's digest, in hexadecimal.
    pub digest: String,
    /// Whether no quorum was confirmed, so that the snapshot may lack later transactions.
    pub possibly_stale: bool,
    /// The time of the last transaction and the cluster's metadata. A snapshot that only a later release can read is
    /// still worth saving.
    #[serde(skip)]
    pub summary: Result<(Timestamp, ClusterRecord)>,
}

/// Downloads an up-to-date snapshot. Without a quorum, takes it from the member with the newest data, if it
/// `may_be_stale`.
pub async fn newest(
    cluster: &mut Admin,
    sink: &mut Destination,
    keys: &PublicKeys,
    may_be_stale: bool,
    report: &dyn Report,
) -> Result<Saved> {
    match current(cluster, sink, keys, report).await {
        Err(DownloadError::NoQuorum(error)) if !may_be_stale => Err(error.with_hint(
            "to save the newest data that a member has, which may lack acknowledged writes, pass --consistency session",
        )),
        Err(DownloadError::NoQuorum(error)) => {
            let member = newest_member(cluster).await.ok_or(error)?;
            Ok(Saved { possibly_stale: true, ..receive(cluster, &member, sink, keys, report).await? })
        }
        saved => Ok(saved?),
    }
}

/// Why an up-to-date snapshot could not be downloaded.
pub(crate) enum DownloadError {
    /// No member confirmed a quorum.
    NoQuorum(Error),
    /// The transfer or the write to the file failed.
    Failed(Error),
}

impl From<DownloadError> for Error {
    fn from(error: DownloadError) -> Error {
        let (DownloadError::NoQuorum(failure) | DownloadError::Failed(failure)) = error;
        failure
    }
}

/// Downloads a snapshot into `sink` from a member that has just confirmed a quorum, and
/// verifies its checksums. If that member fails, the download restarts from another member.
pub(crate) async fn current(
    cluster: &mut Admin,
    sink: &mut impl Sink,
    keys: &PublicKeys,
    report: &dyn Report,
) -> Result<Saved, DownloadError> {
    cluster.extend_timeout(SYNC_TIMEOUT_MIN);
    let mut retries = cluster.endpoints().len();
    loop {
        let (member, committed) = cluster.current_member().await.map_err(Error::from).map_err(|failure| {
            if failure.is_unavailable() {
                DownloadError::NoQuorum(failure)
            } else {
                DownloadError::Failed(failure)
            }
        })?;
        let failure = match receive(cluster, &member, sink, keys, report).await {
            Ok(saved) if saved.zxid >= committed.0 => return Ok(saved),
            // The snapshot is older than the zxid that was just confirmed. This happens if a load balancer
            // sends the quorum check and the snapshot request to different members.
            Ok(_) => Error::unavailable("the member's snapshot is out of date; nothing was saved"),
            Err(failure) => failure,
        };
        if !failure.is_unavailable() || retries == 0 {
            return Err(DownloadError::Failed(failure));
        }
        retries -= 1;
        cluster.abandon(&member);
    }
}

/// Returns the responding member with the highest applied index.
async fn newest_member(cluster: &Admin) -> Option<Connection> {
    let members = cluster.all_members().await.into_iter().map(async |member| {
        let mut client = cluster.member_client(&member);
        let status = member.unless_stalled(SYNC_TIMEOUT_MIN, client.status(v1::StatusRequest {})).await;
        (status.and_then(Result::ok).map(|status| status.into_inner().applied_index), member)
    });
    join_all(members).await.into_iter().max_by_key(|(applied, _)| *applied).map(|(_, member)| member)
}

/// Downloads a snapshot from `member` into `sink`, replacing any earlier content.
async fn receive(
    cluster: &Admin,
    member: &Connection,
    sink: &mut impl Sink,
    keys: &PublicKeys,
    report: &dyn Report,
) -> Result<Saved> {
    let stalled = || Error::unavailable("the snapshot download stalled; nothing was saved");
    let failed = |status| read_error(&status);
    sink.restart()?;
    let mut client = cluster.member_client(member);
    let parts = member
        .unless_stalled(FIRST_PART_TIMEOUT.max(cluster.timeout()), client.snapshot(v1::SnapshotRequest {}));
    let mut parts = parts.await.ok_or_else(stalled)?.map_err(failed)?.into_inner();
    report.begin("saving");
    let mut summarizer = Summarizer::default();
    let mut encryptor = keys.begin(None)?;
    let mut bytes = 0;
    let mut last_part = None;
    loop {
        let part = member.unless_stalled(cluster.timeout(), parts.message()).await;
        let Some(part) = part.ok_or_else(stalled)?.map_err(failed)? else { break };
        if crc32fast::hash(&part.data) != part.crc32 {
            return Err(Error::other("checksum mismatch in the snapshot stream; nothing was saved"));
        }
        summarizer.push(&part.data);
        let stored =
            encryptor.as_mut().map_or_else(|| part.data.clone(), |encryptor| encryptor.push(&part.data));
        bytes += stored.len() as u64;
        sink.push(stored).await?;
        report.advance(part.data.len() as u64);
        if !part.digest.is_empty() {
            last_part = Some(part);
        }
    }
    let Some(v1::SnapshotChunk { applied_index, zxid, digest, .. }) = last_part else {
        return Err(Error::unavailable("the stream ended before the end of the snapshot; nothing was saved"));
    };
    if let Some(rest) = encryptor.map(|encryptor| encryptor.finish(&[])) {
        bytes += rest.len() as u64;
        sink.push(rest).await?;
    }
    Ok(Saved {
        bytes,
        applied_index,
        zxid,
        digest: hex(&digest),
        possibly_stale: false,
        summary: summarizer.finish(),
    })
}
