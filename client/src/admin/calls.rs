//! The calls of the `Cluster` and `Bulk` services, each with its retry policy.

use bytes::Bytes;
use quorate_proto::v1;
use tokio::time::Instant;

use super::{Admin, Authorized, Error, Headers, MemberClient, Result};
use crate::failover::Retry;

type BulkClient = v1::bulk_client::BulkClient<Authorized>;

/// Calls a unary method, with a copy of the request for each attempt.
macro_rules! unary {
    ($admin:ident, $retry:ident, $client:ident::$method:ident, $request:expr) => {{
        let send = move |_, mut client: $client| {
            let request = Clone::clone(&$request);
            async move { client.$method(request).await }
        };
        Ok($admin.call_owned(Retry::$retry, Headers::All, send).await?.into_inner())
    }};
}

impl Admin {
    /// Returns one member's status, with the membership.
    pub async fn status(&mut self) -> Result<v1::StatusResponse> {
        unary!(self, Read, MemberClient::status, v1::StatusRequest {})
    }

    /// Adds a member that does not vote.
    pub async fn add_learner(&mut self, request: v1::AddLearnerRequest) -> Result<v1::MembershipResponse> {
        unary!(self, Write, MemberClient::add_learner, request)
    }

    /// Makes a learner a voter.
    pub async fn promote(&mut self, request: v1::PromoteRequest) -> Result<v1::MembershipResponse> {
        unary!(self, Write, MemberClient::promote, request)
    }

    /// Removes a member.
    pub async fn remove_member(
        &mut self,
        request: v1::RemoveMemberRequest,
    ) -> Result<v1::MembershipResponse> {
        unary!(self, Write, MemberClient::remove_member, request)
    }

    /// Replaces a member. Some steps may have taken effect even after an error.
    pub async fn replace_member(
        &mut self,
        request: v1::ReplaceMemberRequest,
    ) -> Result<v1::MembershipResponse> {
        unary!(self, MultiStepWrite, MemberClient::replace_member, request)
    }

    /// Takes the next step towards the requested membership.
    pub async fn reconcile(&mut self, request: v1::ReconcileRequest) -> Result<v1::ReconcileResponse> {
        unary!(self, Read, MemberClient::reconcile, request)
    }

    /// Raises the cluster version.
    pub async fn upgrade(&mut self, request: v1::UpgradeRequest) -> Result<v1::UpgradeResponse> {
        unary!(self, Write, MemberClient::upgrade, request)
    }

    /// Transfers leadership.
    pub async fn transfer_leader(
        &mut self,
        request: v1::TransferLeaderRequest,
    ) -> Result<v1::TransferLeaderResponse> {
        unary!(self, Write, MemberClient::transfer_leader, request)
    }

    /// Returns the digest of each member's state.
    pub async fn digest(&mut self, request: v1::DigestRequest) -> Result<v1::DigestResponse> {
        unary!(self, Read, MemberClient::digest, request)
    }

    /// Records a backup's progress.
    pub async fn report_backup(
        &mut self,
        request: v1::ReportBackupRequest,
    ) -> Result<v1::ReportBackupResponse> {
        unary!(self, IdempotentWrite, MemberClient::report_backup, request)
    }

    /// Removes the record of a backup.
    pub async fn retire_backup(
        &mut self,
        request: v1::RetireBackupRequest,
    ) -> Result<v1::RetireBackupResponse> {
        unary!(self, Write, MemberClient::retire_backup, request)
    }

    /// Lists the cluster's sessions.
    pub async fn list_sessions(&mut self) -> Result<v1::ListSessionsResponse> {
        unary!(self, Read, MemberClient::list_sessions, v1::ListSessionsRequest {})
    }

    /// Returns the clients of sessions.
    pub async fn describe_sessions(
        &mut self,
        request: v1::DescribeSessionsRequest,
    ) -> Result<v1::DescribeSessionsResponse> {
        unary!(self, Read, MemberClient::describe_sessions, request)
    }

    /// Returns a page of locks, with their holders and waiters.
    pub async fn list_locks(&mut self, request: v1::ListLocksRequest) -> Result<v1::ListLocksResponse> {
        unary!(self, Read, MemberClient::list_locks, request)
    }

    /// Returns the cluster's recent events.
    pub async fn list_events(&mut self) -> Result<v1::ListEventsResponse> {
        unary!(self, Read, MemberClient::list_events, v1::ListEventsRequest {})
    }

    /// Returns the latest changes of a node from a member's audit log.
    pub async fn list_changes(&mut self, request: v1::ListChangesRequest) -> Result<v1::ListChangesResponse> {
        unary!(self, Read, MemberClient::list_changes, request.clone())
    }

    /// Measures the load of clients and on paths. The timeout must be longer than the request's duration.
    pub async fn top(&mut self, request: v1::TopRequest) -> Result<v1::TopResponse> {
        unary!(self, Read, MemberClient::top, request)
    }

    /// Ends a session.
    pub async fn close_session(
        &mut self,
        request: v1::CloseSessionRequest,
    ) -> Result<v1::CloseSessionResponse> {
        unary!(self, Write, MemberClient::close_session, request)
    }

    /// Lists the quotas and their usage.
    pub async fn list_quotas(&mut self) -> Result<v1::ListQuotasResponse> {
        unary!(self, Read, MemberClient::list_quotas, v1::ListQuotasRequest {})
    }

    /// Lists the limits on the nodes and bytes that the caller can write at or below `path`.
    pub async fn list_subtree_quotas(&mut self, path: &str) -> Result<v1::ListQuotasResponse> {
        let request = v1::ListSubtreeQuotasRequest { path: path.into() };
        unary!(self, Read, MemberClient::list_subtree_quotas, request)
    }

    /// Describes one session, or says why it has ended.
    pub async fn get_session(&mut self, request: v1::GetSessionRequest) -> Result<v1::GetSessionResponse> {
        unary!(self, Read, MemberClient::get_session, request)
    }

    /// Ends all sessions of a team or of an identity.
    pub async fn close_sessions(
        &mut self,
        request: v1::CloseSessionsRequest,
    ) -> Result<v1::CloseSessionsResponse> {
        unary!(self, Write, MemberClient::close_sessions, request)
    }

    /// Lists one member's xDS clients.
    pub async fn list_xds_clients(&mut self) -> Result<v1::ListXdsClientsResponse> {
        unary!(self, Read, MemberClient::list_xds_clients, v1::ListXdsClientsRequest {})
    }

    /// Returns the limits of bulk writes, and the unfinished imports.
    pub async fn describe_bulk(&mut self) -> Result<v1::DescribeBulkResponse> {
        unary!(self, Read, BulkClient::describe, v1::DescribeBulkRequest {})
    }

    /// Reads a page of nodes with their metadata.
    pub async fn bulk_read(&mut self, request: v1::BulkReadRequest) -> Result<v1::BulkReadResponse> {
        unary!(self, Read, BulkClient::read, request)
    }

    /// Lists recently deleted nodes.
    pub async fn list_deletions(
        &mut self,
        request: v1::ListDeletionsRequest,
    ) -> Result<v1::ListDeletionsResponse> {
        unary!(self, Read, BulkClient::list_deletions, request)
    }

    /// Writes nodes with their metadata. Adds a request id if there is none, so that retries take effect once.
    pub async fn bulk_write(&mut self, mut request: v1::BulkWriteRequest) -> Result<v1::BulkWriteResponse> {
        if request.request_id.is_none() {
            request.request_id = Some(self.request_id().await?);
        }
        unary!(self, IdempotentWrite, BulkClient::write, request)
    }

    /// Returns a new request id, which lets the cluster deduplicate retries of a write.
    pub async fn request_id(&mut self) -> Result<v1::RequestId> {
        let mut nonce = [0; 16];
        getrandom::fill(&mut nonce).map_err(|error| Error::Randomness(error.to_string()))?;
        // The local clock may be wrong, so the time is fetched once and then advanced locally.
        let (time_ms, fetched) = match self.time {
            Some(known) => known,
            None => (self.time_ms().await?, Instant::now()),
        };
        self.time = Some((time_ms, fetched));
        let issued_at_ms = time_ms + i64::try_from(fetched.elapsed().as_millis()).unwrap_or(i64::MAX / 2);
        Ok(v1::RequestId { issued_at_ms, nonce: Bytes::copy_from_slice(&nonce) })
    }

    /// Returns the cluster time.
    async fn time_ms(&mut self) -> Result<i64> {
        let send = |_, mut client: MemberClient| async move {
            Ok(client.time(v1::TimeRequest {}).await?.into_inner().time_ms)
        };
        self.call_owned(Retry::Read, Headers::All, send).await
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn a_spawned_call_names_the_endpoints_that_it_cannot_reach() {
        let closed = tokio::net::TcpSocket::new_v4().expect("a socket");
        closed.bind(([127, 0, 0, 1], 0).into()).expect("a free port");
        let endpoints = vec![closed.local_addr().expect("bound").to_string()];
        let builder = crate::Client::builder().endpoints(&endpoints);
        let mut admin = builder.admin(Duration::from_millis(100)).expect("a valid endpoint");
        let written = tokio::spawn(async move { admin.bulk_write(v1::BulkWriteRequest::default()).await });
        assert_eq!(written.await.expect("no panic"), Err(Error::Unreachable { endpoints, tls: None }));
    }
}
