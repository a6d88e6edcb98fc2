//! Samples the load on all members at the same time, and sums it up.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use prost::Message;
use quorate_consensus::peers::messages::PeerRequest;
use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::operations::request::ReadRequest;
use quorate_core::registry::names::check_range;
use quorate_core::state::{Caller, State};
use quorate_proto::v1;
use quorate_state::load::{Table, Usage, client_name};

use super::Diagnostics;

const OTHER: &str = "(other)";
const HIDDEN: &str = "(hidden)";

impl Diagnostics {
    /// Counts the load on all members, and returns it without the paths that `caller` may not read.
    ///
    /// # Errors
    /// `BadArguments` for a duration or depth out of range; `Overloaded` if too many samples are in progress.
    pub async fn top(&self, caller: &[Identity], request: v1::TopRequest) -> Result<v1::TopResponse, Error> {
        let or = |value: u32, default: u32| if value == 0 { default } else { value };
        let request =
            v1::TopRequest { duration_ms: or(request.duration_ms, 2_000), depth: or(request.depth, 2) };
        let duration = checked_duration(request)?;
        let forwarded = PeerRequest::Top(request.encode_to_vec().into());
        let (own, (mut reports, missing_members)) =
            tokio::join!(self.own_load(request), self.ask_others::<v1::TopResponse>(&forwarded, duration));
        reports.push(own?);
        let (clients, paths): (Vec<_>, Vec<_>) =
            reports.into_iter().map(|load| (load.clients, load.paths)).unzip();
        let hide = |mut entry: v1::LoadEntry| {
            if entry.name != OTHER
                && !self.coordinator.view().with_state(|state| may_read(state, caller, &entry.name))
            {
                entry.name = HIDDEN.into();
            }
            entry
        };
        Ok(v1::TopResponse {
            duration_ms: request.duration_ms,
            clients: sum(clients.into_iter().flatten()),
            paths: sum(paths.into_iter().flatten().map(hide)),
            missing_members,
        })
    }

    pub(super) async fn own_load(&self, request: v1::TopRequest) -> Result<v1::TopResponse, Error> {
        let duration = checked_duration(request)?;
        let sample = self.coordinator.local().load().sample(request.depth as usize)?;
        tokio::time::sleep(duration).await;
        let counts = sample.finish();
        Ok(v1::TopResponse {
            duration_ms: request.duration_ms,
            clients: entries(counts.clients, |identities| client_name(&identities)),
            paths: entries(counts.paths, |path| path),
            missing_members: Vec::new(),
        })
    }
}

fn checked_duration(request: v1::TopRequest) -> Result<Duration, Error> {
    check_range("duration_ms", request.duration_ms.into(), 100, 60_000)?;
    check_range("depth", request.depth.into(), 1, 32)?;
    Ok(Duration::from_millis(request.duration_ms.into()))
}

fn entries<K>(table: Table<K>, name: impl Fn(K) -> String) -> Vec<v1::LoadEntry> {
    let rows =
        table.rows.into_iter().map(|(key, usage)| (name(key), usage)).chain([(OTHER.into(), table.other)]);
    let entry =
        |(name, Usage { reads, writes, bytes, events })| v1::LoadEntry { name, reads, writes, bytes, events };
    rows.filter(|(_, usage)| *usage != Usage::default()).map(entry).collect()
}

/// Adds up the entries of each name, and puts those with the most requests and events first.
fn sum(entries: impl Iterator<Item = v1::LoadEntry>) -> Vec<v1::LoadEntry> {
    let mut sums: BTreeMap<String, Usage> = BTreeMap::new();
    for v1::LoadEntry { name, reads, writes, bytes, events } in entries {
        *sums.entry(name).or_default() += Usage { reads, writes, bytes, events };
    }
    let entry =
        |(name, Usage { reads, writes, bytes, events })| v1::LoadEntry { name, reads, writes, bytes, events };
    let mut entries: Vec<v1::LoadEntry> = sums.into_iter().map(entry).collect();
    entries.sort_by_key(|entry| Reverse(entry.reads + entry.writes + entry.events));
    entries
}

/// Returns whether the caller may read the node at `path`, or else its nearest ancestor that exists.
fn may_read(state: &State, identities: &[Identity], path: &str) -> bool {
    let ancestors = path.rmatch_indices('/').map(|(end, _)| &path[..end.max(1)]);
    for path in [path].into_iter().chain(ancestors) {
        let get = ReadRequest::Get { path: path.into(), watch: None };
        match state.read(&get, &Caller { identities, session: None }) {
            Err(error) if error.kind == ErrorKind::NoNode => {}
            read => return read.is_ok(),
        }
    }
    false
}
