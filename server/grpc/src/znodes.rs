//! The `Znodes` service: operations on the tree as single calls.

use std::time::Duration;

use bytes::Bytes;
use quorate_coordination::outbox::{Outgoing, weight_of_read};
use quorate_coordination::watcher::Watcher;
use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{Position, Zxid};
use quorate_core::operations::command::{Create, Operation, RequestId};
use quorate_core::operations::reply::{ReadResult, WriteResult};
use quorate_core::operations::request::{ChildFields, Consistency, ReadRequest, WatchId};
use quorate_core::tree::path::is_within;
use quorate_frontends::history;
use quorate_frontends::listing::{Cursor, LocalLister, Visit};
use quorate_proto::convert::consistency_or_default;
use quorate_proto::convert::values::{acl_or_open, create_mode, expected_version, watch_kind};
use quorate_proto::convert::writes::{delete_limit, multi_operations};
use quorate_proto::v1;
use quorate_proto::v1::watch_response::News;
use quorate_transport::security::socket::Caller;
use tonic::{Request, Response, Status};

use super::caller::{ServiceContext, caller_of, to_status};
use super::decoding::ResponseCharge;
use super::large_responses::{Streamed, streaming};
use super::leases;

/// Maximum number of children in one `List` message.
const LIST_MESSAGE_CHILDREN: usize = 1000;
/// Maximum total size of the names and data in one `List` message. gRPC clients accept 4 MiB by default.
const LIST_MESSAGE_BYTES: usize = 3 << 20;
/// The number of nodes that ends a page of `Scan`.
const SCAN_NODES: usize = 5_000;
/// The size of the paths and data that ends a page of `Scan`.
const SCAN_BYTES: usize = 1 << 20;
/// The maximum charge in bytes for one response against the client's memory budget. A larger response is
/// charged only this amount, because it might otherwise never fit in the budget.
const CHARGED_BYTES_MAX: usize = 32 << 20;
/// How often an idle watch stream sends the client the position up to which all events have been delivered.
/// The report is sent even if that position is unchanged, because it also serves as a heartbeat: `quorate
/// watch` treats a member that sends nothing as unreachable.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of queued events that a `Watch` stream dequeues at once.
const EVENT_BATCH_MAX: usize = 256;

/// The `Znodes` service.
#[derive(Debug)]
pub struct ZnodesService {
    pub(crate) context: ServiceContext,
}

impl ZnodesService {
    async fn write(
        &self,
        identities: Vec<Identity>,
        operation: Operation,
        request: Option<v1::RequestId>,
    ) -> Result<(WriteResult, Zxid), Status> {
        let request: Option<RequestId> = request.map(TryInto::try_into).transpose().map_err(to_status)?;
        let reply = self
            .context
            .coordinator
            .writes()
            .write(identities, operation, request)
            .await
            .map_err(to_status)?;
        Ok((reply.result.map_err(to_status)?, reply.zxid))
    }

    /// Charges the size of a read's result to the caller's memory budget, because the result stays in memory
    /// until the caller has received it.
    fn charge(&self, caller: &Caller, result: &ReadResult) -> Result<Option<ResponseCharge>, Status> {
        let bytes = weight_of_read(result).min(CHARGED_BYTES_MAX);
        ResponseCharge::new(self.context.coordinator.request_budget(), caller, bytes).map_err(to_status)
    }

    async fn read(
        &self,
        identities: &[Identity],
        request: &ReadRequest,
        consistency: Option<v1::Consistency>,
    ) -> Result<(ReadResult, Zxid), Status> {
        let consistency = consistency_or_default(consistency).map_err(to_status)?;
        let reply = self
            .context
            .coordinator
            .reads()
            .read(identities, request, consistency)
            .await
            .map_err(to_status)?;
        Ok((reply.result.map_err(to_status)?, reply.zxid))
    }
}

#[tonic::async_trait]
impl v1::znodes_server::Znodes for ZnodesService {
    async fn create(
        &self,
        request: Request<v1::CreateRequest>,
    ) -> Result<Response<v1::CreateResponse>, Status> {
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        let is_ephemeral =
            matches!(message.mode(), v1::CreateMode::Ephemeral | v1::CreateMode::EphemeralSequential);
        if is_ephemeral && message.ttl_ms <= 0 {
            return Err(to_status(Error::bad_arguments(
                "ttl_ms: an ephemeral node needs a positive TTL, or a session",
            )));
        }
        let create = Create {
            path: message.path,
            data: message.data,
            acl: acl_or_open(message.acl).map_err(to_status)?,
            mode: create_mode(message.mode, if is_ephemeral { 0 } else { message.ttl_ms })
                .map_err(to_status)?,
        };
        if is_ephemeral {
            let ttl_ms = message.ttl_ms.try_into().unwrap_or(u32::MAX);
            let new = leases::new_lease(&self.context, ttl_ms, message.request_id, &identities)?;
            let (granted, stat) = new.create(create).await.map_err(to_status)?;
            let path = granted.path.clone();
            let lease = Some(leases::to_wire(granted));
            return Ok(Response::new(v1::CreateResponse {
                path,
                stat: Some(stat.into()),
                zxid: stat.czxid.0,
                lease,
            }));
        }
        match self.write(identities, Operation::Create(create), message.request_id).await? {
            (WriteResult::Created { path, stat }, zxid) => Ok(Response::new(v1::CreateResponse {
                path,
                stat: Some(stat.into()),
                zxid: zxid.0,
                lease: None,
            })),
            (other, _) => Err(unexpected(&other)),
        }
    }

    async fn delete(
        &self,
        request: Request<v1::DeleteRequest>,
    ) -> Result<Response<v1::DeleteResponse>, Status> {
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        let (path, version) = (message.path, expected_version(message.version));
        let operation = match message.recursive {
            true => Operation::DeleteRecursive { path, version, limit: delete_limit(message.limit) },
            false => Operation::Delete { path, version },
        };
        let (result, zxid) = self.write(identities, operation, message.request_id).await?;
        let count = match result {
            WriteResult::DeletedRecursive { count } => count,
            WriteResult::Deleted => 1,
            other => return Err(unexpected(&other)),
        };
        Ok(Response::new(v1::DeleteResponse { count, zxid: zxid.0 }))
    }

    async fn get(&self, request: Request<v1::GetRequest>) -> Result<Response<v1::GetResponse>, Status> {
        let caller = caller_of(&request);
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        let read = ReadRequest::Get { path: message.path, watch: None };
        let (result, zxid) = self.read(&identities, &read, message.consistency).await?;
        let charge = self.charge(&caller, &result)?;
        let ReadResult::Data { data, stat } = result else { return Err(unexpected(&result)) };
        Ok(with_charge(
            Response::new(v1::GetResponse { data, stat: Some(stat.into()), zxid: zxid.0 }),
            charge,
        ))
    }

    async fn exists(
        &self,
        request: Request<v1::ExistsRequest>,
    ) -> Result<Response<v1::ExistsResponse>, Status> {
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        let read = ReadRequest::Exists { path: message.path, watch: None };
        let consistency = consistency_or_default(message.consistency).map_err(to_status)?;
        let reply = self
            .context
            .coordinator
            .reads()
            .read(&identities, &read, consistency)
            .await
            .map_err(to_status)?;
        let stat = match reply.result {
            Ok(ReadResult::Exists(stat)) => Some(stat.into()),
            Err(error) if error.kind == ErrorKind::NoNode => None,
            Ok(other) => return Err(unexpected(&other)),
            Err(error) => return Err(to_status(error)),
        };
        Ok(Response::new(v1::ExistsResponse { stat, zxid: reply.zxid.0 }))
    }

    async fn set(&self, request: Request<v1::SetRequest>) -> Result<Response<v1::SetResponse>, Status> {
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        let operation = Operation::SetData {
            path: message.path,
            data: message.data,
            version: expected_version(message.version),
        };
        match self.write(identities, operation, message.request_id).await? {
            (WriteResult::DataSet(stat), zxid) => {
                Ok(Response::new(v1::SetResponse { stat: Some(stat.into()), zxid: zxid.0 }))
            }
            (other, _) => Err(unexpected(&other)),
        }
    }

    type ListStream = Streamed<v1::ListResponse>;

    async fn list(&self, request: Request<v1::ListRequest>) -> Result<Response<Self::ListStream>, Status> {
        let caller = caller_of(&request);
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        let fields = ChildFields { with_stat: message.with_stat, with_data: message.with_data };
        let read = ReadRequest::list_page(message.path, fields, message.after, message.limit);
        let (result, zxid) = self.read(&identities, &read, message.consistency).await?;
        let charge = self.charge(&caller, &result)?;
        let ReadResult::Children { children, stat, more } = result else {
            return Err(unexpected(&result));
        };
        // The children were read atomically at one zxid. Only the transfer is split into several messages.
        let mut rest = children.into_iter().peekable();
        let mut is_first = true;
        let parts = std::iter::from_fn(move || {
            if rest.peek().is_none() && !is_first {
                return None;
            }
            is_first = false;
            let mut bytes = 0;
            let mut children = Vec::new();
            while children.len() < LIST_MESSAGE_CHILDREN
                && let Some(child) = rest.next_if(|child| {
                    bytes += child.name.len() + child.data.as_ref().map_or(0, Bytes::len);
                    children.is_empty() || bytes <= LIST_MESSAGE_BYTES
                })
            {
                children.push(child.into());
            }
            let more = rest.peek().is_some() || more;
            Some(Ok(v1::ListResponse { children, stat: Some(stat.into()), zxid: zxid.0, more }))
        });
        Ok(with_charge(streaming(futures_util::stream::iter(parts)), charge))
    }

    async fn scan(&self, request: Request<v1::ScanRequest>) -> Result<Response<v1::ScanResponse>, Status> {
        let caller = caller_of(&request);
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        let v1::ScanRequest { path, after, depth, with_data, consistency, .. } = message;
        if let Some(after) = &after {
            self.context.coordinator.limits().check_path(after).map_err(to_status)?;
            if !is_within(after, &path) {
                return Err(to_status(Error::bad_arguments(
                    "after: must be in the subtree that `path` names",
                )));
            }
        }
        let root = ReadRequest::Exists { path: path.clone(), watch: None };
        let (result, zxid) = self.read(&identities, &root, consistency).await?;
        let ReadResult::Exists(stat) = result else { return Err(unexpected(&result)) };
        // The page is charged before it is read, because reading it lets other calls run.
        let budget = self.context.coordinator.request_budget();
        let charge = ResponseCharge::new(budget, &caller, 2 * SCAN_BYTES).map_err(to_status)?;
        let mut cursor =
            Cursor::new(&path, after.as_deref(), if depth == 0 { usize::MAX } else { depth as usize });
        let mut lister =
            LocalLister { reads: self.context.coordinator.reads(), identities: &identities, with_data };
        let (mut nodes, mut bytes, mut more) = (Vec::new(), 0, false);
        while !more && let Some(visit) = cursor.next(&mut lister).await.map_err(to_status)? {
            let Visit { path, node, is_denied, is_last, .. } = visit;
            bytes += path.len() + node.data.as_ref().map_or(0, Bytes::len);
            nodes.push(v1::ScannedNode {
                path,
                stat: node.stat.map(Into::into),
                data: node.data,
                is_denied,
                is_last,
            });
            more = nodes.len() == SCAN_NODES || bytes >= SCAN_BYTES;
        }
        Ok(with_charge(
            Response::new(v1::ScanResponse { nodes, stat: Some(stat.into()), zxid: zxid.0, more }),
            charge,
        ))
    }

    async fn history(
        &self,
        request: Request<v1::HistoryRequest>,
    ) -> Result<Response<v1::HistoryResponse>, Status> {
        let caller = caller_of(&request);
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        let v1::HistoryRequest { path, recursive, before, consistency, .. } = message;
        let coordinator = &self.context.coordinator;
        // This read rejects an unreadable node. A deleted one still has a history.
        let consistency = consistency_or_default(consistency).map_err(to_status)?;
        let node = ReadRequest::Get { path: path.clone(), watch: None };
        let reply = coordinator.reads().read(&identities, &node, consistency).await.map_err(to_status)?;
        if let Err(error) = reply.result
            && error.kind != ErrorKind::NoNode
        {
            return Err(to_status(error));
        }
        let charge =
            ResponseCharge::new(coordinator.request_budget(), &caller, SCAN_BYTES).map_err(to_status)?;
        let query = history::Query { path: &path, is_recursive: recursive, before: before.map(Into::into) };
        let page = history::read(coordinator, &identities, query).await;
        let response = coordinator.view().with_state(|state| super::history::response(state, page));
        Ok(with_charge(Response::new(response), charge))
    }

    async fn get_acl(
        &self,
        request: Request<v1::GetAclRequest>,
    ) -> Result<Response<v1::GetAclResponse>, Status> {
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        let read = ReadRequest::GetAcl { path: message.path };
        match self.read(&identities, &read, message.consistency).await? {
            (ReadResult::Acl { acl, stat }, zxid) => Ok(Response::new(v1::GetAclResponse {
                acl: Some(acl.into()),
                stat: Some(stat.into()),
                zxid: zxid.0,
            })),
            (other, _) => Err(unexpected(&other)),
        }
    }

    async fn set_acl(
        &self,
        request: Request<v1::SetAclRequest>,
    ) -> Result<Response<v1::SetAclResponse>, Status> {
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        let operation = Operation::SetAcl {
            path: message.path,
            acl: acl_or_open(message.acl).map_err(to_status)?,
            version: expected_version(message.version),
        };
        match self.write(identities, operation, message.request_id).await? {
            (WriteResult::AclSet(stat), zxid) => {
                Ok(Response::new(v1::SetAclResponse { stat: Some(stat.into()), zxid: zxid.0 }))
            }
            (other, _) => Err(unexpected(&other)),
        }
    }

    async fn multi(&self, request: Request<v1::MultiRequest>) -> Result<Response<v1::MultiResponse>, Status> {
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        let limits = self.context.coordinator.limits();
        limits.check_operations(message.operations.len()).map_err(to_status)?;
        let operations = multi_operations(message.operations).map_err(to_status)?;
        match self.write(identities, Operation::Multi(operations), message.request_id).await? {
            (WriteResult::Multi(results), zxid) => Ok(Response::new(v1::MultiResponse {
                results: results.into_iter().map(Into::into).collect(),
                zxid: zxid.0,
            })),
            (other, _) => Err(unexpected(&other)),
        }
    }

    async fn sync(&self, request: Request<v1::SyncRequest>) -> Result<Response<v1::SyncResponse>, Status> {
        let read = ReadRequest::Sync { path: request.into_inner().path };
        match self.read(&[], &read, None).await? {
            (ReadResult::Synced(path), zxid) => Ok(Response::new(v1::SyncResponse { path, zxid: zxid.0 })),
            (other, _) => Err(unexpected(&other)),
        }
    }

    type WatchStream = Streamed<v1::WatchResponse>;

    async fn watch(&self, request: Request<v1::WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        let kind = watch_kind(message.kind).map_err(to_status)?;
        let since: Option<Position> = message.since.map(Into::into);
        let coordinator = &self.context.coordinator;
        coordinator.limits().check_path(&message.path).map_err(to_status)?;
        // Catch up before adding the watch. Without `since`, catch up with the leader, so that the watch does
        // not report writes that were acknowledged before this call. With `since`, wait until this member has
        // reached that position.
        let freshness = since.map_or(Consistency::Linearizable, |since| Consistency::AtLeast(since.zxid));
        coordinator.reads().wait_fresh(freshness).await.map_err(to_status)?;
        let watcher = Watcher::new(coordinator, identities);
        let mut watch_state = WatchState { watcher, started: None, is_one_shot: kind.is_one_shot() };
        let add = ReadRequest::AddWatch {
            id: WatchId(0),
            path: message.path,
            kind,
            since,
            with_value: message.with_value,
        };
        let zxid = watch_state.watcher.add(&add).map_err(to_status)?;
        watch_state.started = Some(since.unwrap_or(Position::after(zxid)));
        let notification =
            futures_util::stream::unfold(Some((watch_state, Vec::new())), |state| async move {
                let (mut watch_state, mut waiting) = state?;
                match watch_state.next(&mut waiting).await {
                    Ok(notification) => {
                        let is_last = watch_state.is_one_shot && matches!(notification, News::Event(_));
                        let rest = (!is_last).then_some((watch_state, waiting));
                        Some((Ok(v1::WatchResponse { news: Some(notification) }), rest))
                    }
                    Err(reason) => Some((Err(to_status(reason)), None)),
                }
            });
        Ok(streaming(notification))
    }
}

/// The state of one `Watch` stream. Dropping it removes the watch.
struct WatchState {
    watcher: Watcher,
    started: Option<Position>,
    /// Whether the stream ends after the first event.
    is_one_shot: bool,
}

impl WatchState {
    /// Waits for the next notification to send to the client. Events are received in batches, and `waiting`
    /// holds the unsent rest of the current batch between calls, newest first.
    async fn next(&mut self, waiting: &mut Vec<Outgoing>) -> Result<News, Error> {
        if let Some(position) = self.started.take() {
            return Ok(News::Started(position.into()));
        }
        loop {
            if let Some(outgoing) = waiting.pop() {
                if let Outgoing::Event(event) = outgoing {
                    return Ok(News::Event((&event).into()));
                }
                continue;
            }
            match tokio::time::timeout(PROGRESS_INTERVAL, self.watcher.take(EVENT_BATCH_MAX)).await {
                Ok(taken) => {
                    *waiting = taken?;
                    waiting.reverse();
                    if waiting.is_empty() {
                        return Err(Error::new(
                            ErrorKind::Unavailable,
                            "the member has closed the watch stream; start the watch again",
                        ));
                    }
                }
                Err(_) => {
                    if let Some(position) = self.watcher.delivered_through() {
                        return Ok(News::DeliveredThrough(position.into()));
                    }
                }
            }
        }
    }
}

fn with_charge<M>(mut response: Response<M>, charge: Option<ResponseCharge>) -> Response<M> {
    if let Some(charge) = charge {
        response.extensions_mut().insert(charge);
    }
    response
}

fn unexpected(result: &impl std::fmt::Debug) -> Status {
    Status::internal(format!("the request returned a result of the wrong type: {result:?}"))
}
