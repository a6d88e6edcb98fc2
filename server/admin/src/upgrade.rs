//! Raises the cluster version.
//!
//! Members raise an older cluster to the [minimum](MINIMUM_VERSION) by themselves, and a new one to the newest version
//! that they all support. Any other upgrade ends the way back to an earlier release, so it takes the operator's request.

use quorate_consensus::MemberVersion;
use quorate_coordination::Coordinator;
use quorate_core::cluster::version::{ClusterVersion, MINIMUM_VERSION};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::MemberId;
use quorate_core::operations::command::Operation;
use quorate_core::operations::request::Consistency;
use quorate_proto::v1;
use quorate_runtime::backoff::Backoff;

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

    /// Returns once the cluster has the minimum version. `at_bootstrap` has the versions that the other members
    /// reported during bootstrap.
    pub async fn run_automatic_upgrade(self, at_bootstrap: Vec<MemberVersion>) {
        let replica = self.coordinator.replica();
        let mut backoff = Backoff::default();
        while !replica.has_minimum_version() {
            if let Err(error) = self.upgrade_automatically(&at_bootstrap).await {
                tracing::debug!(%error, "failed to raise the cluster version; will retry");
            }
            backoff.wait().await;
        }
    }

    async fn upgrade_automatically(&self, at_bootstrap: &[MemberVersion]) -> Result<(), Error> {
        let replica = self.coordinator.replica();
        self.coordinator.availability().until_current().await;
        self.coordinator.reads().wait_fresh(Consistency::Linearizable).await?;
        let version = self.coordinator.view().cluster_version();
        let is_new = replica.has_own_id() && version == ClusterVersion::FIRST;
        // Every release's leader upgrades a new cluster. An older cluster needs this member, as 0.9.1 may lead it.
        if version >= MINIMUM_VERSION || (is_new && !replica.is_leader()) {
            return Ok(());
        }
        let members = replica.member_versions().await;
        let supporters = members.iter().filter(|member| member.newest >= Some(MINIMUM_VERSION));
        // Members that lack the version stop at the upgrade, so the others must be a quorum. Requiring all members
        // would let one dead member keep the cluster from serving, and so from removing that member.
        if !replica.is_quorum(&Vec::from_iter(supporters.map(|member| member.member))) {
            return Ok(());
        }
        let supported = |member: &MemberVersion| {
            let earlier = || at_bootstrap.iter().find(|earlier| earlier.member == member.member)?.newest;
            member.newest.or_else(earlier)
        };
        let common = members.iter().map(supported).min().flatten().filter(|_| is_new);
        self.set_cluster_version(common.unwrap_or(MINIMUM_VERSION).max(MINIMUM_VERSION)).await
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
