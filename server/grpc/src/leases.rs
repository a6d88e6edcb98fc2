//! Translates between the API's leases and those of [`quorate_locks`], and reads the holder of a lock.

use bytes::Bytes;
use quorate_coordination::Coordinator;
use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{SessionId, Zxid};
use quorate_core::operations::contenders;
use quorate_core::operations::reply::{ReadResult, children_or_empty};
use quorate_core::operations::request::{ChildFields, Consistency, ReadRequest};
use quorate_discovery::registrar::Adjustments;
use quorate_locks::{CallerSession, Granted, LeaseKey, NewLease};
use quorate_proto::convert::bytes16;
use quorate_proto::v1;
use tonic::Status;

use super::caller::{ServiceContext, to_status};

/// Returns a call's request for a new lease.
pub(super) fn new_lease<'a>(
    context: &'a ServiceContext,
    ttl_ms: u32,
    request: Option<v1::RequestId>,
    identities: &'a [Identity],
) -> Result<NewLease<'a>, Status> {
    let request = request.map(TryInto::try_into).transpose().map_err(to_status)?;
    Ok(NewLease { locks: context.discovery.locks(), ttl_ms, request, identities })
}

pub(super) fn to_wire(Granted { key: (session, password), path, token, ttl_ms }: Granted) -> v1::Lease {
    v1::Lease {
        session_id: session.0,
        password: Bytes::copy_from_slice(&password),
        path,
        token: token.0,
        ttl_ms,
    }
}

pub(super) fn adjustments_to_wire(Adjustments { weight, drain_window_ms }: Adjustments) -> v1::Adjustments {
    v1::Adjustments { weight, drain_window_ms }
}

pub(super) fn adjustments_from_wire(wire: v1::Adjustments) -> Adjustments {
    Adjustments { weight: wire.weight, drain_window_ms: wire.drain_window_ms }
}

/// Renews a lease, and returns its TTL in milliseconds.
pub(super) async fn extend(context: &ServiceContext, wire: Option<&v1::Lease>) -> Result<u32, Status> {
    context
        .discovery
        .extend(lease(context, wire, &[])?, wire.map_or("", |lease| &lease.path))
        .await
        .map_err(to_status)
}

/// Ends a lease. Returns the zxid, or 0 if it had already ended.
pub(super) async fn release(context: &ServiceContext, wire: Option<&v1::Lease>) -> Result<u64, Status> {
    Ok(lease(context, wire, &[])?.release().await.map_err(to_status)?.0)
}

/// Returns the lease that a request names.
pub(super) fn lease<'a>(
    context: &'a ServiceContext,
    wire: Option<&v1::Lease>,
    identities: &'a [Identity],
) -> Result<CallerSession<'a>, Status> {
    Ok(CallerSession::new(context.discovery.locks(), key(wire).map_err(to_status)?, identities))
}

/// Extracts the session id and password from a lease.
pub fn key(lease: Option<&v1::Lease>) -> Result<LeaseKey, Error> {
    let Some(lease) = lease else {
        return Err(Error::bad_arguments("the request's lease field is missing"));
    };
    Ok((SessionId(lease.session_id), bytes16(&lease.password, "lease.password")?))
}

/// Returns the current holder of a lock, if any, and the zxid of the read.
pub async fn holder(
    coordinator: &Coordinator,
    path: &str,
    identities: &[Identity],
) -> Result<(Option<v1::Holder>, Zxid), Error> {
    loop {
        let reply = coordinator
            .reads()
            .read(identities, &ReadRequest::list(path, ChildFields::NAME), Consistency::Linearizable)
            .await?;
        let children = children_or_empty(reply.result)?;
        let queue = contenders::in_order(&children, |child| &child.name);
        let Some((_, first)) = queue.first() else { return Ok((None, reply.zxid)) };
        let path = format!("{}/{}", path.trim_end_matches('/'), first.name);
        let get = ReadRequest::Get { path: path.clone(), watch: None };
        let node = coordinator.reads().read(identities, &get, Consistency::Session).await?;
        let (token, data) = match node.result.and_then(ReadResult::into_node) {
            Ok((data, stat)) => (stat.czxid.0, data),
            // A caller that may not read the node still learns that the lock is held.
            Err(error) if error.kind == ErrorKind::NoAuth => (0, None),
            // The holder released the lock between the two reads. Retry to find the next holder.
            Err(error) if error.kind == ErrorKind::NoNode => continue,
            Err(error) => return Err(error),
        };
        let waiting = u32::try_from(queue.len() - 1).unwrap_or(u32::MAX);
        return Ok((Some(v1::Holder { path, token, data, waiting }), reply.zxid));
    }
}
