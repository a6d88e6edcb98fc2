//! The JSON form of the cluster's events and load, which the command-line tool and the console share.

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
    /// The number of reads.
    pub reads: u64,
    /// The number of writes.
    pub writes: u64,
    /// The approximate size of values, lists and events.
    pub bytes: u64,
    /// The number of watch events.
    pub events: u64,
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
    fn from(v1::TopResponse { duration_ms, clients, paths, missing_members }: v1::TopResponse) -> TopJson {
        let load = |v1::LoadEntry { name, reads, writes, bytes, events }| LoadJson {
            name,
            reads,
            writes,
            bytes,
            events,
        };
        let [clients, paths] = [clients, paths].map(|entries| entries.into_iter().map(load).collect());
        TopJson { duration_ms, clients, paths, missing_members }
    }
}
