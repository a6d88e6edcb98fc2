//! The rules for a sharded service: its number of shards is fixed, and its traffic is not split.

use std::num::NonZeroU32;

use super::{Queue, SHARDS_MAX, ShardPlacement, ShardTable, decode_count};
use crate::access::acl::Identity;
use crate::error::Error;
use crate::operations::command::Operation;
use crate::operations::reply::ReadResult;
use crate::operations::request::ReadRequest;
use crate::registry::layout::{ROOT, RegistryPath, classify};
use crate::registry::names::check_range;
use crate::registry::{Policy, ServiceName, routes};
use crate::state::{Caller, State};

/// Validates a number of shards.
///
/// # Errors
/// `BadArguments`, naming the limit.
pub fn check_count(count: u32) -> Result<NonZeroU32, Error> {
    check_range("shards", count.into(), 1, SHARDS_MAX.into())?;
    Ok(NonZeroU32::new(count).expect("the range starts at 1"))
}

/// Checks that a requested number of shards is the stored one. `None` stands for data that is not a number of shards.
///
/// # Errors
/// `BadArguments`, with the remedy.
pub fn check_same_count(
    service: &ServiceName,
    stored: Option<NonZeroU32>,
    requested: Option<NonZeroU32>,
) -> Result<(), Error> {
    if stored == requested {
        return Ok(());
    }
    let text =
        |count: Option<NonZeroU32>| count.map_or("an invalid number of".into(), |count| count.to_string());
    Err(Error::bad_arguments(format!(
        "{service} has {} shards, not {} shards; to change that, stop all its instances and run: quorate delete --recursive {}",
        text(stored),
        text(requested),
        service.shards_path()
    )))
}

/// Rejects the combination of shards with a split or routes.
///
/// # Errors
/// `BadArguments` if `is_split`.
pub fn check_unsplit(service: &ServiceName, is_split: bool) -> Result<(), Error> {
    if !is_split {
        return Ok(());
    }
    Err(Error::bad_arguments(format!(
        "{service} cannot have both shards and a split or routes, because only a shard's holder can serve its \
         keys; give a canary a low weight instead"
    )))
}

/// Rejects even placement under a policy that makes xDS callers follow the ring.
///
/// # Errors
/// `BadArguments`, with the remedy.
pub fn check_placement(
    service: &ServiceName,
    policy: &Policy,
    placement: ShardPlacement,
) -> Result<(), Error> {
    if placement == ShardPlacement::Ring || !policy.balancing.is_keyed() {
        return Ok(());
    }
    Err(Error::bad_arguments(format!(
        "{service} cannot both place its shards evenly and balance by key, because xDS callers would miss the \
         holders; use the ring's placement, or run: quorate service policy {service} --balancing round-robin"
    )))
}

/// Returns whether [`check_write`] could reject `operation`, without reading the state.
pub fn needs_check(operation: &Operation) -> bool {
    operation.written_data().any(|(path, _)| path.starts_with(ROOT))
}

/// Checks a write before it is proposed. Two concurrent writes can both pass, which is safe because neither leases
/// nor the SDK's routing depend on this check. It reads as the caller, so that its error reveals nothing.
///
/// # Errors
/// `BadArguments` if the write changes a number of shards, or combines shards with a split or routes.
pub fn check_write(state: &State, operation: &Operation, identities: &[Identity]) -> Result<(), Error> {
    let caller = Caller { identities, session: None };
    let stored = |path| match state.read(&ReadRequest::Get { path, watch: None }, &caller) {
        Ok(ReadResult::Data { data: Some(data), .. }) => data,
        _ => bytes::Bytes::new(),
    };
    let count = |service: &ServiceName| decode_count(&stored(service.shards_path()));
    let has_split = |data: &[u8]| Policy::decode(data).is_ok_and(|policy| !policy.split.is_empty());
    let has_routes = |data: &[u8]| !routes::decode(data).unwrap_or_default().is_empty();
    operation.written_data().try_for_each(|(path, data)| match classify(path) {
        RegistryPath::Policy(service) if count(&service).is_some() => {
            let mut table = ShardTable::new(&service, state.zxid());
            if table.read_queue(Queue::Participants, state, &caller).is_ok()
                && let Ok(policy) = Policy::decode(data)
            {
                for claim in table.claims(Queue::Participants) {
                    check_placement(&service, &policy, claim.placement())?;
                }
            }
            check_unsplit(&service, has_split(data))
        }
        RegistryPath::Routes(service) if count(&service).is_some() => {
            check_unsplit(&service, has_routes(data))
        }
        RegistryPath::Unrecognized(service) if path == service.shards_path() => {
            match (count(&service), decode_count(data)) {
                (None, Some(_)) => check_unsplit(
                    &service,
                    has_split(&stored(service.policy_path())) || has_routes(&stored(service.routes_path())),
                ),
                (stored, requested) => check_same_count(&service, stored, requested),
            }
        }
        _ => Ok(()),
    })
}
