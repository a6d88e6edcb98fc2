//! The errors that keep a member out of its cluster.

use std::path::Path;

use quorate_storage::boot_counter_file::BootCounterFileError;
use quorate_storage::bootstrap_file::BootstrapFileError;

/// The reasons why a member may not take part in the cluster.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// The directory is empty but the member was in the cluster before.
    #[error(
        "member {member} has an empty data directory ({directory}) but took part in this cluster before.\n\
         A member that lost its disk must not vote again under its old id. Bring the disk back, or replace it:\n  \
         1. choose an id never used before, say {next}, and set member_id = {next}, join = true on this machine;\n  \
         2. start this member: it waits for the next step;\n  \
         3. run: quorate cluster replace {member} {next} --peer <HOST:PORT> --client <HOST:PORT>"
    )]
    DiskLost {
        /// This member's id.
        member: u64,
        /// The data directory.
        directory: String,
        /// An unused member id to suggest.
        next: u64,
    },
    /// The target directory of a restore is not empty.
    #[error(
        "{directory}: cannot restore the backup, because this directory is not empty; choose an empty \
         directory, or move this one away"
    )]
    NotEmpty {
        /// The data directory.
        directory: String,
    },
    /// A restore or recovery into the data directory was killed.
    #[error("{directory}: a restore or recovery into this directory has not finished; run it again")]
    UnfinishedRestore {
        /// The data directory.
        directory: String,
    },
    /// The data directory is not empty, but lacks the file that records which member and cluster it belongs
    /// to.
    #[error(
        "{directory}: the directory is not empty (it contains {entry:?}) and lacks the file \"founding\", so it is \
         not a valid data directory. Choose an empty directory, or, if this one belonged to a member, replace that \
         member: quorate cluster replace, or with peers: quorate cluster reconcile"
    )]
    Foreign {
        /// The data directory.
        directory: String,
        /// The name of one of its entries, which may be hidden from a plain `ls`.
        entry: String,
    },
    /// The bootstrap file was removed after this start had read or written it.
    #[error(
        "{directory}: the file \"founding\" disappeared while the member started; check that the volume is \
         mounted, and that no other program changes it"
    )]
    BootstrapFileRemoved {
        /// The data directory.
        directory: String,
    },
    /// The directory belongs to another member or another cluster.
    #[error(
        "{directory} belongs to member {member} of {cluster}: check member_id, cluster_name and data_dir. A data \
         directory holds one member's votes and cannot be used by another"
    )]
    WrongDisk {
        /// The data directory.
        directory: String,
        /// The member that owns the directory.
        member: u64,
        /// Either "this cluster" or "another cluster".
        cluster: &'static str,
    },
    /// The file that records which member and cluster the data directory belongs to cannot be read or
    /// written.
    #[error(transparent)]
    File(#[from] BootstrapFileError),
    /// The file that counts how often this member has started cannot be read or written.
    #[error(transparent)]
    BootCounter(#[from] BootCounterFileError),
    /// The directory was rolled back to an older copy.
    #[error(
        "{directory} is an older copy of member {member}'s disk: the cluster has recorded boot number \
         {known} for this member, but this copy has no record of that boot. It lacks votes and entries \
         that the member acknowledged since, so it must not take part. Replace the member:\n  \
         1. empty the directory, and set a member_id never used before and join = true on this machine;\n  \
         2. start this member: it waits for the next step;\n  \
         3. run: quorate cluster replace {member} <NEW ID> --peer <HOST:PORT> --client <HOST:PORT>\n\
         With the setting peers, only empty the directory, start this member, and run: quorate cluster reconcile"
    )]
    RolledBack {
        /// This member's id.
        member: u64,
        /// The data directory.
        directory: String,
        /// How many times this member has started, according to its peers' records.
        known: u64,
    },
    /// A peer now belongs to a new cluster that was restored from a backup of this one. If both clusters ran,
    /// each would accept writes that the other never sees.
    #[error(
        "the member at {address} was restored from a backup of this cluster: it now belongs to cluster \
         {restored:032x}, while this member ({member}) still belongs to cluster {cluster:032x}. Each \
         cluster would accept writes that the other never sees. Choose:\n  \
         to continue with the restored cluster, empty this member's directory, set a member_id never used \
         there and join = true, start it, and run: quorate cluster add. With peers, set neither, and run: quorate \
         cluster reconcile;\n  \
         to continue with this one, stop the restored member, then start this one again"
    )]
    ClusterRestored {
        /// This member's id.
        member: u64,
        /// This member's cluster id.
        cluster: u128,
        /// The id of the restored cluster.
        restored: u128,
        /// The peer address of the restored member.
        address: String,
    },
    /// This member was restored or recovered, but its configured peers still run a cluster.
    #[error(
        "this member was restored as a new cluster, but cluster {cluster:032x} still runs with a quorum at {address}. \
         Both would grant the same locks. Choose:\n  \
         to bring back one member, which needs no restore, empty this directory and replace the member: quorate \
         cluster replace, or with peers: quorate cluster reconcile;\n  \
         to continue with the restored data, stop all members of that cluster first;\n  \
         for a drill, use other addresses, and list none of that cluster in initial_cluster or peers"
    )]
    PredecessorRuns {
        /// The id of the running cluster.
        cluster: u128,
        /// The peer address of one of its members.
        address: String,
    },
    /// This member was restored, and a configured peer is a cluster of one member too.
    #[error(
        "this member was restored as a new cluster, but the server at {address} is the only voter of another one, \
         {cluster:032x}. Both would grant the same locks. Restore on one member only; empty the data directories of \
         the others, and add them with: quorate cluster add, or with peers: quorate cluster reconcile"
    )]
    SiblingRuns {
        /// The id of the other cluster.
        cluster: u128,
        /// The peer address of its voter.
        address: String,
    },
    /// A peer does not support the oldest cluster version at which this member serves.
    #[error(
        "member {peer} runs release {release}, but a rolling upgrade to this release starts from 0.9.1. Upgrade all \
         members to 0.9.1 first, or stop all members and upgrade them together"
    )]
    PeerTooOld {
        /// The peer's id.
        peer: u64,
        /// The peer's release.
        release: String,
    },
    /// The initial members disagree about the cluster's name or initial membership.
    #[error(
        "member {peer} is not bootstrapping the same cluster: {reason}; check cluster_name and initial_cluster on both"
    )]
    Disagreement {
        /// The peer that disagrees.
        peer: u64,
        /// A description of the mismatch.
        reason: String,
    },
}

impl BootstrapError {
    pub(crate) fn rolled_back(member: u64, directory: &Path, known: u64) -> BootstrapError {
        BootstrapError::RolledBack { member, directory: directory.display().to_string(), known }
    }
}
