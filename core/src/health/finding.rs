//! A finding of a health check: its severity, its cause, and the remedy.

use serde::{Serialize, Serializer};

/// The severity of a finding, most severe first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Clients are affected, or will be at the next failure.
    Critical,
    /// Needs attention.
    Warning,
    /// Nothing is wrong, but something could be better.
    Note,
}

/// The kind of problem that a health check found. docs/reference/metrics.md describes each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// No leader has a quorum.
    NoQuorum,
    /// The cluster has only two voters, so the failure of either one stops writes.
    TwoVoters,
    /// The leader has uncommitted entries, but its commit index does not advance.
    CommitStalled,
    /// A member does not respond.
    Unreachable,
    /// A member runs, but requests between it and other members fail.
    Partitioned,
    /// Large packets between members are dropped, while small ones arrive.
    LargePacketsDropped,
    /// Transfers between members take too long.
    LowBandwidth,
    /// A write to a member's log does not complete.
    DiskStalled,
    /// Replication to a member makes no progress, although the member is missing log entries.
    ReplicationStalled,
    /// A member makes progress, but is far behind.
    ReplicationLag,
    /// Writes submitted at a member do not complete.
    WritesStalled,
    /// A member does not serve current data.
    Stale,
    /// A removed member still runs.
    Removed,
    /// Some aspect of a member's health could not be checked.
    Unknown,
    /// A member reports a local problem, such as a full disk.
    MemberProblem,
    /// A member's disk is nearly full.
    DiskSpace,
    /// A member is close to its limit of open files.
    OpenFiles,
    /// A member's certificate expires soon, or has expired.
    Certificate,
    /// A member's clock is wrong.
    Clock,
    /// Members hold different data.
    DataDiffers,
    /// A member is an observer (a Raft learner), not a voter.
    Observer,
    /// An upgrade is not finished.
    Upgrade,
    /// A backup has stalled, or there is none.
    Backup,
    /// Importing services or configuration from another cluster does not work.
    Link,
    /// Every client has administrative access to the cluster.
    OpenAdministration,
    /// One of the endpoints that a client is configured with is unreachable, or belongs to another cluster.
    Endpoint,
    /// A node is running out of numbers for its sequential children.
    SequenceNumbers,
    /// A team is close to a limit of its budget.
    Budget,
    /// All clients together are close to one of a member's limits.
    ClientLimit,
    /// An ACL names a certificate's subject that many clients may have.
    SharedIdentity,
    /// A member is repairing damaged files, or has recently done so.
    Repair,
    /// A member's writes to its log complete, but slowly.
    SlowDisk,
    /// A member has replaced a ZooKeeper server, and still depends on that server's files.
    UnfinishedMove,
    /// The instances from a Kubernetes cluster are not kept up to date.
    Source,
    /// A member cannot update the keys of a JWT issuer.
    Issuer,
    /// Members differ in their security settings.
    SecuritySettings,
    /// A member advertises an address that other hosts cannot reach.
    Address,
    /// An instance keeps dying while it loads its shards.
    CrashLoop,
    /// A member has little memory left for more data.
    Memory,
    /// The leader changes often.
    Elections,
    /// A member has dropped audit records.
    AuditLoss,
    /// A member keeps getting no CPU for a while.
    CpuStarvation,
}

/// A problem that a health check found, or a check that could not be completed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The severity of the problem.
    pub severity: Severity,
    /// The kind of problem.
    pub cause: Cause,
    /// The affected member, if the finding is about one member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member: Option<u64>,
    /// A description of the problem.
    pub what: String,
    /// The action that the operator should take.
    pub remedy: String,
}

impl Finding {
    /// Creates a finding about the whole cluster.
    pub fn new(
        severity: Severity,
        cause: Cause,
        what: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Finding {
        Finding { severity, cause, member: None, what: what.into(), remedy: remedy.into() }
    }
}

impl Severity {
    /// Returns the stable name used in JSON and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Severity::Critical => "critical",
            Severity::Warning => "warning",
            Severity::Note => "note",
        }
    }
}

impl Cause {
    /// Returns the stable name used in gRPC, JSON and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Cause::NoQuorum => "no_quorum",
            Cause::TwoVoters => "two_voters",
            Cause::CommitStalled => "commit_stalled",
            Cause::Unreachable => "unreachable",
            Cause::Partitioned => "partitioned",
            Cause::LargePacketsDropped => "large_packets_dropped",
            Cause::LowBandwidth => "low_bandwidth",
            Cause::DiskStalled => "disk_stalled",
            Cause::ReplicationStalled => "replication_stalled",
            Cause::ReplicationLag => "replication_lag",
            Cause::WritesStalled => "writes_stalled",
            Cause::Stale => "stale",
            Cause::Removed => "removed",
            Cause::Unknown => "unknown",
            Cause::MemberProblem => "member_problem",
            Cause::DiskSpace => "disk_space",
            Cause::OpenFiles => "open_files",
            Cause::Certificate => "certificate",
            Cause::Clock => "clock",
            Cause::DataDiffers => "data_differs",
            Cause::Observer => "observer",
            Cause::Upgrade => "upgrade",
            Cause::Backup => "backup",
            Cause::Link => "link",
            Cause::OpenAdministration => "open_administration",
            Cause::Endpoint => "endpoint",
            Cause::SequenceNumbers => "sequence_numbers",
            Cause::Budget => "budget",
            Cause::ClientLimit => "client_limit",
            Cause::SharedIdentity => "shared_identity",
            Cause::Repair => "repair",
            Cause::SlowDisk => "slow_disk",
            Cause::UnfinishedMove => "unfinished_move",
            Cause::Source => "source",
            Cause::CrashLoop => "crash_loop",
            Cause::Issuer => "issuer",
            Cause::SecuritySettings => "security_settings",
            Cause::Address => "address",
            Cause::Memory => "memory",
            Cause::Elections => "elections",
            Cause::AuditLoss => "audit_loss",
            Cause::CpuStarvation => "cpu_starvation",
        }
    }
}

impl Serialize for Severity {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

impl Serialize for Cause {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

/// Formats ids as "member 1" or "members 1, 2".
pub(super) fn name_members(ids: impl IntoIterator<Item = u64>) -> String {
    let ids: Vec<String> = ids.into_iter().map(|id| id.to_string()).collect();
    format!("member{} {}", if ids.len() == 1 { "" } else { "s" }, ids.join(", "))
}
