//! The `Bulk` service: reads and writes nodes together with their metadata, for administrators.

use quorate_coordination::access::Auditor;
use quorate_coordination::limits::Limits;
use quorate_core::access::acl::Identity;
use quorate_core::access::roles::{self, Role};
use quorate_core::cluster::version::NEWEST_VERSION;
use quorate_core::error::Error;
use quorate_core::id::{Position, Zxid};
use quorate_core::operations::bulk::{self, BulkWrite};
use quorate_core::operations::command::Operation;
use quorate_core::operations::request::Consistency;
use quorate_core::state::State;
use quorate_core::tree::path::is_within;
use quorate_core::watches::change::ChangeKind;
use quorate_proto::v1;
use tonic::{Request, Response, Status};

use super::caller::{ServiceContext, to_status};

/// The maximum number of nodes in a page. The state is locked while a page is read.
const PAGE_NODES_MAX: usize = 2_000;
/// The approximate maximum size in bytes of the znodes in one page of a paginated bulk read.
const PAGE_BYTES: usize = 1 << 20;
/// How much of the change log (the retained history of znode changes) is scanned for one page of a
/// `ListDeletions` response, in blocks of about 16 KiB.
const PAGE_BLOCKS: usize = 16;

/// The `Bulk` service.
#[derive(Debug)]
pub struct BulkService {
    pub(crate) context: ServiceContext,
}

impl BulkService {
    /// Checks that the caller may make bulk writes, and waits until this member has applied all committed
    /// writes. Returns the request's message and the caller's identities.
    async fn authorise<M>(
        &self,
        operation: &'static str,
        request: Request<M>,
    ) -> Result<(M, Vec<Identity>), Status> {
        let (message, identities) = self.context.authorise(operation, request, Role::Admin).await?;
        let coordinator = &self.context.coordinator;
        coordinator.reads().wait_fresh(Consistency::Linearizable).await.map_err(to_status)?;
        coordinator.view().with_state(|state| state.authorize_bulk_write(&identities)).map_err(to_status)?;
        Ok((message, identities))
    }
}

#[tonic::async_trait]
impl v1::bulk_server::Bulk for BulkService {
    async fn describe(
        &self,
        request: Request<v1::DescribeBulkRequest>,
    ) -> Result<Response<v1::DescribeBulkResponse>, Status> {
        let (_, identities) = self.authorise("bulk_describe", request).await?;
        let limits = self.context.coordinator.limits();
        Ok(Response::new(self.context.coordinator.view().with_state(|state| v1::DescribeBulkResponse {
            cluster_version: state.cluster_version().0,
            zxid: state.zxid().0,
            imports: state.cluster().imports.iter().cloned().collect(),
            may_write_roles: state.has_role(&identities, Role::Admin),
            ..describe(limits)
        })))
    }

    async fn write(
        &self,
        request: Request<v1::BulkWriteRequest>,
    ) -> Result<Response<v1::BulkWriteResponse>, Status> {
        let (message, identities) = self.authorise("bulk_write", request).await?;
        let coordinator = &self.context.coordinator;
        coordinator.limits().check_operations(message.operations.len()).map_err(to_status)?;
        let operations = message.operations.into_iter().map(TryInto::try_into).collect::<Result<_, _>>();
        let write =
            BulkWrite { zxid_floor: Zxid(message.zxid_floor), operations: operations.map_err(to_status)? };
        let request = message.request_id.map(TryInto::try_into).transpose().map_err(to_status)?;
        let reply = coordinator
            .writes()
            .write(identities, Operation::Bulk(write), request)
            .await
            .map_err(to_status)?;
        let skipped = bulk::skipped(&reply.result.map_err(to_status)?);
        Ok(Response::new(v1::BulkWriteResponse { zxid: reply.zxid.0, skipped }))
    }

    async fn read(
        &self,
        request: Request<v1::BulkReadRequest>,
    ) -> Result<Response<v1::BulkReadResponse>, Status> {
        let (v1::BulkReadRequest { path, after, limit }, identities) =
            self.authorise("bulk_read", request).await?;
        self.context.coordinator.limits().validate_path(&path).map_err(to_status)?;
        if let Some(after) = &after {
            self.context.coordinator.limits().validate_path(after).map_err(to_status)?;
            if !is_within(after, &path) {
                return Err(to_status(Error::bad_arguments(
                    "after: the cursor must be a node in the subtree that `path` names",
                )));
            }
        }
        // This read bypasses ACLs and teams' roles, so it is recorded even without `audit_reads`.
        if let Some(audit) = &self.context.administration.audit {
            audit.request("bulk_read", Some(&path), &identities, None);
        }
        let limit = if limit == 0 { PAGE_NODES_MAX } else { PAGE_NODES_MAX.min(limit as usize) };
        let read = |state: &State| state.scan_page(&path, after.as_deref(), limit, PAGE_BYTES);
        let (mut nodes, more) = self.context.coordinator.view().with_state(read);
        // Roles and accounts hold password hashes, which need a role even where administration is open.
        if !self.context.coordinator.view().with_state(|state| state.has_role(&identities, Role::Operator)) {
            let hidden = nodes.iter_mut().filter(|node| roles::is_in_roles_subtree(&node.path));
            hidden.for_each(|node| node.data = None);
        }
        Ok(Response::new(v1::BulkReadResponse { nodes: nodes.into_iter().map(Into::into).collect(), more }))
    }

    async fn list_deletions(
        &self,
        request: Request<v1::ListDeletionsRequest>,
    ) -> Result<Response<v1::ListDeletionsResponse>, Status> {
        let (message, _) = self.authorise("bulk_list_deletions", request).await?;
        self.context.coordinator.limits().validate_path(&message.path).map_err(to_status)?;
        Ok(Response::new(self.context.coordinator.view().with_state(|state| deletions(state, &message))))
    }
}

/// Describes a new cluster with these limits.
pub fn describe(limits: &Limits) -> v1::DescribeBulkResponse {
    v1::DescribeBulkResponse {
        cluster_version: NEWEST_VERSION.0,
        request_bytes: limits.request_bytes as u64,
        operations: limits.transaction_operations as u64,
        znode_bytes: limits.znode_bytes as u64,
        path_bytes: limits.path_bytes as u64,
        path_depth: limits.path_depth as u64,
        acl_entries: limits.acl_entries as u64,
        ..Default::default()
    }
}

/// Returns one page of recently deleted znodes, newest first, from the retained history of znode changes.
fn deletions(state: &State, request: &v1::ListDeletionsRequest) -> v1::ListDeletionsResponse {
    let since = Position::after(Zxid(request.since));
    let mut before = Some(request.before.map_or(Position::after(state.zxid()), Into::into));
    let mut deletions = Vec::new();
    for _ in 0..PAGE_BLOCKS {
        let block =
            before.and_then(|before| state.changes_before(before, |path| is_within(path, &request.path)));
        let (first, changes) = block.unwrap_or_default();
        let deleted = changes
            .iter()
            .rev()
            .filter(|change| change.kind == ChangeKind::Deleted && change.position > since);
        deletions.extend(deleted.map(|change| v1::Deletion {
            path: change.path.to_string(),
            stat: Some(change.stat.into()),
            zxid: change.position.zxid.0,
        }));
        before = (first > since).then_some(first);
    }
    let incomplete = state.changes_since(since).is_err();
    v1::ListDeletionsResponse { deletions, next: before.map(Into::into), incomplete }
}
