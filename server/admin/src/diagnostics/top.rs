//! Samples the load on all members at the same time, and sums it up.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use prost::Message;
use quorate_consensus::peers::messages::PeerRequest;
use quorate_core::error::Error;
use quorate_core::id::SessionId;
use quorate_core::registry::names::check_range;
use quorate_proto::v1;
use quorate_state::load::{Counts, Table, TeamFilter, Usage, client_name};

use super::{Diagnostics, Scope};

const OTHER: &str = "(other)";
const NO_SESSION: &str = "(no session)";

impl Diagnostics {
    /// Counts the load of the clients within `scope` on all members.
    ///
    /// # Errors
    /// `BadArguments` for a duration or depth out of range; `Overloaded` if too many samples are in progress.
    pub async fn top(&self, scope: &Scope, request: v1::TopRequest) -> Result<v1::TopResponse, Error> {
        let or = |value: u32, default: u32| if value == 0 { default } else { value };
        let request =
            v1::TopRequest { duration_ms: or(request.duration_ms, 2_000), depth: or(request.depth, 2) };
        let duration = checked_duration(request)?;
        let encoded = request.encode_to_vec().into();
        let forwarded = match scope {
            Scope::All => PeerRequest::Top(encoded),
            Scope::Team(team) => PeerRequest::TeamTop(encoded, team.to_string()),
        };
        let (own, (mut reports, missing_members)) = tokio::join!(
            self.own_load(request, scope),
            self.ask_others::<v1::TopResponse>(&forwarded, duration)
        );
        reports.push(own?);
        Ok(v1::TopResponse {
            duration_ms: request.duration_ms,
            clients: sum(reports.iter_mut().flat_map(|load| load.clients.drain(..))),
            sessions: sum(reports.iter_mut().flat_map(|load| load.sessions.drain(..))),
            paths: sum(reports.iter_mut().flat_map(|load| load.paths.drain(..))),
            missing_members,
        })
    }

    pub(super) async fn own_load(
        &self,
        request: v1::TopRequest,
        scope: &Scope,
    ) -> Result<v1::TopResponse, Error> {
        let counts = self.count(checked_duration(request)?, request.depth as usize, scope).await?;
        Ok(v1::TopResponse {
            duration_ms: request.duration_ms,
            clients: entries(counts.clients, |identities| (client_name(&identities), String::new())),
            sessions: entries(counts.sessions, |session| {
                session.map_or((NO_SESSION.into(), String::new()), |id| self.name_and_label(id))
            }),
            paths: entries(counts.paths, |path| (path, String::new())),
            missing_members: Vec::new(),
        })
    }

    /// Counts the load of the clients within `scope` on this member.
    pub(super) async fn count(
        &self,
        duration: Duration,
        depth: usize,
        scope: &Scope,
    ) -> Result<Counts, Error> {
        let filter = match scope {
            Scope::All => None,
            Scope::Team(team) => {
                Some(TeamFilter { team: team.clone(), access: self.coordinator.authorizer().access() })
            }
        };
        let sample = self.coordinator.local().load().sample(depth, filter)?;
        tokio::time::sleep(duration).await;
        Ok(sample.finish())
    }

    fn name_and_label(&self, session: SessionId) -> (String, String) {
        let record = self.record_of(session).unwrap_or_default();
        (format!("{session} {}", client_name(&record.identities)), record.label)
    }
}

fn checked_duration(request: v1::TopRequest) -> Result<Duration, Error> {
    check_range("duration_ms", request.duration_ms.into(), 100, 60_000)?;
    check_range("depth", request.depth.into(), 1, 32)?;
    Ok(Duration::from_millis(request.duration_ms.into()))
}

pub(super) fn load_entry((name, Usage { reads, writes, bytes, events }): (String, Usage)) -> v1::LoadEntry {
    v1::LoadEntry { name, reads, writes, bytes, events, label: String::new() }
}

fn entries<K>(table: Table<K>, name_and_label: impl Fn(K) -> (String, String)) -> Vec<v1::LoadEntry> {
    let other = ((OTHER.into(), String::new()), table.other);
    let rows = table.rows.into_iter().map(|(key, usage)| (name_and_label(key), usage)).chain([other]);
    rows.filter(|(_, usage)| *usage != Usage::default())
        .map(|((name, label), usage)| v1::LoadEntry { label, ..load_entry((name, usage)) })
        .collect()
}

/// Adds up the entries of each name, and puts those with the most requests and events first.
fn sum(entries: impl Iterator<Item = v1::LoadEntry>) -> Vec<v1::LoadEntry> {
    let mut sums: BTreeMap<String, (String, Usage)> = BTreeMap::new();
    for v1::LoadEntry { name, reads, writes, bytes, events, label } in entries {
        let (known_label, sum) = sums.entry(name).or_default();
        *sum += Usage { reads, writes, bytes, events };
        // If a session has moved, only its new member knows the label.
        if !label.is_empty() {
            *known_label = label;
        }
    }
    let entry = |(name, (label, usage))| v1::LoadEntry { label, ..load_entry((name, usage)) };
    let mut entries: Vec<v1::LoadEntry> = sums.into_iter().map(entry).collect();
    entries.sort_by_key(|entry| Reverse(entry.reads + entry.writes + entry.events));
    entries
}
