//! Exchanges health reports and test messages with other members, and exposes the leader's replication
//! progress.
//!
//! A report is protobuf, so that later releases can extend it. This module only carries the reports: a higher
//! layer produces and evaluates them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use openraft::async_runtime::watch::WatchReceiver;
use prost::Message;
use quorate_core::id::MemberId;
use quorate_proto::quorate::peer::v1::ReportRequest;
use quorate_proto::v1::StatusResponse;
use quorate_transport::peer::PeerError;
use quorate_transport::rejection::Rejection;

use crate::messages::{MemberStatus, PeerRequest, PeerResponse};
use crate::{Inner, Replica};

/// Produces this member's health report.
pub trait HealthReporter: Send + Sync {
    /// Returns the report that member `from` has requested. Must complete within a few seconds under any fault.
    fn report(&self, from: u64, request: ReportRequest) -> BoxFuture<'_, StatusResponse>;
}

/// Another member's response to a request for its report.
#[derive(Clone, Debug)]
pub enum PeerReport {
    /// The member's complete health report.
    Full(Box<StatusResponse>),
    /// Only the basic status, because the member runs a release before 0.3.0 or is still starting.
    Partial(Box<MemberStatus>),
}

/// The state of the log on a leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaderProgress {
    /// The leader's term.
    pub term: u64,
    /// The index of the last entry in the leader's log.
    pub last_index: u64,
    /// The index of the last committed entry.
    pub committed_index: u64,
    /// All members by id, the leader included.
    pub members: BTreeMap<u64, MemberProgress>,
}

/// How far a leader has replicated to one member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemberProgress {
    /// Whether the member is a voter.
    pub is_voter: bool,
    /// The index of the last entry that the member has stored.
    pub matched_index: u64,
    /// A byte counter that grows while the member is receiving an append or a snapshot.
    pub bytes_acknowledged: u64,
}

impl Replica {
    /// Registers `reporter`, which produces this member's health report when another member requests it. The
    /// registration lasts as long as the reporter lives. Only the first call has an effect.
    pub fn set_health_reporter(&self, reporter: Weak<dyn HealthReporter>) {
        self.inner.health_reporter.get_or_init(|| reporter);
    }

    /// Requests a member's report.
    ///
    /// # Errors
    /// The member did not respond within `timeout`, or its response is invalid.
    pub async fn request_report(
        &self,
        member: MemberId,
        request: ReportRequest,
        timeout: Duration,
    ) -> Result<PeerReport, PeerError> {
        let request = PeerRequest::Report(request.encode_to_vec().into());
        let response = within(timeout, async {
            match self.inner.call_member(member.0, &request, timeout).await {
                Err(error) if is_unsupported(&error) => {
                    self.inner.call_member(member.0, &PeerRequest::Status, timeout).await
                }
                response => response,
            }
        });
        match response.await? {
            PeerResponse::Report(bytes) => Ok(PeerReport::Full(Box::new(decode(bytes)?))),
            PeerResponse::Status(status) => Ok(PeerReport::Partial(status)),
            other => Err(PeerError::rejected(format!("unexpected response {other:?}"))),
        }
    }

    /// Sends `size` bytes to a member and waits for it to echo them. A release before 0.3.0 reads the bytes
    /// but does not echo them, which also counts as success.
    ///
    /// # Errors
    /// The exchange did not complete within `timeout`.
    pub async fn echo(&self, member: MemberId, size: usize, timeout: Duration) -> Result<(), PeerError> {
        let request = PeerRequest::Echo(vec![0; size].into());
        match within(timeout, self.inner.call_member(member.0, &request, timeout)).await {
            Err(error) if !is_unsupported(&error) => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns the other members that do not respond to a small request now.
    pub async fn unreachable_members(&self) -> BTreeSet<u64> {
        let others = self.members().into_iter().filter(|member| member.id != self.inner.member);
        let failures = others.map(|member| async move {
            self.echo(member.id, 0, self.timing().of_peer(member.id.0).request())
                .await
                .is_err()
                .then_some(member.id.0)
        });
        join_all(failures).await.into_iter().flatten().collect()
    }

    /// Returns the replication progress, or `None` if this member is not the Raft leader.
    pub fn leader_progress(&self) -> Option<LeaderProgress> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let progress = |id: u64, matched_index: u64| MemberProgress {
            is_voter: metrics.membership_config.voter_ids().any(|voter| voter == id),
            matched_index,
            bytes_acknowledged: self.inner.bytes_acknowledged(id),
        };
        let members = metrics.replication.as_ref()?.iter();
        let members =
            members.map(|(id, matched)| (*id, progress(*id, matched.as_ref().map_or(0, |id| id.index()))));
        Some(LeaderProgress {
            term: metrics.current_term,
            last_index: metrics.last_log_index.unwrap_or(0),
            committed_index: metrics.local_committed.as_ref().map_or(0, |id| id.index()),
            members: members.collect(),
        })
    }
}

impl Inner {
    /// Responds to a request for this member's report.
    pub(super) async fn health_report(&self, from: u64, request: Bytes) -> Result<PeerResponse, PeerError> {
        Ok(match self.health_reporter.get().and_then(Weak::upgrade) {
            Some(reporter) => {
                PeerResponse::Report(reporter.report(from, decode(request)?).await.encode_to_vec().into())
            }
            None => PeerResponse::Status(Box::new(self.own_status())),
        })
    }
}

/// Limits the total time of a request, even one that is making progress.
async fn within(
    timeout: Duration,
    request: impl Future<Output = Result<PeerResponse, PeerError>>,
) -> Result<PeerResponse, PeerError> {
    tokio::time::timeout(timeout, request).await.unwrap_or(Err(PeerError::Timeout(timeout)))
}

fn is_unsupported(error: &PeerError) -> bool {
    matches!(error, PeerError::Rejected(Rejection::Malformed(_)))
}

fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, PeerError> {
    M::decode(bytes)
        .map_err(|error| PeerError::rejected(format!("invalid health report or request: {error}")))
}
