//! Exchanges health reports and test messages with other members.
//!
//! A report is protobuf, so that later releases can extend it.

use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use quorate_consensus::Replica;
use quorate_consensus::peers::messages::{PeerRequest, PeerResponse, rejected};
use quorate_core::id::MemberId;
use quorate_proto::quorate::peer::v1::ReportRequest;
use quorate_proto::v1::{MemberHealth, StatusResponse};
use quorate_runtime::backoff::Backoff;
use quorate_transport::peer::PeerError;

use super::Monitor;
use super::status::from_partial;

/// Sends `size` bytes to a member and waits for it to echo them.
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
    within(timeout, replica.peers().call(member.0, &request, timeout)).await.map(drop)
}

impl Monitor {
    /// Requests a member's report. It is partial if the member is still starting.
    ///
    /// # Errors
    /// The member did not respond within `timeout`, or its response is invalid.
    pub(super) async fn request_report(
        &self,
        member: MemberId,
        probe: bool,
        timeout: Duration,
    ) -> Result<MemberHealth, PeerError> {
        let replica = self.coordinator.replica();
        let request = ReportRequest { probe, membership_index: replica.committed_members().1 };
        let request = PeerRequest::Report(request.encode_to_vec().into());
        let response = within(timeout, replica.peers().call(member.0, &request, timeout));
        let (status, is_partial) = match response.await? {
            PeerResponse::Report(bytes) => (decode::<StatusResponse>(bytes)?, false),
            PeerResponse::Status(status) => (from_partial(*status), true),
            other => return Err(PeerError::rejected(format!("unexpected response {other:?}"))),
        };
        Ok(MemberHealth { responds: Some(true), status: Some(status), is_partial, ..Default::default() })
    }

    /// Waits until a member that was just promoted serves clients, so that the caller's next step finds it ready.
    /// A member that has the log must still apply it, complete a read index round, and start its frontends.
    ///
    /// The promotion is already committed, so a member that stays stale or stops responding only ends the wait.
    pub async fn wait_serving(&self, member: MemberId) {
        let timeouts = self.timing().of_peer(member.0);
        let serving = async {
            let mut backoff = Backoff::default();
            loop {
                match self.request_report(member, false, timeouts.request()).await {
                    Ok(MemberHealth { status: Some(status), .. }) if status.reaches_leader() => return,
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

fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, PeerError> {
    M::decode(bytes)
        .map_err(|error| PeerError::rejected(format!("invalid health report or request: {error}")))
}
