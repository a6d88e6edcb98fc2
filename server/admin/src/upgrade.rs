//! Upgrades the cluster version at the operator's request, once every member supports the new version.
//!
//! A new cluster has no older release to roll back to, so its first leader upgrades it automatically.

use quorate_consensus::MemberVersion;
use quorate_coordination::Coordinator;
use quorate_core::cluster::version::ClusterVersion;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::MemberId;
use quorate_core::operations::command::Operation;
use quorate_core::operations::request::Consistency;
use quorate_proto::v1;
use quorate_runtime::backoff::Backoff;

/// The cluster version that every member of a new cluster is assumed to support, unless the member has
/// reported its own version. Every release after 0.1.0 supports this version, and release 0.1.0 cannot join a
/// cluster that only later releases bootstrapped.
const OWN_ID_SINCE: ClusterVersion = ClusterVersion(2);

/// Raises the cluster version.
#[derive(Clone, Debug)]
pub struct Upgrades {
    coordinator: Coordinator,
}

impl Upgrades {
    pub(crate) fn new(coordinator: Coordinator) -> Upgrades {
        Upgrades { coordinator }
    }

    /// Upgrades to the newest cluster version that any member supports, provided that all members support it.
    /// A dry run only reports whether that is possible.
    ///
    /// # Errors
    /// The same as [`Writes::write`](quorate_coordination::Writes::write).
    pub async fn upgrade(&self, is_dry_run: bool) -> Result<v1::UpgradeResponse, Error> {
        self.coordinator.reads().wait_fresh(Consistency::Linearizable).await?;
        let before = self.coordinator.view().cluster_version();
        let members = self.coordinator.replica().member_versions().await;
        let newest = members.iter().filter_map(|member| member.newest).max().unwrap_or(before).max(before);
        let release = members.iter().find(|member| member.newest == Some(newest));
        let release = release.map_or_else(String::new, |member| member.release.clone());
        let describe = |member: MemberVersion| v1::MemberRules {
            member_id: member.member.0,
            problem: problem(&member, newest, &release).unwrap_or_default(),
            rules_newest: member.newest.map_or(0, |newest| newest.0),
            release: member.release,
        };
        let members: Vec<_> = members.into_iter().map(describe).collect();
        let may_upgrade = members.iter().all(|member| member.problem.is_empty()) && newest > before;
        if may_upgrade && !is_dry_run {
            self.set_cluster_version(newest).await?;
        }
        let rules_now = self.coordinator.view().cluster_version().0;
        Ok(v1::UpgradeResponse { rules_before: before.0, rules_now, rules_newest: newest.0, members })
    }

    /// Upgrades a new cluster to the newest version that all its members support. Acts only while this member
    /// is the leader. `at_bootstrap` has the versions that the other members reported during bootstrap.
    pub async fn run_first_upgrade(self, at_bootstrap: Vec<MemberVersion>) {
        self.coordinator
            .system()
            .while_leader(|leader| Upgrades::new(leader).upgrade_new_cluster(&at_bootstrap))
            .await;
    }

    /// Raises a new cluster's version to the newest one that all members support, and retries until that
    /// succeeds. An unreachable member is assumed to support the version that it reported during bootstrap.
    ///
    /// The leader does not wait for unreachable members, because the upgrade is urgent. At its initial
    /// version, the cluster cannot detect that a member's data directory was replaced with an older copy.
    async fn upgrade_new_cluster(self, at_bootstrap: &[MemberVersion]) {
        let supported = |member: &MemberVersion| {
            let earlier = || at_bootstrap.iter().find(|earlier| earlier.member == member.member)?.newest;
            member.newest.or_else(earlier).unwrap_or(OWN_ID_SINCE)
        };
        let mut backoff = Backoff::BACKGROUND;
        while self.coordinator.availability().awaits_first_upgrade() {
            let members = self.coordinator.replica().member_versions().await;
            let common = members.iter().map(supported).min();
            if let Some(common) = common.filter(|common| *common > ClusterVersion::FIRST)
                && let Err(error) = self.set_cluster_version(common).await
            {
                tracing::debug!(%error, "failed to set the new cluster's version; will retry");
            }
            backoff.wait().await;
        }
    }

    async fn set_cluster_version(&self, cluster_version: ClusterVersion) -> Result<(), Error> {
        let Some(release) = cluster_version.release() else {
            let reason = format!(
                "this member does not support cluster version {cluster_version}; send the request to a member that does"
            );
            return Err(Error::new(ErrorKind::Unavailable, reason));
        };
        let cluster = self.coordinator.replica().cluster();
        let operation =
            Operation::Upgrade { cluster_version: cluster_version.0, release: release.into(), cluster };
        self.coordinator.writes().write(Vec::new(), operation, None).await?.result?;
        tracing::info!(rules = %cluster_version, release, "upgraded the cluster version; older releases can no longer join");
        Ok(())
    }
}

/// Returns why `member` blocks an upgrade to `newest` and how to fix that, or `None` if it is ready.
fn problem(member: &MemberVersion, newest: ClusterVersion, release: &str) -> Option<String> {
    let MemberId(id) = member.member;
    match member.newest {
        None => {
            Some(format!("member {id} is unreachable: start it, or remove it (quorate cluster remove {id})"))
        }
        Some(known) if known < newest => Some(format!(
            "member {id} runs release {}, which supports cluster versions up to {known}: install release {release} there",
            member.release
        )),
        Some(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_blocks_an_upgrade_is_named_with_a_remedy() {
        let member = |newest: Option<u32>| MemberVersion {
            member: MemberId(3),
            release: "0.1.0".into(),
            newest: newest.map(ClusterVersion),
        };
        assert_eq!(problem(&member(Some(2)), ClusterVersion(2), "0.2.0"), None);
        let outdated =
            problem(&member(Some(1)), ClusterVersion(2), "0.2.0").expect("an old release blocks the upgrade");
        assert!(
            outdated.contains("member 3 runs release 0.1.0")
                && outdated.ends_with("install release 0.2.0 there")
        );
        let unreachable = problem(&member(None), ClusterVersion(2), "0.2.0")
            .expect("an unreachable member blocks the upgrade");
        assert!(unreachable.contains("member 3 is unreachable"), "{unreachable}");
    }
}
