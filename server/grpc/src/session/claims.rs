//! Translates between the API's claims and notices, and those of [`quorate_locks::claims`].

use std::sync::Arc;

use prost::Message;
use quorate_core::error::Error;
use quorate_core::id::Zxid;
use quorate_core::operations::command::Create;
use quorate_core::operations::contenders::Sharing;
use quorate_core::registry::ServiceName;
use quorate_discovery::holdings::claims::{InstanceClaim, InstanceStatus, Registrations};
use quorate_locks::claims::{Claim, ClaimState, Intent, LockClaim, Node, Notice, Subject, Update};
use quorate_proto::v1;

use crate::leases::{adjustments_from_wire, adjustments_to_wire};
use crate::registry::new_instance;
use crate::shards::{self, grant_to_wire};

pub(super) fn claim_from_wire(xid: u64, wire: v1::Claim) -> Result<Claim<Registrations>, Error> {
    if xid == 0 {
        return Err(Error::bad_arguments("xid: a claim needs one, counted from 1"));
    }
    let bytes = wire.encoded_len();
    let intent = match v1::claim::Intent::try_from(wire.intent) {
        Ok(v1::claim::Intent::Hold) => Intent::Hold,
        Ok(v1::claim::Intent::Leave) => Intent::Leave,
        Ok(v1::claim::Intent::Release) => Intent::Release,
        Err(_) => return Err(Error::bad_arguments(format!("claim.intent: {} is unknown", wire.intent))),
    };
    let mut update = Update { intent, report: None };
    let subject = match wire.subject.ok_or_else(|| Error::bad_arguments("claim.subject: is missing"))? {
        v1::claim::Subject::Lock(lock) => Subject::Lock(lock_claim(lock)?),
        v1::claim::Subject::Item(item) => Subject::Item(item.queue),
        v1::claim::Subject::Node(node) => Subject::Node(ephemeral_node(node)?),
        v1::claim::Subject::Instance(instance) => Subject::Other(instance_claim(*instance, &mut update)?),
    };
    let known = (wire.token != 0).then_some(Node { path: wire.path, token: Zxid(wire.token) });
    Ok(Claim { subject, update, is_resent: wire.resent, was_denied: wire.denied, known, bytes })
}

fn lock_claim(wire: v1::LockClaim) -> Result<LockClaim, Error> {
    let sharing = match (wire.reader, wire.permits) {
        (false, 0) => None,
        (true, 0) => Some(Sharing::Reader),
        (false, permits) => Some(Sharing::Permits(permits as usize)),
        (true, _) => return Err(Error::bad_arguments("claim.lock.permits: must be 0 for a reader")),
    };
    let data = match (sharing.map(Sharing::data), wire.data) {
        (None, data) => data,
        (Some(mark), data) if data.as_ref().is_none_or(|data| data.is_empty()) => Some(mark.into()),
        (Some(_), _) => {
            return Err(Error::bad_arguments("claim.lock.data: must be empty for a reader or a semaphore"));
        }
    };
    Ok(LockClaim { path: wire.path, data, may_wait: !wire.no_wait, sharing })
}

fn ephemeral_node(wire: v1::Create) -> Result<Create, Error> {
    let node = Create::try_from(wire)?;
    if !node.mode.is_ephemeral() {
        return Err(Error::bad_arguments("claim.node.mode: must be ephemeral"));
    }
    Ok(node)
}

/// Converts a claim on a registration, and puts its report on shards into `update`.
fn instance_claim(
    wire: v1::InstanceClaim,
    update: &mut Update<Registrations>,
) -> Result<Box<InstanceClaim>, Error> {
    let v1::InstanceClaim { shard_count, placement, confirmed, released, revocation_timeout_ms, .. } = wire;
    let renewal = v1::RenewRequest {
        shard_count,
        placement,
        confirmed,
        released,
        revocation_timeout_ms,
        ..Default::default()
    };
    update.report = shards::report(&renewal)?.map(Arc::new);
    let service = ServiceName::new(&wire.namespace, &wire.service)?;
    let instance = new_instance(
        wire.instance.ok_or_else(|| Error::bad_arguments("claim.instance.instance: is missing"))?,
    )?;
    if instance.generation == 0 {
        return Err(Error::bad_arguments(
            "instance.generation: a claim needs one that identifies the process, such as its start time",
        ));
    }
    Ok(Box::new(InstanceClaim {
        service,
        instance,
        adjustments: wire.adjustments.map(adjustments_from_wire),
    }))
}

pub(super) fn notice_to_wire((xid, notice): (u64, Notice<InstanceStatus>)) -> v1::Notice {
    let state = match notice.state {
        ClaimState::Waiting => v1::notice::State::Waiting,
        ClaimState::Held => v1::notice::State::Held,
        ClaimState::Revoked => v1::notice::State::Revoked,
        ClaimState::Ended => v1::notice::State::Ended,
    };
    let node = notice.node.unwrap_or_default();
    v1::Notice {
        xid,
        state: state.into(),
        path: node.path,
        token: node.token.0,
        error: notice.error.map(Into::into),
        shards: notice.status.shards.iter().map(grant_to_wire).collect(),
        adjustments: notice.status.adjustments.map(adjustments_to_wire),
        deregistered: notice.status.is_deregistered,
    }
}
