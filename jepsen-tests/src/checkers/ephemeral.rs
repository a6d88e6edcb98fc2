//! Checks that ephemeral nodes live exactly as long as their sessions.
//!
//! - Once a node's creation has been observed, later reads must contain the node while its session is known
//!   to be alive. A session is known to be alive until it sends its last successful request.
//! - Once the closing of a session has been acknowledged, later reads must not contain the session's nodes.
//! - The final read must not contain a node whose session ended more than [`EXPIRY_TIMEOUT`] earlier. If it
//!   contains a node whose session ended more recently, the verdict is unknown.
//! - No read may contain a node that no client created.

use std::collections::BTreeMap;
use std::time::Duration;

use super::observed::note_earliest;
use super::{Anomaly, Checker, Verdict};
use crate::history::{History, Kind, Operation};

/// How long ephemeral nodes may remain after their session has ended. This is several session timeouts,
/// because each leader election restarts the session timers.
pub const EXPIRY_TIMEOUT: Duration = Duration::from_secs(40);

/// Checks the lifetime of ephemeral nodes against their sessions.
#[derive(Clone, Copy, Debug)]
pub struct Ephemeral;

/// What the history shows about one ephemeral node.
struct Node {
    session: u64,
    begin: usize,
    /// The history index at which the node's creation was first acknowledged or seen in a read.
    created: Option<usize>,
    /// Whether the node's creation was rejected, in which case no read may contain the node.
    is_rejected: bool,
}

/// What the history shows about one session.
#[derive(Default)]
struct Session {
    /// The history index at which the session's last successful request was invoked.
    alive: usize,
    /// The history index at which closing the session was acknowledged.
    closed: Option<usize>,
    /// The history index at which the client began to close or abandon the session.
    ended: Option<usize>,
}

impl Checker for Ephemeral {
    fn name(&self) -> &'static str {
        "ephemeral"
    }

    fn check(&self, history: &History) -> Verdict {
        let pairs = history.pairs();
        let mut nodes: BTreeMap<u64, Node> = BTreeMap::new();
        let mut sessions: BTreeMap<u64, Session> = BTreeMap::new();
        let mut reads = Vec::new();
        for pair in &pairs {
            let is_ok = pair.kind() == Kind::Ok;
            match &pair.completion.unwrap_or(pair.invoke).operation {
                Operation::CreateEphemeral { name, session } => {
                    let created = pair.end.filter(|_| is_ok);
                    let is_rejected = pair.kind() == Kind::Fail;
                    nodes.insert(*name, Node { session: *session, begin: pair.begin, created, is_rejected });
                    let session = sessions.entry(*session).or_default();
                    session.alive = session.alive.max(if is_ok { pair.begin } else { 0 });
                }
                Operation::ReadEphemerals { session, names: Some(names) } if is_ok => {
                    let session = sessions.entry(*session).or_default();
                    session.alive = session.alive.max(pair.begin);
                    reads.extend(pair.end.map(|end| (pair.begin, end, names)));
                }
                Operation::EndSession { session, closes } => {
                    let session = sessions.entry(*session).or_default();
                    session.ended = Some(pair.begin);
                    session.closed = pair.end.filter(|_| is_ok && *closes);
                }
                _ => {}
            }
        }
        for (_, end, names) in &reads {
            for name in *names {
                if let Some(node) = nodes.get_mut(name) {
                    note_earliest(&mut node.created, *end);
                }
            }
        }
        let mut anomalies = Vec::new();
        for (begin, end, names) in &reads {
            for (name, node) in &nodes {
                let session = &sessions[&node.session];
                let is_present = names.contains(name);
                if let Some(created) = node.created
                    && created < *begin
                    && *end < session.alive
                    && !is_present
                {
                    let what = format!("node {name} is missing while its session is alive");
                    anomalies.push(Anomaly::new(what, [created, *begin, *end, session.alive]));
                }
                if let Some(closed) = session.closed
                    && closed < *begin
                    && is_present
                {
                    let what = format!("node {name} exists after its session was closed");
                    anomalies.push(Anomaly::new(what, [closed, *begin, *end]));
                }
                if is_present && (node.is_rejected || node.begin > *end) {
                    let what =
                        format!("node {name} exists although its create was rejected or not yet invoked");
                    anomalies.push(Anomaly::new(what, [node.begin, *begin, *end]));
                }
            }
            for name in names.iter().filter(|name| !nodes.contains_key(name)) {
                anomalies.push(Anomaly::new(format!("no client created node {name}"), [*begin, *end]));
            }
        }
        let Some((begin, end, last)) = reads.last() else {
            return Verdict::Unknown { reason: "the nodes were never read".into() };
        };
        let time = |index: usize| Duration::from_micros(history.entries[index].time_us);
        let mut unchecked = None;
        for (name, node) in nodes.iter().filter(|(_, node)| node.created.is_some()) {
            let Some(ended) = sessions[&node.session].ended else { continue };
            let is_present = last.contains(name);
            if ended > *begin || is_present && time(*begin).saturating_sub(time(ended)) < EXPIRY_TIMEOUT {
                unchecked = Some(name);
            } else if is_present {
                let what = format!("node {name} is in the final read although its session has ended");
                anomalies.push(Anomaly::new(what, [ended, *begin, *end]));
            }
        }
        let created = nodes.values().filter(|node| node.created.is_some()).count();
        if anomalies.is_empty() {
            if created == 0 {
                return Verdict::Unknown { reason: "no node was created".into() };
            }
            if let Some(name) = unchecked {
                let reason = format!("the final read came too soon after the session of node {name} ended");
                return Verdict::Unknown { reason };
            }
        }
        Verdict::of(
            anomalies,
            format!("{created} nodes of {} sessions, {} reads", sessions.len(), reads.len()),
        )
    }
}
