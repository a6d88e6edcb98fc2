//! Selects the nodes and sessions that ZooKeeper gets, and lists what it cannot represent.
//!
//! ZooKeeper tells the client of a session that it cannot resume that the session has expired. Clients then expect
//! their ephemeral nodes to be gone, so such sessions are left out with their nodes. The files must therefore not
//! be served before the [`Contents::grace_period`] has passed, in which those clients may still trust their locks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use quorate_core::access::roles::is_admin_only;
use quorate_core::access::tenants::{LIMITS, QUOTA_ROOT};
use quorate_core::id::{SessionId, Zxid};
use quorate_core::kv::layout;
use quorate_core::operations::bulk::{NodeImage, NodeKind};
use quorate_core::state::{State, published_version};
use quorate_core::text::human::duration;
use quorate_core::tree::path::{self, CONFIG_PATH};
use quorate_core::tree::znode::LOCK_TTL_MS;

use crate::differences::hard_quota_of;
use crate::finding::{Finding, Problem, Tally};
use crate::password::password_of;

/// The most data that fits in a response with the default `jute.maxbuffer`.
const DATA_BYTES_MAX: usize = 0xf_ffff - 88;
const SCHEMES: [&str; 5] = ["world", "digest", "ip", "x509", "sasl"];

const LEFT_OUT: Problem =
    ("roles, accounts and links are left out", "keep a snapshot of the cluster if you may need them again");
const OWN: Problem = (
    "these become plain nodes, without gRPC, DNS, xDS, Consul's API or health checks",
    "move their clients to another service",
);
const KV_METADATA: Problem = (
    "ZooKeeper has no flags, lock holders or lock-delays, so these stay as child nodes of their keys",
    "run `consul kv export` before the cluster retires",
);
const KV_SESSION: Problem = (
    "Consul's sessions lose their checks and behaviour: they expire after their timeout, and delete no keys",
    "stop the programs that hold them",
);
const SCHEME: Problem = (
    "ACL entries with a scheme that ZooKeeper lacks match no client",
    "add digest, ip, x509 or sasl entries",
);
const LARGE: Problem =
    ("nodes exceed ZooKeeper's default size limit", "raise jute.maxbuffer on servers and clients");
const MANY_EPHEMERALS: Problem = (
    "closing these sessions exceeds ZooKeeper's default size limit, after which it cannot read its log",
    "set closeSessionTxn.enabled=false in zoo.cfg",
);
const TTL: Problem = ("TTL nodes expire only with extendedTypesEnabled=true", "set that key in zoo.cfg");
const HARD_QUOTA: Problem = (
    "hard quotas need enforceQuota=true, and only the innermost one below the root applies",
    "set that key in zoo.cfg",
);
const OWN_QUOTA: Problem =
    ("ZooKeeper has quotas only on nodes and bytes, and ignores these", "limit their clients");
const WRAPPED: Problem =
    ("sequence counters have wrapped, which ZooKeeper does not support", "recreate these nodes");
const SESSION: Problem = (
    "these sessions cannot resume, so they expire and their ephemeral nodes are deleted",
    "restart clients that do not open a new session themselves",
);

/// A state as ZooKeeper will store it.
pub(super) struct Contents<'a> {
    pub state: &'a State,
    pub is_final: bool,
    /// The sessions that are left out.
    expired: BTreeSet<SessionId>,
    /// Whether the cluster still serves clients, so that no wait would end their locks.
    pub is_cluster_live: bool,
}

impl<'a> Contents<'a> {
    /// Unless the state `is_final`, no session may resume: its client could hold a lock that the state lacks.
    pub fn new(state: &'a State, is_final: bool) -> Contents<'a> {
        // Consul's clients never reach ZooKeeper, and their sessions can last for days.
        let of_consul = BTreeSet::from_iter(state.kv_sessions().map(|session| session.id.session));
        let is_kept = |id: &SessionId| of_consul.contains(id) || is_final && is_imported(state, *id);
        let expired = state.sessions().map(|view| view.session).filter(|id| !is_kept(id)).collect();
        Contents { state, is_final, expired, is_cluster_live: false }
    }

    /// Returns for how long after the cluster's end a client can trust a lock that the files lack. Any session of a
    /// backup may have taken one since.
    pub fn grace_period(&self) -> Duration {
        if self.is_cluster_live {
            return Duration::ZERO;
        }
        let expired = self.state.sessions().filter(|view| self.expired.contains(&view.session));
        let holders = expired.filter(|view| view.ephemerals > 0 || !self.is_final);
        Duration::from_millis(holders.map(|view| view.timeout_ms).max().unwrap_or(0).into())
    }

    pub fn sessions(&self) -> BTreeMap<u64, u32> {
        let kept = self.state.sessions().filter(|view| !self.expired.contains(&view.session));
        kept.map(|view| (view.session.0, view.timeout_ms)).collect()
    }

    /// Returns the nodes as of `zxid`, parents first. Roles and links hold secrets that no ACL protects.
    pub fn nodes(&self, zxid: Zxid) -> impl Iterator<Item = NodeImage> {
        let deleted = self.state.scan("/", None).filter(|node| self.is_expired(node));
        let parents = BTreeSet::from_iter(deleted.map(|node| path::parent(&node.path).to_owned()));
        let kept =
            self.state.scan("/", None).filter(|node| !is_admin_only(&node.path) && !self.is_expired(node));
        kept.map(move |mut node| {
            // This fires the watches that resumed sessions have on the children.
            if parents.contains(&node.path) {
                node.pzxid = zxid;
            }
            match node.kind {
                // ZooKeeper has no lock nodes, and would delete a container together with its data.
                NodeKind::Ttl(LOCK_TTL_MS) => NodeImage { kind: NodeKind::Persistent, ..node },
                // ZooKeeper fills in its own servers.
                _ if node.path == CONFIG_PATH => NodeImage { data: Some(Bytes::new()), ..node },
                _ => node,
            }
        })
    }

    /// Returns the number of nodes, and what changes for clients.
    pub fn survey(&self) -> (u64, Vec<Finding>) {
        let (mut count, mut tally) = (0, Tally::default());
        // The transaction that closes a session lists its nodes.
        let mut closing_bytes = BTreeMap::<SessionId, usize>::new();
        for node in self.state.scan("/", None) {
            let (path, is_left_out) = (&node.path, is_admin_only(&node.path));
            if path::parent(path) == "/quorate" {
                tally.add(if is_left_out { LEFT_OUT } else { OWN }, path);
            }
            if is_left_out || self.is_expired(&node) {
                continue;
            }
            count += 1;
            if let NodeKind::Ephemeral(owner) = node.kind {
                *closing_bytes.entry(owner).or_default() += size_of::<i32>() + path.len();
            }
            for (problem, applies) in [
                (SCHEME, node.acl.iter().any(|entry| !SCHEMES.contains(&&*entry.scheme))),
                (LARGE, node.data.as_ref().is_some_and(|data| data.len() > DATA_BYTES_MAX)),
                (TTL, matches!(node.kind, NodeKind::Ttl(ttl_ms) if ttl_ms != LOCK_TTL_MS)),
                (HARD_QUOTA, hard_quota_of(&node).is_some()),
                (OWN_QUOTA, path.starts_with(QUOTA_ROOT) && path.ends_with(LIMITS)),
                (
                    KV_METADATA,
                    path::is_within(path::parent(path), layout::ROOT) && layout::key_of(path).is_none(),
                ),
                (WRAPPED, node.sequence < 0),
            ] {
                if applies {
                    tally.add(problem, path);
                }
            }
        }
        for (session, _) in closing_bytes.iter().filter(|(_, bytes)| **bytes > DATA_BYTES_MAX) {
            tally.add(MANY_EPHEMERALS, session);
        }
        self.expired.iter().for_each(|session| tally.add(SESSION, session));
        self.state.kv_sessions().for_each(|session| tally.add(KV_SESSION, session.id));
        let (mut findings, members) = (tally.into_findings(), self.state.published_members());
        if published_version(members.as_bytes()) > Some(0) {
            let servers = Vec::from_iter(members.lines().filter(|line| line.starts_with("server.")));
            findings.push(Finding::notice(
                format!("ZooKeeper does not learn of changes to the membership, now {}", servers.join(", ")),
                "compare the server.N lines and myid on every host",
            ));
        }
        if !self.grace_period().is_zero() {
            findings.push(Finding::notice(
                format!(
                    "each host waits {} before it gets the files, until the locks of expired sessions have run out",
                    duration(self.grace_period().as_millis() as u64)
                ),
                "run the command on all hosts at once; to avoid the pause, first stop the clients of these sessions",
            ));
        }
        if !self.is_final {
            let (zxid, time) = (self.state.zxid(), self.state.time().in_utc());
            findings.push(Finding::notice(
                format!("writes after transaction {zxid} of {time} UTC are lost, and their sequence numbers repeat"),
                "stop all members for good, and wait one session timeout before you start ZooKeeper",
            ));
        }
        (count, findings)
    }

    fn is_expired(&self, node: &NodeImage) -> bool {
        matches!(node.kind, NodeKind::Ephemeral(owner) if self.expired.contains(&owner))
    }
}

fn is_imported(state: &State, session: SessionId) -> bool {
    state.check_password(session, &password_of(session.0))
}
