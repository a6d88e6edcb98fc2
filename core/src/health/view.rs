//! The input of an evaluation: the cluster as one member, the reporter, has collected it.

use std::collections::BTreeMap;

use crate::id::Timestamp;

/// A cluster at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterView {
    /// The cluster's time.
    pub now: Timestamp,
    /// The member that collected the view.
    pub reporter: u64,
    /// Whether the newest known membership excludes the reporter.
    pub reporter_is_removed: bool,
    /// The members of the reporter's membership, in id order.
    pub members: Vec<MemberView>,
    /// The cluster version in force.
    pub cluster_version: u32,
    /// The registered backups.
    pub backups: Vec<Backup>,
    /// Links to other clusters.
    pub links: Vec<Link>,
    /// The members' digests at one log index, by member; `None` for a member that sent none. Empty if not compared.
    pub digests: BTreeMap<u64, Option<Vec<u8>>>,
}

/// The reporter's view of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberView {
    /// The member's id.
    pub id: u64,
    /// Whether the member is a voter.
    pub is_voter: bool,
    /// The member's peer address.
    pub peer: String,
    /// The member's client address.
    pub client: String,
    /// How far the member's clock is ahead of the cluster's time, in milliseconds.
    pub clock_ahead_ms: Option<i64>,
    /// Whether the member responded; `None` if it has not been contacted yet.
    pub responds: Option<bool>,
    /// If it did not respond: whether the request timed out, as opposed to failing.
    pub timed_out: bool,
    /// If it did not respond: the problems in its last response.
    pub last_problems: Vec<String>,
    /// The member's status report. A member that rejects the request counts as responding, but has no report.
    pub report: Option<Report>,
}

/// The status that a member reports about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The release that the member runs.
    pub release: String,
    /// The member's current Raft term.
    pub term: u64,
    /// The leader, as known to the member.
    pub leader: Option<u64>,
    /// The index of the last log entry that the member has applied.
    pub applied_index: u64,
    /// Whether the fields below are missing, because its release does not send them to peers.
    pub is_partial: bool,
    /// The member's uptime in milliseconds.
    pub uptime_ms: u64,
    /// The newest cluster version that it supports.
    pub cluster_version_max: u32,
    /// Whether it reaches a leader with a quorum; `None` if it does not report that.
    pub reaches_leader: Option<bool>,
    /// Whether the member grants administrative access to every client.
    pub is_open: bool,
    /// Descriptions of the problems that the member has detected in itself.
    pub problems: Vec<String>,
    /// When its certificate expires.
    pub certificate_expiry: Option<Timestamp>,
    /// The free bytes on the member's disk, and the configured reserve in bytes.
    pub disk: Option<[u64; 2]>,
    /// The number of open files, and the limit.
    pub files: Option<[u64; 2]>,
    /// The member's disk and network measurements; `None` before release 0.3.0.
    pub diagnostics: Option<Diagnostics>,
}

/// What a member measures. A duration is 0 while there is progress, or nothing to do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Diagnostics {
    /// Why it does not serve current data; empty if it does.
    pub stale_reason: String,
    /// How long a write to its log has been outstanding.
    pub disk_stalled_ms: u64,
    /// On the leader: how long entries have been outstanding without a commit.
    pub commit_stalled_ms: u64,
    /// How long its own writes have been waiting without any completing.
    pub writes_stalled_ms: u64,
    /// Whether proposals have been queuing for seconds.
    pub has_backlog: bool,
    /// The other members, by id.
    pub peers: BTreeMap<u64, Peer>,
    /// Removed members that still contact it.
    pub removed_running: Vec<u64>,
}

/// A member's measurements of one peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Peer {
    /// The state of the round-trip network path to the peer; `None` if not measured yet.
    pub path: Option<Path>,
    /// On the leader: how long it has lacked entries without acknowledging any data.
    pub replication_stalled_ms: u64,
    /// On the leader: the age of the oldest entry that it lacks.
    pub replication_lag_ms: u64,
}

/// The state of the network path between two members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Path {
    /// Requests of all sizes succeed.
    Ok,
    /// Small requests fail.
    Unreachable,
    /// Small requests succeed, but those that fill a packet time out.
    DropsLargePackets,
    /// A bulk transfer takes too long.
    Slow,
}

/// A registered backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backup {
    /// The name of the backup.
    pub name: String,
    /// Where the backup is stored.
    pub location: String,
    /// The backup contains all changes up to this time.
    pub time: Timestamp,
}

/// A link to another cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Link {
    /// The other cluster's name.
    pub name: String,
    /// Why the link does not work; empty if it does.
    pub problem: String,
    /// Whether the instances imported over the link are stale.
    pub is_stale: bool,
}

impl ClusterView {
    pub(super) fn member(&self, id: u64) -> Option<&MemberView> {
        self.members.iter().find(|member| member.id == id)
    }

    pub(super) fn voters(&self) -> impl Iterator<Item = &MemberView> {
        self.members.iter().filter(|member| member.is_voter)
    }

    pub(super) fn reports(&self) -> impl Iterator<Item = &Report> {
        self.members.iter().filter_map(|member| member.report.as_ref())
    }

    /// Returns false if a member has failed to respond, and no other member reaches it either.
    pub(super) fn is_up(&self, member: &MemberView) -> bool {
        let mut paths = self.members.iter().filter_map(|other| other.peer(member.id).path);
        member.responds != Some(false) || paths.any(|path| path != Path::Unreachable)
    }
}

impl MemberView {
    pub(super) fn diagnostics(&self) -> Option<&Diagnostics> {
        self.report.as_ref()?.diagnostics.as_ref()
    }

    /// Returns this member's measurements of the peer `id`.
    pub(super) fn peer(&self, id: u64) -> Peer {
        self.diagnostics().and_then(|diagnostics| diagnostics.peers.get(&id)).copied().unwrap_or_default()
    }

    pub(super) fn is_stale(&self) -> bool {
        self.report.as_ref().is_some_and(|report| report.reaches_leader == Some(false))
    }
}
