//! The `Cluster` service: members, digests, snapshots and sessions, for operators.

use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use quorate_admin::backup::{BackupProgress, ClusterIds, ExportError};
use quorate_admin::diagnostics::Scope;
use quorate_admin::digests::{self, digest_bytes};
use quorate_admin::membership::MemberAddress;
use quorate_admin::membership::MembershipChange;
use quorate_coordination::limits::too_large;
use quorate_coordination::lock_listing::{Contender, ContenderDetails, Lock, LockPage};
use quorate_core::access::acl::Identity;
use quorate_core::access::roles::Role;
use quorate_core::error::Error;
use quorate_core::id::{MemberId, SessionId};
use quorate_core::operations::request::Consistency;
use quorate_core::text::HostPort;
use quorate_frontends::Backend;
use quorate_proto::convert::consistency_or_default;
use quorate_proto::v1;
use tonic::{Request, Response, Status};

use super::caller::{ServiceContext, to_status};
use super::large_responses::Streamed;
use super::public_status;

/// How long `Reconcile` waits for a new voter to serve. Clients retry a call that takes a few seconds, and would
/// never learn of its step.
const RECONCILE_WAIT_MAX: Duration = Duration::from_secs(1);
/// The maximum number of sessions that one request describes.
const DESCRIBED_SESSIONS_MAX: usize = 10_000;
/// The maximum number of locks in one response.
const LOCKS_PAGE_SIZE: usize = 500;

/// The `Cluster` service.
#[derive(Debug)]
pub struct ClusterService {
    pub(crate) context: ServiceContext,
    pub(crate) backend: Backend,
}

impl ClusterService {
    /// Returns the request's message, and whose data the caller may see: everyone's with `role`, or else its team's.
    async fn scope<M>(
        &self,
        operation: &'static str,
        request: Request<M>,
        role: Role,
    ) -> Result<(M, Scope), Status> {
        let (message, identities) = self.context.open(request, |_| &[])?;
        let scope = self.context.administration.scope(operation, &identities, role).await;
        Ok((message, scope.map_err(to_status)?))
    }

    /// Runs a membership change if the caller is an admin, and responds with the resulting member list.
    async fn change(
        &self,
        operation: &'static str,
        identities: &[Identity],
        members: Vec<u64>,
        change: impl Future<Output = Result<(), Error>>,
    ) -> Result<Response<v1::MembershipResponse>, Status> {
        let changed =
            self.context.administration.change_members(operation, identities, members, change).await;
        changed.map_err(to_status)?;
        Ok(Response::new(v1::MembershipResponse { members: self.backend.monitor.member_list() }))
    }
}

#[tonic::async_trait]
impl v1::cluster_server::Cluster for ClusterService {
    async fn status(
        &self,
        request: Request<v1::StatusRequest>,
    ) -> Result<Response<v1::StatusResponse>, Status> {
        let (_, identities) = self.context.open(request, |_| &[])?;
        let is_reader =
            self.context.administration.authorise_status("status", &identities).await.map_err(to_status)?;
        self.backend.monitor.refresh_file_gauges();
        let mut status = self.backend.monitor.status();
        if !is_reader {
            public_status::reduce(&mut status);
        }
        Ok(Response::new(status))
    }

    async fn health(
        &self,
        request: Request<v1::HealthRequest>,
    ) -> Result<Response<v1::HealthResponse>, Status> {
        let (message, identities) = self.context.open(request, |_| &[])?;
        // A probe writes to the log.
        if message.probe {
            self.context.require_role("health", &identities, Role::Reader).await?;
        }
        let is_reader =
            self.context.administration.authorise_status("health", &identities).await.map_err(to_status)?;
        let mut response = self.backend.monitor.check_health(message.probe).await;
        if !is_reader {
            public_status::reduce_health(&mut response);
        }
        if message.probe && self.context.coordinator.authorizer().acts_as(Role::Operator, &identities) {
            self.backend.monitor.check_contents(self.context.discovery.directory(), &mut response).await;
        }
        Ok(Response::new(response))
    }

    async fn time(&self, _request: Request<v1::TimeRequest>) -> Result<Response<v1::TimeResponse>, Status> {
        // Wait until this member is ready. Right after a restart, its cluster time may still be the time at
        // which it stopped.
        self.context.coordinator.reads().wait_ready().await.map_err(to_status)?;
        let time_ms = self.context.coordinator.view().cluster_time().0;
        Ok(Response::new(v1::TimeResponse { time_ms }))
    }

    async fn add_learner(
        &self,
        request: Request<v1::AddLearnerRequest>,
    ) -> Result<Response<v1::MembershipResponse>, Status> {
        let (message, identities) = self.context.open(request, |_| &[])?;
        let member = message.id;
        let change = async {
            let address = address(member, message.peer_address, message.client_address)?;
            self.backend.admin.membership.change(MembershipChange::AddLearner { member, address }).await
        };
        self.change("add_learner", &identities, vec![member], change).await
    }

    async fn promote(
        &self,
        request: Request<v1::PromoteRequest>,
    ) -> Result<Response<v1::MembershipResponse>, Status> {
        let (message, identities) = self.context.open(request, |_| &[])?;
        let admin = &self.backend.admin;
        let change = admin.membership.change(MembershipChange::Promote { member: message.id });
        let response = self.change("promote", &identities, vec![message.id], change).await?;
        self.backend.monitor.wait_serving(MemberId(message.id)).await;
        Ok(response)
    }

    async fn remove_member(
        &self,
        request: Request<v1::RemoveMemberRequest>,
    ) -> Result<Response<v1::MembershipResponse>, Status> {
        let (message, identities) = self.context.open(request, |_| &[])?;
        let admin = &self.backend.admin;
        let change = admin.membership.change(MembershipChange::Remove { member: message.id });
        self.change("remove_member", &identities, vec![message.id], change).await
    }

    async fn replace_member(
        &self,
        request: Request<v1::ReplaceMemberRequest>,
    ) -> Result<Response<v1::MembershipResponse>, Status> {
        let (message, identities) = self.context.open(request, |_| &[])?;
        let (lost, member) = (message.old_id, message.new_id);
        let admin = &self.backend.admin;
        let change = async {
            let address = address(member, message.peer_address, message.client_address)?;
            match message.even_if_healthy {
                true => admin.membership.replace_healthy(lost, member, address).await,
                false => admin.membership.change(MembershipChange::Replace { lost, member, address }).await,
            }
        };
        let response = self.change("replace_member", &identities, vec![lost, member], change).await?;
        self.backend.monitor.wait_serving(MemberId(member)).await;
        Ok(response)
    }

    async fn reconcile(
        &self,
        request: Request<v1::ReconcileRequest>,
    ) -> Result<Response<v1::ReconcileResponse>, Status> {
        let (message, identities) = self.context.open(request, |_| &[])?;
        let reconciled = async {
            self.context.administration.authorise("reconcile", &identities, Role::Admin).await?;
            message.voters.iter().try_for_each(|peer| check_address("voters", peer))?;
            message.observers.iter().try_for_each(|peer| check_address("observers", peer))?;
            self.backend.admin.membership.reconcile(&message).await
        };
        let response = reconciled.await.map_err(to_status)?;
        if let (Some(audit), Some(step)) = (&self.context.administration.audit, &response.taken) {
            let members = step.replaces.into_iter().chain([step.id]).collect();
            audit.record_membership_change("reconcile", &identities, members, None);
        }
        if let Some(step) = response.taken.as_ref().filter(|step| step.action == "promote") {
            let serving = self.backend.monitor.wait_serving(MemberId(step.id));
            let _ = tokio::time::timeout(RECONCILE_WAIT_MAX, serving).await;
        }
        Ok(Response::new(response))
    }

    async fn upgrade(
        &self,
        request: Request<v1::UpgradeRequest>,
    ) -> Result<Response<v1::UpgradeResponse>, Status> {
        let is_dry_run = self.context.authorise("upgrade", request, Role::Admin).await?.0.dry_run;
        self.backend.admin.upgrades.upgrade(is_dry_run).await.map(Response::new).map_err(to_status)
    }

    async fn transfer_leader(
        &self,
        request: Request<v1::TransferLeaderRequest>,
    ) -> Result<Response<v1::TransferLeaderResponse>, Status> {
        let (message, _) = self.context.authorise("transfer_leader", request, Role::Admin).await?;
        let (leader_id, term) =
            self.backend.admin.membership.transfer(message.to).await.map_err(to_status)?;
        Ok(Response::new(v1::TransferLeaderResponse { leader_id, term }))
    }

    type SnapshotStream = Streamed<v1::SnapshotChunk>;

    async fn snapshot(
        &self,
        request: Request<v1::SnapshotRequest>,
    ) -> Result<Response<Self::SnapshotStream>, Status> {
        self.context.authorise("snapshot", request, Role::Operator).await?;
        let snapshot = self.backend.backups.snapshot().await.map_err(to_status)?;
        let (applied_index, zxid) = (snapshot.applied_index, snapshot.zxid);
        let part = move |data: Bytes, digest: Bytes| v1::SnapshotChunk {
            applied_index,
            zxid,
            crc32: crc32fast::hash(&data),
            data,
            digest,
        };
        let last = part(Bytes::new(), digest_bytes(snapshot.digest));
        let parts = snapshot.chunks.map(move |data| match data {
            Ok(data) => Ok(part(data, Bytes::new())),
            Err(error @ ExportError::Read(_)) => Err(Status::data_loss(error.to_string())),
            Err(error @ ExportError::Stalled) => Err(Status::unavailable(error.to_string())),
        });
        // The final chunk carries the digest and marks the snapshot as complete. It is never sent after an
        // error, because gRPC ends the stream at the first error.
        Ok(Response::new(Box::pin(parts.chain(futures_util::stream::once(async move { Ok(last) })))))
    }

    type LogStream = Streamed<v1::LogPart>;

    async fn log(&self, request: Request<v1::LogRequest>) -> Result<Response<Self::LogStream>, Status> {
        let first = self.context.authorise("log", request, Role::Operator).await?.0.from_index;
        let backups = self.backend.backups.clone();
        let parts = futures_util::stream::try_unfold((backups, first), |(backups, next)| async move {
            let part = backups.log_part(next).await.map_err(to_status)?;
            let next = part.through_index + 1;
            Ok::<_, Status>(Some((part, (backups, next))))
        });
        Ok(Response::new(Box::pin(parts)))
    }

    async fn report_backup(
        &self,
        request: Request<v1::ReportBackupRequest>,
    ) -> Result<Response<v1::ReportBackupResponse>, Status> {
        let (message, _) = self.context.authorise("report_backup", request, Role::Operator).await?;
        let backups = &self.backend.backups;
        let expected = ClusterIds { id: message.cluster_id, unique_id: message.unique_id };
        backups.check_cluster(&expected).map_err(to_status)?;
        let v1::Backup { name, time_ms, zxid, place, .. } = message.backup.unwrap_or_default();
        let progress = BackupProgress { time_ms, zxid, place, cluster_id: backups.cluster_ids().id };
        backups.report_backup(&name, &progress).await.map_err(to_status)?;
        Ok(Response::new(v1::ReportBackupResponse {}))
    }

    async fn retire_backup(
        &self,
        request: Request<v1::RetireBackupRequest>,
    ) -> Result<Response<v1::RetireBackupResponse>, Status> {
        let name = self.context.authorise("retire_backup", request, Role::Operator).await?.0.name;
        self.backend.backups.retire(&name).await.map_err(to_status)?;
        Ok(Response::new(v1::RetireBackupResponse {}))
    }

    async fn digest(
        &self,
        request: Request<v1::DigestRequest>,
    ) -> Result<Response<v1::DigestResponse>, Status> {
        let recompute = self.context.authorise("digest", request, Role::Reader).await?.0.verify;
        // Comparing digests writes a marker entry to the Raft log, at which every member reports its digest.
        // Wait until this member is ready to submit that entry.
        self.context.coordinator.reads().wait_ready().await.map_err(to_status)?;
        let timeout = if recompute { digests::RECOMPUTE_TIMEOUT } else { digests::INTERACTIVE_TIMEOUT };
        let compared = self.backend.admin.digests.compare(recompute, timeout).await.map_err(to_status)?;
        Ok(Response::new(v1::DigestResponse {
            applied_index: compared.applied_index,
            zxid: compared.zxid.0,
            agree: compared.agree(),
            digests: compared.into_messages(),
        }))
    }

    async fn list_sessions(
        &self,
        request: Request<v1::ListSessionsRequest>,
    ) -> Result<Response<v1::ListSessionsResponse>, Status> {
        let (_, scope) = self.scope("list_sessions", request, Role::Operator).await?;
        self.context.coordinator.reads().wait_fresh(Consistency::Linearizable).await.map_err(to_status)?;
        let sessions = self.backend.admin.sessions.list(&scope).into_iter().map(Into::into).collect();
        Ok(Response::new(v1::ListSessionsResponse { sessions }))
    }

    async fn get_session(
        &self,
        request: Request<v1::GetSessionRequest>,
    ) -> Result<Response<v1::GetSessionResponse>, Status> {
        let (message, scope) = self.scope("get_session", request, Role::Operator).await?;
        let session = self.backend.diagnostics.session(&scope, SessionId(message.session_id)).await;
        session.map(Response::new).map_err(to_status)
    }

    async fn close_sessions(
        &self,
        request: Request<v1::CloseSessionsRequest>,
    ) -> Result<Response<v1::CloseSessionsResponse>, Status> {
        let (message, _) = self.context.authorise("close_sessions", request, Role::Admin).await?;
        let closed = self.backend.admin.sessions.close_all(&message).await.map_err(to_status)?;
        Ok(Response::new(v1::CloseSessionsResponse {
            session_ids: closed.into_iter().map(|id| id.0).collect(),
        }))
    }

    async fn describe_sessions(
        &self,
        request: Request<v1::DescribeSessionsRequest>,
    ) -> Result<Response<v1::DescribeSessionsResponse>, Status> {
        let (message, scope) = self.scope("describe_sessions", request, Role::Operator).await?;
        let ids = message.session_ids;
        if ids.len() > DESCRIBED_SESSIONS_MAX {
            return Err(to_status(too_large("session_ids", ids.len(), DESCRIBED_SESSIONS_MAX)));
        }
        let clients =
            self.backend.admin.sessions.clients(&scope, ids.into_iter().map(SessionId).collect()).await;
        Ok(Response::new(v1::DescribeSessionsResponse { clients }))
    }

    async fn list_locks(
        &self,
        request: Request<v1::ListLocksRequest>,
    ) -> Result<Response<v1::ListLocksResponse>, Status> {
        let identities = self.context.identities_of(&request);
        let (message, _) = self.scope("list_locks", request, Role::Operator).await?;
        let root = if message.path.is_empty() { "/" } else { &message.path };
        quorate_core::tree::path::validate(root).map_err(to_status)?;
        let reads = self.context.coordinator.reads();
        let consistency = consistency_or_default(message.consistency).map_err(to_status)?;
        reads.wait_fresh(consistency).await.map_err(to_status)?;
        let LockPage { locks, more } = reads.locks(&identities, root, &message.after, LOCKS_PAGE_SIZE).await;
        let locks = locks.into_iter().map(lock_info).collect();
        Ok(Response::new(v1::ListLocksResponse { locks, more, hidden: 0 }))
    }

    async fn list_changes(
        &self,
        request: Request<v1::ListChangesRequest>,
    ) -> Result<Response<v1::ListChangesResponse>, Status> {
        let v1::ListChangesRequest { path, limit } = request.get_ref().clone();
        self.context.authorise("list_changes", request, Role::Admin).await?;
        quorate_core::tree::path::validate(&path).map_err(to_status)?;
        if !(1..=1000).contains(&limit) {
            return Err(to_status(Error::bad_arguments("limit: must be from 1 to 1000")));
        }
        let Some(audit) = &self.context.administration.audit else {
            return Err(to_status(Error::bad_arguments(
                "the audit log is off on this member; set audit_log to record who changes nodes",
            )));
        };
        let changes = audit
            .changes(path, limit as usize)
            .await
            .map_err(|error| Status::internal(format!("cannot read the audit log: {error}")))?;
        Ok(Response::new(v1::ListChangesResponse { entries: changes.entries, gaps: changes.gaps }))
    }

    async fn list_watchers(
        &self,
        request: Request<v1::ListWatchersRequest>,
    ) -> Result<Response<v1::ListWatchersResponse>, Status> {
        let (message, _) = self.context.authorise("list_watches", request, Role::Operator).await?;
        quorate_core::tree::path::validate(&message.path).map_err(to_status)?;
        let watchers = self.context.coordinator.view().watchers_of(&message.path);
        Ok(Response::new(v1::ListWatchersResponse {
            member_id: self.context.coordinator.member().0,
            count: watchers.len() as u64,
            session_ids: watchers.iter().flatten().take(DESCRIBED_SESSIONS_MAX).map(|id| id.0).collect(),
        }))
    }

    async fn list_events(
        &self,
        request: Request<v1::ListEventsRequest>,
    ) -> Result<Response<v1::ListEventsResponse>, Status> {
        self.context.authorise("list_events", request, Role::Operator).await?;
        Ok(Response::new(self.backend.diagnostics.events().await))
    }

    async fn top(&self, request: Request<v1::TopRequest>) -> Result<Response<v1::TopResponse>, Status> {
        let (message, scope) = self.scope("top", request, Role::Operator).await?;
        Ok(Response::new(self.backend.diagnostics.top(&scope, message).await.map_err(to_status)?))
    }

    async fn close_session(
        &self,
        request: Request<v1::CloseSessionRequest>,
    ) -> Result<Response<v1::CloseSessionResponse>, Status> {
        let session =
            SessionId(self.context.authorise("close_session", request, Role::Admin).await?.0.session_id);
        let ended = self.backend.admin.sessions.force_close(session).await.map_err(to_status)?;
        Ok(Response::new(v1::CloseSessionResponse { zxid: ended.0 }))
    }

    async fn list_xds_clients(
        &self,
        request: Request<v1::ListXdsClientsRequest>,
    ) -> Result<Response<v1::ListXdsClientsResponse>, Status> {
        self.context.authorise("list_xds_clients", request, Role::Reader).await?;
        Ok(Response::new(v1::ListXdsClientsResponse { clients: self.context.administration.xds.all() }))
    }

    async fn list_quotas(
        &self,
        request: Request<v1::ListQuotasRequest>,
    ) -> Result<Response<v1::ListQuotasResponse>, Status> {
        let (_, scope) = self.scope("list_quotas", request, Role::Reader).await?;
        Ok(Response::new(v1::ListQuotasResponse { quotas: self.backend.diagnostics.quotas(&scope).await }))
    }

    async fn list_subtree_quotas(
        &self,
        request: Request<v1::ListSubtreeQuotasRequest>,
    ) -> Result<Response<v1::ListQuotasResponse>, Status> {
        let (message, identities) = self.context.open(request, |_| &[])?;
        quorate_core::tree::path::validate(&message.path).map_err(to_status)?;
        self.context.coordinator.reads().wait_fresh(Consistency::Linearizable).await.map_err(to_status)?;
        Ok(Response::new(v1::ListQuotasResponse {
            quotas: self.backend.diagnostics.subtree_quotas(&message.path, &identities),
        }))
    }
}

fn address(member: u64, peer: String, client: String) -> Result<MemberAddress, Error> {
    check_address("peer_address", &peer)?;
    check_address("client_address", &client)?;
    Ok(MemberAddress { name: format!("member-{member}"), peer, client, http: String::new() })
}

fn check_address(field: &str, value: &str) -> Result<(), Error> {
    if HostPort::parse(value).is_some_and(HostPort::has_valid_host) {
        return Ok(());
    }
    Err(Error::bad_arguments(format!("{field}: {value:?} is not a valid address; expected HOST:PORT")))
}

fn lock_info(lock: Lock) -> v1::LockInfo {
    let contender = |Contender { name, details }| match details {
        Some(ContenderDetails { token, since, duration_ms, is_lower_bound, session, data }) => {
            let data = data.unwrap_or_default();
            v1::LockContender {
                name,
                session_id: session.0,
                token: token.0,
                since_ms: since.0,
                data,
                duration_ms: Some(duration_ms),
                is_lower_bound,
            }
        }
        None => v1::LockContender { name, ..Default::default() },
    };
    v1::LockInfo {
        path: lock.path,
        kind: lock.kind.name().into(),
        queue: lock.queue.into_iter().map(contender).collect(),
        holders: lock.holders as u32,
        waiters: lock.waiting as u32,
    }
}
