//! Exchanges health reports and test messages with other members.
//!
//! A report is protobuf, so that later releases can extend it.

use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use quorate_consensus::Replica;
use quorate_consensus::peers::messages::{MemberStatus, PeerRequest, PeerResponse, rejected};
use quorate_core::id::MemberId;
use quorate_proto::quorate::peer::v1::ReportRequest;
use quorate_proto::v1::StatusResponse;
use quorate_runtime::backoff::Backoff;
use quorate_transport::peer::PeerError;
use quorate_transport::rejection::Rejection;

use super::Monitor;

/// Another member's response to a request for its report.
#[derive(Clone, Debug)]
pub(super) enum PeerReport {
    /// The member's complete health report.
    Full(Box<StatusResponse>),
    /// Only the basic status, because the member runs a release before 0.3.0 or is still starting.
    Partial(Box<MemberStatus>),
}

/// Requests a member's report.
///
/// # Errors
/// The member did not respond within `timeout`, or its response is invalid.
pub(super) async fn request_report(
    replica: &Replica,
    member: MemberId,
    request: ReportRequest,
    timeout: Duration,
) -> Result<PeerReport, PeerError> {
    let request = PeerRequest::Report(request.encode_to_vec().into());
    let response = within(timeout, async {
        match replica.peers().call(member.0, &request, timeout).await {
            Err(error) if is_unsupported(&error) => {
                replica.peers().call(member.0, &PeerRequest::Status, timeout).await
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
pub(crate) async fn echo(
    replica: &Replica,
    member: MemberId,
    size: usize,
    timeout: Duration,
) -> Result<(), PeerError> {
    let request = PeerRequest::Echo(vec![0; size].into());
    match within(timeout, replica.peers().call(member.0, &request, timeout)).await {
        Err(error) if !is_unsupported(&error) => Err(error),
        _ => Ok(()),
    }
}

impl Monitor {
    /// Waits until a member that was just promoted serves clients, so that the caller's next step finds it ready.
    /// A member that has the log must still apply it, complete a read index round, and start its frontends.
    ///
    /// The promotion is already committed, so a member that stays stale or stops responding only ends the wait.
    pub async fn wait_serving(&self, member: MemberId) {
        let timeouts = self.timing().of_peer(member.0);
        let serving = async {
            let mut backoff = Backoff::default();
            loop {
                let request = self.report_request(false);
                match request_report(self.coordinator.replica(), member, request, timeouts.request()).await {
                    Ok(PeerReport::Full(status)) if status.reaches_leader() => return,
                    // A member's report is partial until its frontends have started.
                    Ok(_) => backoff.wait().await,
                    Err(_) => return,
                }
            }
        };
        let _ = tokio::time::timeout(timeouts.new_leader(), serving).await;
    }

    /// Responds to a request for this member's report.
    pub(super) async fn handle_peer(
        self,
        from: u64,
        request: PeerRequest,
    ) -> Result<PeerResponse, PeerError> {
        let PeerRequest::Report(request) = request else {
            return Err(rejected("not a request for a report"));
        };
        Ok(PeerResponse::Report(self.report(from, decode(request)?).await.encode_to_vec().into()))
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
