//! The JSON form of the cluster's events, load and sessions, which the command-line tool and the console share.

use serde::Serialize;

use crate::v1;

/// The cluster's recent events.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct EventsJson {
    /// The events, oldest first.
    pub events: Vec<EventJson>,
    /// The members whose events are missing.
    pub missing_members: Vec<u64>,
}

/// One [event](v1::ClusterEvent).
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct EventJson {
    /// When it was noticed, in milliseconds since the Unix epoch.
    pub time_ms: i64,
    /// What happened.
    pub kind: String,
    /// The member that it happened to.
    pub member: Option<u64>,
    /// Whether this is the end of a finding.
    pub resolved: bool,
    /// A description for people.
    pub message: String,
    /// The members that have recorded it.
    pub reporters: Vec<u64>,
}

/// The load during one measurement.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct TopJson {
    /// How long the members counted.
    pub duration_ms: u32,
    /// The load of each client.
    pub clients: Vec<LoadJson>,
    /// The load of each session.
    pub sessions: Vec<LoadJson>,
    /// The load on each path prefix.
    pub paths: Vec<LoadJson>,
    /// The members whose load is missing.
    pub missing_members: Vec<u64>,
}

/// The [load](v1::LoadEntry) of a client or prefix, as totals for the whole duration.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct LoadJson {
    /// The client or the prefix.
    pub name: String,
    /// For a session, how its client names itself.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub label: String,
    /// The number of reads.
    pub reads: u64,
    /// The number of writes.
    pub writes: u64,
    /// The approximate size of values, lists and events.
    pub bytes: u64,
    /// The number of watch events.
    pub events: u64,
}

/// One [session](v1::GetSessionResponse).
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct SessionJson {
    /// The client's address, with its port if that is known.
    pub address: String,
    /// The client's other identities.
    pub identities: Vec<String>,
    /// How the client names itself.
    pub label: Option<String>,
    /// The team that the session is charged to.
    pub team: Option<String>,
    /// Whether the client is connected.
    pub connected: bool,
    /// The member that it last connected to.
    pub member: u64,
    /// The session's timeout.
    pub timeout_ms: u32,
    /// The time since the last heartbeat.
    pub idle_ms: Option<u64>,
    /// The load in one second.
    pub load: Option<LoadJson>,
    /// The number of watches.
    pub watches: u64,
    /// The number of ephemeral nodes.
    pub ephemerals: u32,
    /// The paths of the first ephemeral nodes.
    pub nodes: Vec<String>,
    /// Whether `nodes` is truncated.
    pub more: bool,
    /// Why the session has ended.
    pub end_reason: Option<String>,
    /// When it ended, in milliseconds since the Unix epoch.
    pub ended_ms: Option<i64>,
}

impl From<v1::GetSessionResponse> for SessionJson {
    fn from(session: v1::GetSessionResponse) -> SessionJson {
        let client = session.client.unwrap_or_default();
        SessionJson {
            address: match session.port {
                0 => client.address,
                port if client.address.contains(':') => format!("[{}]:{port}", client.address),
                port => format!("{}:{port}", client.address),
            },
            identities: client.identities,
            label: Some(client.label).filter(|label| !label.is_empty()),
            team: Some(client.team).filter(|team| !team.is_empty()),
            connected: client.is_connected,
            member: session.member_id,
            timeout_ms: session.timeout_ms,
            idle_ms: client.idle_ms,
            load: session.load.map(load),
            watches: session.watches,
            ephemerals: session.ephemerals,
            more: session.paths.len() < session.ephemerals as usize,
            nodes: session.paths,
            end_reason: Some(session.end_reason).filter(|reason| !reason.is_empty()),
            ended_ms: session.ended_ms,
        }
    }
}

fn load(v1::LoadEntry { name, reads, writes, bytes, events, label }: v1::LoadEntry) -> LoadJson {
    LoadJson { name, label, reads, writes, bytes, events }
}

impl From<v1::ListEventsResponse> for EventsJson {
    fn from(response: v1::ListEventsResponse) -> EventsJson {
        let event = |v1::ClusterEvent {
                         time_ms, kind, member_id, message, is_resolved, reporters, ..
                     }| {
            EventJson { time_ms, kind, member: member_id, resolved: is_resolved, message, reporters }
        };
        let events = response.events.into_iter().map(event).collect();
        EventsJson { events, missing_members: response.missing_members }
    }
}

impl From<v1::TopResponse> for TopJson {
    fn from(
        v1::TopResponse { duration_ms, clients, paths, missing_members, sessions }: v1::TopResponse,
    ) -> TopJson {
        let [clients, sessions, paths] =
            [clients, sessions, paths].map(|entries| entries.into_iter().map(load).collect());
        TopJson { duration_ms, clients, sessions, paths, missing_members }
    }
}
