//! Collects the members' state digests, and stops a member whose state has diverged.
//!
//! A *mark* is a command in the log at which every member records its digest, so that the digests are comparable.

use std::time::Duration;

use quorate_consensus::peers::messages::{PeerRequest, PeerResponse};
use quorate_core::id::MemberId;

use crate::digests::Digests;

/// How long a request for this member's state digest waits for the member to apply the `DigestMark` command.
/// That command is a no-op in the log, at which every member records its digest.
const DIGEST_TIMEOUT: Duration = Duration::from_secs(60);

/// One member's digests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberDigest {
    /// The member's incrementally maintained state digest at the `DigestMark` command.
    pub digest: u128,
    /// The digest recomputed from all records. It differs from `digest` if the state is corrupt.
    pub recomputed: Option<u128>,
}

impl Digests {
    /// Collects the state digest that each member recorded when it applied the `DigestMark` command with id
    /// `mark`. Returns a digest or an error for each member, in id order. With `recompute`, each member also
    /// hashes its whole state again.
    pub(crate) async fn digests_at(
        &self,
        mark: u64,
        recompute: bool,
        timeout: Duration,
    ) -> Vec<(MemberId, Result<MemberDigest, String>)> {
        let pending = self.coordinator.replica().members().into_iter().map(|member| async move {
            let response = if member.id == self.coordinator.member() {
                self.digest_at(mark, recompute).await
            } else {
                let request = PeerRequest::Digest { mark, recompute };
                match self.coordinator.replica().peers().call(member.id.0, &request, timeout).await {
                    Ok(PeerResponse::Digest(digest, again)) => Ok((digest, again)),
                    Ok(other) => Err(format!("unexpected response {other:?}")),
                    Err(error) => Err(error.to_string()),
                }
            };
            (member.id, response.map(|(digest, recomputed)| MemberDigest { digest, recomputed }))
        });
        futures_util::future::join_all(pending).await
    }

    /// Orders each of `members` to stop if its state digest differs from `majority`, the digest that most
    /// members reported. `mark` is the id of the `DigestMark` log command at which the digests were recorded.
    pub(crate) async fn stop_diverged(&self, mark: u64, majority: u128, members: &[MemberId]) {
        for member in members {
            if *member == self.coordinator.member() {
                self.stop_if_diverged(mark, majority);
                continue;
            }
            let request = PeerRequest::StopIfDiverged { mark, majority };
            if let Err(error) = self.coordinator.replica().peers().query(member.0, &request).await {
                tracing::error!(%member, %error, "a member's state differs from the majority's, but the request to stop it failed");
            }
        }
    }

    /// Returns the state digest that this member recorded when it applied the `DigestMark` command with id
    /// `mark`. With `recompute`, also hashes all records again and returns a second digest, which equals the
    /// first unless the state is corrupt.
    pub(crate) async fn digest_at(&self, mark: u64, recompute: bool) -> Result<(u128, Option<u128>), String> {
        let mut progress = self.coordinator.local().progress();
        let applied = progress.wait_for(|_| self.coordinator.local().digest_at_mark(mark).is_some());
        let digest = match tokio::time::timeout(DIGEST_TIMEOUT, applied).await {
            Ok(Ok(_)) => self.coordinator.local().digest_at_mark(mark),
            Ok(Err(_)) | Err(_) => None,
        };
        let Some(digest) = digest else {
            return Err(
                "cannot compare this member's data with the other members': it lags behind the leader, or \
                 has just caught up from a snapshot, and has no digest (checksum) to compare; retry"
                    .into(),
            );
        };
        let again = if recompute {
            Some(digest.wrapping_add(self.coordinator.local().digest_drift().await))
        } else {
            None
        };
        Ok((digest, again))
    }

    pub(crate) fn stop_if_diverged(&self, mark: u64, majority: u128) {
        if let Some(own) = self.coordinator.local().digest_at_mark(mark)
            && own != majority
        {
            self.coordinator.replica().fail(format!(
                "this member's state differs from the majority's (digest {own:032x}, theirs {majority:032x}): its memory or disk \
                 is damaged. Its data cannot be trusted; replace it under a new id: quorate cluster replace, or \
                 with peers: quorate cluster reconcile"
            ));
        }
    }
}
