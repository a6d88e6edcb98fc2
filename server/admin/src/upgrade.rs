//! Raising the rules: once every member can follow newer ones, and the operator says so.
//!
//! A new cluster has nothing to go back to, so its first leader raises it by itself.

use std::time::Duration;

use quorate_core::command::Operation;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::MemberId;
use quorate_core::request::Consistency;
use quorate_core::rules::Rules;
use tokio::time::sleep;

use crate::ClusterAdmin;
use quorate_consensus::MemberRules;

/// Every member of a cluster with its own id supports this version, because release 0.1.0 cannot join such a cluster.
const OWN_ID_SINCE: Rules = Rules(2);
/// The retry interval of a new cluster's first upgrade.
const LOOK: Duration = Duration::from_millis(250);

/// The rules, and who can follow which.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upgrade {
    /// In force before.
    pub before: Rules,
    /// In force now.
    pub now: Rules,
    /// The newest that any member knows.
    pub newest: Rules,
    /// Each member, in id order, and why the rules cannot be raised with it.
    pub members: Vec<(MemberRules, Option<String>)>,
}

impl ClusterAdmin {
    /// Raises the rules to the newest that any member knows, if all can follow them. A dry run only tells.
    ///
    /// # Errors
    /// As any write's.
    pub async fn upgrade(&self, is_dry_run: bool) -> Result<Upgrade, Error> {
        self.coordinator.wait_fresh(Consistency::Linearizable).await?;
        let before = self.coordinator.local().with_state(|state| state.rules());
        let members = self.coordinator.replica().rules_of_members().await;
        let newest = members.iter().filter_map(|member| member.newest).max().unwrap_or(before).max(before);
        let release = members.iter().find(|member| member.newest == Some(newest));
        let release = release.map_or_else(String::new, |member| member.release.clone());
        let members: Vec<_> =
            members.into_iter().map(|member| (problem(&member, newest, &release), member)).collect();
        let may_raise = members.iter().all(|(problem, _)| problem.is_none()) && newest > before;
        if may_raise && !is_dry_run {
            self.raise(newest).await?;
        }
        Ok(Upgrade {
            before,
            now: self.coordinator.local().with_state(|state| state.rules()),
            newest,
            members: members.into_iter().map(|(problem, member)| (member, problem)).collect(),
        })
    }

    /// Raises the rules of a new cluster as far as all its members can follow, while this member leads.
    pub async fn run_first_upgrade(self) {
        self.coordinator.while_leader(|leader| self.fenced(leader).upgrade_new_cluster()).await;
    }

    /// Does not wait for unreachable members: starts are recorded only after this upgrade, and until then an old copy
    /// of a data directory cannot be detected.
    async fn upgrade_new_cluster(self) {
        while self.coordinator.is_unraised() {
            let members = self.coordinator.replica().rules_of_members().await;
            let common = members.iter().map(|member| member.newest.unwrap_or(OWN_ID_SINCE)).min();
            if let Some(common) = common.filter(|common| *common > Rules::FIRST)
                && let Err(error) = self.raise(common).await
            {
                tracing::debug!(%error, "the new cluster's rules could not be raised; trying again");
            }
            sleep(LOOK).await;
        }
    }

    async fn raise(&self, rules: Rules) -> Result<(), Error> {
        let Some(release) = rules.release() else {
            let reason = format!("this member does not know rules {rules}; ask one that does");
            return Err(Error::new(ErrorKind::Unavailable, reason));
        };
        let cluster = self.coordinator.replica().cluster();
        let operation = Operation::Upgrade { rules: rules.0, release: release.into(), cluster };
        self.coordinator.write(Vec::new(), operation, None).await?.result?;
        tracing::info!(%rules, release, "the cluster follows newer rules; older releases cannot take part any more");
        Ok(())
    }
}

/// Why the rules cannot be raised to `newest` with this member, and what to do.
fn problem(member: &MemberRules, newest: Rules, release: &str) -> Option<String> {
    let MemberId(id) = member.member;
    match member.newest {
        None => {
            Some(format!("member {id} does not answer: start it, or remove it (quorate cluster remove {id})"))
        }
        Some(known) if known < newest => Some(format!(
            "member {id} runs release {}, which follows rules up to {known}: install release {release} there",
            member.release
        )),
        Some(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_cannot_follow_is_told_what_to_do() {
        let member = |newest: Option<u32>| MemberRules {
            member: MemberId(3),
            release: "0.1.0".into(),
            newest: newest.map(Rules),
        };
        assert_eq!(problem(&member(Some(2)), Rules(2), "0.2.0"), None);
        let behind = problem(&member(Some(1)), Rules(2), "0.2.0").expect("it cannot follow");
        assert!(
            behind.contains("member 3 runs release 0.1.0") && behind.ends_with("install release 0.2.0 there")
        );
        let silent = problem(&member(None), Rules(2), "0.2.0").expect("nothing is known");
        assert!(silent.contains("member 3 does not answer"), "{silent}");
    }
}
