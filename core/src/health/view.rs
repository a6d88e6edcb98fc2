//! The input of a health evaluation: the status of all members, collected by one member (the reporter).

use std::collections::BTreeMap;

use crate::id::Timestamp;

/// The status of a cluster at one point in time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterView {
    /// The current time according to the cluster's shared clock, which the leader maintains.
    pub now: Timestamp,
    /// The member that collected the view.
    pub reporter: u64,
    /// Whether the member that collected this view has been removed from the cluster. The removal may be
    /// known from that member's own status, or from the newest membership that any member reported.
    pub reporter_is_removed: bool,
    /// The members of the cluster, as known to the member that collected the view, in id order.
    pub members: Vec<MemberView>,
    /// The cluster version in force.
    pub cluster_version: u32,
    /// The backups that the cluster monitors. A backup is monitored once it has reported its progress to the
    /// cluster.
    pub backups: Vec<Backup>,
    /// The status of each link, which is a connection that imports services and configuration from another
    /// cluster.
    pub links: Vec<Link>,
    /// The status of each Kubernetes cluster whose pods are in the registry.
    pub sources: Vec<Source>,
    /// For some services, the id of an instance that keeps dying while it loads shards.
    pub crash_loops: std::collections::BTreeMap<String, String>,
    /// The path and the remaining sequence numbers of the nodes that are closest to running out of them.
    pub low_sequences: Vec<(String, u32)>,
    /// Some nodes whose ACL names a subject that does not tell clients apart.
    pub shared_identity_paths: Vec<String>,
    /// Each member's state digest at one common log index, by member id; `None` for a member that sent no
    /// digest. The map is empty if digests were not compared.
    pub digests: BTreeMap<u64, Option<Vec<u8>>>,
}

/// The status of one member, as seen by the member that collected the [`ClusterView`].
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
    /// How far the member's wall clock is ahead of the cluster's shared clock, in milliseconds. Negative if
    /// it is behind, and `None` if unknown.
    pub clock_ahead_ms: Option<i64>,
    /// Whether the member responded; `None` if it has not been contacted yet.
    pub responds: Option<bool>,
    /// Whether the status request to the member timed out, rather than failed with an error. Meaningful only
    /// if the member did not respond.
    pub timed_out: bool,
    /// The problems that an unresponsive member reported the last time that it did respond.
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
    /// Whether the member is still starting, and so reports only its release, term, leader and applied index.
    pub is_partial: bool,
    /// The member's uptime in milliseconds.
    pub uptime_ms: u64,
    /// The newest cluster version that the member supports.
    pub cluster_version_max: u32,
    /// Whether the member can reach a leader that has a quorum; `None` if the member does not report this.
    pub reaches_leader: Option<bool>,
    /// Whether the member grants administrative access to every client.
    pub is_open: bool,
    /// Descriptions of the problems that the member has detected in itself.
    pub problems: Vec<String>,
    /// When the member's certificate expires.
    pub certificate_expiry: Option<Timestamp>,
    /// The free space on the member's disk, and the space that the member is configured to keep free, both in
    /// bytes.
    pub disk: Option<[u64; 2]>,
    /// By how much the member's memory can grow before writes are rejected, and its size at that point, in bytes.
    pub memory: Option<[u64; 2]>,
    /// The number of files that the member has open, and its open file limit.
    pub files: Option<[u64; 2]>,
    /// The member's disk and network measurements, if it reports them.
    pub diagnostics: Option<Diagnostics>,
}

/// A member's measurements of its disk, its writes and its peers. Each `*_stalled_ms` field says how long
/// some work has been stuck, and is 0 if that work is making progress or there is none to do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Diagnostics {
    /// Why the member does not serve current data; empty if it does.
    pub stale_reason: String,
    /// How long a write to the member's log has been outstanding, in milliseconds.
    pub disk_stalled_ms: u64,
    /// The usual duration of a synced write to the member's log, in milliseconds.
    pub sync_ms: u64,
    /// The length of the member's recurring scheduling pauses.
    pub pause_ms: u64,
    /// The whole validity of the member's certificate.
    pub certificate_lifetime_ms: Option<i64>,
    /// How long the leader has had uncommitted entries without committing any, in milliseconds. Set only by
    /// the leader.
    pub commit_stalled_ms: u64,
    /// How long writes submitted at this member have been waiting without any of them completing, in
    /// milliseconds.
    pub writes_stalled_ms: u64,
    /// Whether the member is so busy that proposals have been waiting in its queue for seconds.
    pub has_backlog: bool,
    /// This member's measurements of each other member, by member id.
    pub peers: BTreeMap<u64, Peer>,
    /// The ids of removed members that still contact this member.
    pub removed_running: Vec<u64>,
    /// The limits that clients have nearly used up on this member.
    pub near_limits: Vec<NearLimit>,
    /// The member's repairs of damaged files.
    pub repairs: Repairs,
    /// Whether the member still runs from a ZooKeeper server's configuration and directory.
    pub has_unfinished_move: bool,
    /// Why the member cannot update its JWT issuers or their keys.
    pub issuer_problems: Vec<String>,
    /// The security settings that should be the same on all members, each as `KEY = VALUE`.
    pub security_settings: Vec<String>,
    /// The changes of leader that the member has seen in the last 15 minutes.
    pub recent_elections: u64,
    /// The audit records that the member has dropped in the last hour.
    pub recently_lost_audit_records: u64,
    /// How much of a snapshot has arrived from the leader; `None` unless the member is receiving one.
    pub snapshot_received_bytes: Option<u64>,
}

/// A limit that is nearly used up.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NearLimit {
    /// The team whose limit it is. Empty for a limit on all clients together.
    pub team: String,
    /// The resource, such as `sessions`.
    pub kind: String,
    /// The usage.
    pub used: u64,
    /// The limit.
    pub limit: u64,
    /// For a limit on all clients, the team or address that uses the most.
    pub largest: String,
}

/// A member's repairs within the last week.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Repairs {
    /// Their number, including one in progress.
    pub count: u32,
    /// When the last one began, and what was damaged.
    pub last: String,
    /// What a repair in progress waits for; empty if there is none.
    pub waits_for: String,
}

/// A member's measurements of one peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Peer {
    /// The state of the round-trip network path to the peer; `None` if not measured yet.
    pub path: Option<Path>,
    /// How long the peer has been missing log entries without acknowledging any data, in milliseconds. Set
    /// only by the leader.
    pub replication_stalled_ms: u64,
    /// The age in milliseconds of the oldest log entry that the peer is missing. Set only by the leader.
    pub replication_lag_ms: u64,
}

/// The state of the network path between two members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Path {
    /// Requests of all sizes succeed.
    Ok,
    /// Even small requests fail.
    Unreachable,
    /// Small requests succeed, but requests large enough to fill a network packet time out.
    DropsLargePackets,
    /// A bulk transfer takes too long.
    Slow,
}

/// The status of a backup that the cluster monitors.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backup {
    /// The name of the backup.
    pub name: String,
    /// Where the backup is stored.
    pub location: String,
    /// The backup contains all changes up to this time.
    pub time: Timestamp,
    /// Whether the backup belongs to an earlier cluster, from which this cluster was restored.
    pub is_inherited: bool,
}

/// The status of a link, which is a connection that imports services and configuration from another cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Link {
    /// The other cluster's name.
    pub name: String,
    /// Why the link does not work; empty if it does.
    pub problem: String,
    /// Whether the service instances imported from the other cluster are out of date, because that cluster is
    /// unreachable.
    pub is_stale: bool,
}

/// The status of a [source](crate::registry::source) of instances.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Source {
    /// The source's name.
    pub name: String,
    /// Whether a syncer holds the source's lock.
    pub has_syncer: bool,
    /// Whether the source's instances are only the last resort.
    pub is_stale: bool,
    /// The first failure that a syncer has reported; empty if there is none.
    pub problem: String,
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

    /// Returns whether a member is considered up. It is down only if it did not respond to the status request
    /// and no other member can reach it.
    pub(super) fn is_up(&self, member: &MemberView) -> bool {
        let mut paths = self.members.iter().filter_map(|other| other.peer(member.id).path);
        member.responds != Some(false) || paths.any(|path| path != Path::Unreachable)
    }
}

impl MemberView {
    /// Returns what the member waits for, if its files are damaged or missing.
    pub(super) fn repair_wait(&self) -> Option<&str> {
        Some(self.diagnostics()?.repairs.waits_for.as_str()).filter(|wait| !wait.is_empty())
    }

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
