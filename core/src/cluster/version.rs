//! Cluster versions, and the changes in behaviour that each one enables.
//!
//! Members may run different releases during a rolling upgrade, but must all apply commands identically. The
//! state machine therefore behaves according to the version that the cluster has agreed on, not the newest
//! version that this build supports.
//!
//! Any change to a reply, a stored record, a default or a command needs a new version, and a method on
//! [`ClusterVersion`] that gates the change. This includes bug fixes: members compare hashes of their states,
//! and a member whose state differs from the majority's by even one byte is stopped.
//!
//! An [upgrade](crate::operations::command::Operation::Upgrade) raises the version. It can never be lowered.

use std::fmt;

/// The newest cluster version that this build supports.
pub const NEWEST_VERSION: ClusterVersion = ClusterVersion(9);

/// The oldest cluster version at which a member serves clients. Older logs and backups still replay by their own rules,
/// so apply keeps its gates. No other code needs a gate for this version or an earlier one.
pub const MINIMUM_VERSION: ClusterVersion = ClusterVersion(8);

/// The release that introduced each cluster version, starting with version 1.
const RELEASES: [&str; NEWEST_VERSION.0 as usize] =
    ["0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.9.0", "0.10.0"];

/// A cluster version, which determines exactly how the state machine applies commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterVersion(pub u32);

impl ClusterVersion {
    /// The initial version of every cluster, and the version assumed for a release that reports none.
    pub const FIRST: ClusterVersion = ClusterVersion(1);

    /// Returns whether the state stores a [cluster record](crate::cluster::ClusterRecord). Since version 2.
    pub fn has_cluster_record(self) -> bool {
        self.0 >= 2
    }

    /// Returns whether ACLs count towards the change log's size limit. Since version 2.
    pub fn counts_acls_in_change_log(self) -> bool {
        self.0 >= 2
    }

    /// Returns whether role-based access control is enforced: only admins may write certain nodes
    /// ([`crate::access::roles::is_admin_only`]), and roles can restrict access to subtrees. Since version 2.
    pub fn supports_roles(self) -> bool {
        self.0 >= 2
    }

    /// Returns whether per-subtree limits on the number of sessions ([`crate::access::tenants`]) are enforced, and
    /// whether a quota error says which quota was exceeded. Since version 2.
    pub fn supports_tenants(self) -> bool {
        self.0 >= 2
    }

    /// Returns whether lock guards handle sequence numbers that have wrapped around to negative values. A
    /// lock guard is a transaction's precondition that a lock is still held. The numbers wrap after 2³¹
    /// attempts to acquire one lock. Since version 2.
    pub fn handles_wrapped_lock_numbers(self) -> bool {
        self.0 >= 2
    }

    /// Returns whether ACLs may contain SPIFFE ids. Since version 2.
    pub fn supports_spiffe(self) -> bool {
        self.0 >= 2
    }

    /// Returns whether the cluster record holds a random id that no other cluster shares. Since version 3.
    pub fn has_unique_id(self) -> bool {
        self.0 >= 3
    }

    /// Returns whether admins may write nodes together with their metadata. Since version 3.
    pub fn supports_bulk_write(self) -> bool {
        self.0 >= 3
    }

    /// Returns whether a cluster can be retired, after which it applies no write. Since version 4.
    pub fn supports_retirement(self) -> bool {
        self.0 >= 4
    }

    /// Returns whether sessions can be imported from ZooKeeper. Since version 3.
    pub fn supports_session_import(self) -> bool {
        self.0 >= 3
    }

    /// Returns whether lock guards recognize the lock nodes of other client libraries, such as kazoo and
    /// Curator. A lock guard is a transaction's precondition that a lock is still held. Since version 3.
    pub fn guards_all_lock_recipes(self) -> bool {
        self.0 >= 3
    }

    /// Returns whether each caller may fill only its fair share of the request table. That table caches the
    /// replies to recent writes, so that a retried write is not applied twice. Since version 3.
    pub fn shares_request_table(self) -> bool {
        self.0 >= 3
    }

    /// Returns whether a node is subject to the quotas of all its ancestors, and whether ACLs count towards
    /// quotas. Since version 3.
    pub fn nests_quotas(self) -> bool {
        self.0 >= 3
    }

    /// Returns whether the access policy, users and tokens are replicated state, and whether the paths in
    /// roles may contain `PREFIX*` wildcards. Since version 3.
    pub fn supports_access_policy(self) -> bool {
        self.0 >= 3
    }

    /// Returns whether ACLs and roles may contain SASL identities. Since version 3.
    pub fn supports_sasl(self) -> bool {
        self.0 >= 3
    }

    /// Returns whether identities with the authentication scheme `scheme` can hold a role. This is false only
    /// for `sasl` before version 3. Until then, the cluster may include members on release 0.2.0, which
    /// ignore `sasl` identities in roles, and all members must authorize requests alike.
    pub fn counts_holder(self, scheme: &str) -> bool {
        scheme != "sasl" || self.supports_sasl()
    }

    /// Returns whether importing services or configuration from another cluster requires authorization by
    /// both the exporting and the importing cluster. Since version 3.
    pub fn authorizes_links(self) -> bool {
        self.0 >= 3
    }

    /// Returns whether a change of an instance's status succeeds beyond a byte quota. Since version 3.
    pub fn exempts_status_from_quotas(self) -> bool {
        self.0 >= 3
    }

    /// Returns whether the state machine uses the current wording of its error messages, rather than the
    /// wording of releases 0.1.0 and 0.2.0. Since version 3.
    pub fn rewords_errors(self) -> bool {
        self.0 >= 3
    }

    /// Returns whether Consul's KV store and sessions exist, and whether the cluster record holds
    /// [indexes](crate::cluster::Indexes). Since version 4.
    pub fn supports_kv(self) -> bool {
        self.0 >= 4
    }

    /// Returns whether an instance may have [all of Consul's options](crate::registry::Instance::needs_version_4).
    /// Since version 4.
    pub fn supports_consul_options(self) -> bool {
        self.0 >= 4
    }

    /// Returns whether the log records how long sessions have been silent. Since version 6.
    pub fn records_silence(self) -> bool {
        self.0 >= 6
    }

    /// Returns whether clients may log in with a JWT, and ACLs and roles may name them. Since version 6.
    pub fn supports_jwt(self) -> bool {
        self.0 >= 6
    }

    /// Returns whether [teams](crate::access::teams) have budgets, and sessions record their team. Since version 6.
    pub fn supports_budgets(self) -> bool {
        self.0 >= 6
    }

    /// Returns whether `auth` in an ACL leaves out the subject of a certificate with a SPIFFE id. Since version 6.
    pub(crate) fn prefers_spiffe_ids(self) -> bool {
        self.0 >= 6
    }

    /// Returns whether unused [lock nodes](crate::tree::znode::CreateMode::LOCK) are deleted. Since version 5.
    pub fn removes_lock_nodes(self) -> bool {
        self.0 >= 5
    }

    /// Returns whether sequential creates fail for good once their parent has used all non-negative sequence
    /// numbers. Since version 5.
    pub fn limits_sequence_numbers(self) -> bool {
        self.0 >= 5
    }

    /// Returns whether a session has the same owner through every proxy and from every host. Since version 5.
    pub fn owns_sessions_by_credential(self) -> bool {
        self.0 >= 5
    }

    /// Returns whether a bulk write gives the keys and services that it changes its own zxid, and leaves the
    /// indexes of all others alone. Since version 5.
    pub(crate) fn stamps_bulk_writes(self) -> bool {
        self.0 >= 5
    }

    /// Returns whether the state lists the changes of bulk writes that the nodes' zxids do not show, for the watches
    /// of reconnecting clients. Since version 6.
    pub(crate) fn records_backdated_changes(self) -> bool {
        self.0 >= 6
    }

    /// Returns whether a `%lock` node shows that its session [deletes the key](crate::kv::layout::DELETES_KEY).
    /// Since version 5.
    pub(crate) fn marks_deleting_locks(self) -> bool {
        self.0 >= 5
    }

    /// Returns whether a client that has used up its request ids can still open a lease. Since version 7.
    pub(crate) fn reserves_ids_for_leases(self) -> bool {
        self.0 >= 7
    }

    /// Returns whether any session can make claims, by which it becomes a session with claims. Since version 9.
    pub fn lets_any_session_claim(self) -> bool {
        self.0 >= 9
    }

    /// Returns whether a lock-delay lasts as long as its node, whatever the cluster's clock says. Since version 9.
    pub(crate) fn times_lock_delays_by_their_nodes(self) -> bool {
        self.0 >= 9
    }

    /// Returns whether a restored cluster stores when it began. Since version 9.
    pub(crate) fn records_restore_point(self) -> bool {
        self.0 >= 9
    }

    /// Returns the release that introduced this version, if this build knows it.
    pub fn release(self) -> Option<&'static str> {
        RELEASES.get(self.0.checked_sub(1)? as usize).copied()
    }
}

impl Default for ClusterVersion {
    fn default() -> ClusterVersion {
        ClusterVersion::FIRST
    }
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The cluster version is newer than this build supports.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "cluster version {cluster_version} requires release {release}, but this build supports versions up to {newest}: install \
     release {release} or later on this host", newest = NEWEST_VERSION
)]
pub struct UnsupportedClusterVersion {
    /// The unsupported cluster version.
    pub cluster_version: ClusterVersion,
    /// The release that introduced the version.
    pub release: String,
}

/// Appends the header of a stored state, which records the cluster version at which the state was written.
///
/// At cluster version 1, the header holds only a format number. At later versions, it also holds the cluster
/// version and the name of the release that introduced that version. An older build can then report which
/// release is needed to read the state.
pub fn encode_version_prefix(cluster_version: ClusterVersion, out: &mut Vec<u8>) {
    if cluster_version == ClusterVersion::FIRST {
        out.extend(1_u32.to_le_bytes());
        return;
    }
    let release = cluster_version.release().unwrap_or_default();
    out.extend(2_u32.to_le_bytes());
    out.extend(cluster_version.0.to_le_bytes());
    out.push(u8::try_from(release.len()).unwrap_or(0));
    out.extend(release.as_bytes());
}

/// Decodes the output of [`encode_version_prefix`]. Returns the cluster version and the remaining bytes.
///
/// # Errors
/// [`VersionPrefixError`] if the prefix is truncated, or this build cannot read the state that follows it.
pub fn decode_version_prefix(bytes: &[u8]) -> Result<(ClusterVersion, &[u8]), VersionPrefixError> {
    let (format, rest) = bytes.split_first_chunk::<4>().ok_or(VersionPrefixError::Short)?;
    match u32::from_le_bytes(*format) {
        1 => return Ok((ClusterVersion::FIRST, rest)),
        2 => {}
        format => return Err(VersionPrefixError::Format(format)),
    }
    let (cluster_version, rest) = rest.split_first_chunk::<4>().ok_or(VersionPrefixError::Short)?;
    let cluster_version = ClusterVersion(u32::from_le_bytes(*cluster_version));
    let (length, rest) = rest.split_first().ok_or(VersionPrefixError::Short)?;
    let (release, rest) = rest.split_at_checked(usize::from(*length)).ok_or(VersionPrefixError::Short)?;
    if cluster_version > NEWEST_VERSION {
        let release = String::from_utf8_lossy(release).into_owned();
        return Err(VersionPrefixError::ClusterVersion(UnsupportedClusterVersion {
            cluster_version,
            release,
        }));
    }
    Ok((cluster_version, rest))
}

/// Why a stored state cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VersionPrefixError {
    /// The version prefix is truncated.
    #[error("the stored state is corrupt: its version prefix is truncated")]
    Short,
    /// The metadata has an unsupported format.
    #[error(
        "the stored state has format {0}, but this release reads only formats 1 and 2: use the release that wrote the state, or a later one"
    )]
    Format(u32),
    /// The state was written at an unsupported cluster version.
    #[error(transparent)]
    ClusterVersion(UnsupportedClusterVersion),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_prefix_round_trips_or_names_the_required_release() {
        for cluster_version in 1..=NEWEST_VERSION.0 {
            let mut bytes = Vec::new();
            encode_version_prefix(ClusterVersion(cluster_version), &mut bytes);
            bytes.push(7);
            assert_eq!(decode_version_prefix(&bytes), Ok((ClusterVersion(cluster_version), &[7][..])));
        }
        let newer = [&2_u32.to_le_bytes()[..], &99_u32.to_le_bytes(), b"\x059.1.0"].concat();
        let rejected = decode_version_prefix(&newer).expect_err("the version is unsupported").to_string();
        assert!(rejected.contains("cluster version 99") && rejected.contains("release 9.1.0"), "{rejected}");
        assert_eq!(decode_version_prefix(&newer[..11]), Err(VersionPrefixError::Short));
        assert_eq!(decode_version_prefix(&3_u32.to_le_bytes()), Err(VersionPrefixError::Format(3)));
    }
}
