//! Counts the nodes, bytes and sessions of each [team](crate::access::teams), and enforces its limits on them.
//!
//! The counts are not stored. They must always equal a recount, or a restarted member would decide differently.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::State;
use super::transaction::{Transaction, Undo};
use crate::access::acl::Identity;
use crate::access::teams::{self, Budget, Resource, Teams, is_in_place, overlap};
use crate::error::Error;
use crate::id::SessionId;
use crate::tree::node::Slot;
use crate::tree::path;

/// What one team uses of the replicated state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TeamUsage {
    /// The nodes in the team's places.
    pub nodes: i64,
    /// The size of their names, data and ACLs.
    pub bytes: i64,
    /// The team's sessions and leases.
    pub sessions: i64,
}

/// The usage by the team's name.
pub(super) type Ledger = BTreeMap<Arc<str>, TeamUsage>;

impl State {
    /// Returns what a team uses.
    pub fn team_usage(&self, team: &str) -> TeamUsage {
        self.ledger.get(team).copied().unwrap_or_default()
    }

    /// Returns the team that a session is charged to.
    pub fn team_of_session(&self, session: SessionId) -> Option<&Arc<str>> {
        self.sessions.get(&session)?.team.as_ref()
    }

    /// Checks that the caller's team, if it has one, may have another session.
    ///
    /// # Errors
    /// `Overloaded`, naming the team and its limit.
    pub fn check_session_budget(&self, identities: &[Identity]) -> Result<(), Error> {
        let Some(team) = self.access.team_of(identities) else { return Ok(()) };
        self.check_growth(team, Resource::Sessions, self.team_usage(team).sessions, 1)
    }

    /// Checks that a session that takes no place in its team's budget yet may create an ephemeral node.
    ///
    /// # Errors
    /// `Overloaded`, naming the team and its limit.
    pub fn check_first_ephemeral(&self, id: SessionId) -> Result<(), Error> {
        let uncounted = self.sessions.get(&id).filter(|session| !session.takes_place());
        let Some(team) = uncounted.and_then(|session| session.team.as_ref()) else { return Ok(()) };
        self.check_growth(team, Resource::Sessions, self.team_usage(team).sessions, 1)
    }

    /// Changes the set of a session's ephemeral nodes, on which its place in the budget may depend.
    pub(super) fn edit_ephemerals<T>(
        &mut self,
        id: SessionId,
        edit: impl FnOnce(&mut BTreeSet<Slot>) -> T,
    ) -> Option<T> {
        let session = self.sessions.get_mut(&id)?;
        let took_place = session.takes_place();
        let result = edit(&mut session.ephemerals);
        if let Some(team) = &session.team
            && session.takes_place() != took_place
        {
            self.ledger.entry(team.clone()).or_default().sessions += if took_place { -1 } else { 1 };
        }
        Some(result)
    }

    /// Charges a session that has no team yet to the caller's, whatever the limit.
    pub(super) fn charge_session(&mut self, id: SessionId, identities: &[Identity]) {
        let Some(team) = self.access.team_of(identities).cloned() else { return };
        if let Some(session) = self.sessions.get(&id).filter(|session| session.team.is_none()) {
            self.ledger.entry(team.clone()).or_default().sessions += i64::from(session.takes_place());
            self.edit_session(id, |session, _| session.team = Some(team));
        }
    }

    /// Charges a session whose client has logged in after opening it.
    pub(super) fn charge_after_login(&mut self, id: SessionId, identities: &[Identity]) -> Result<(), Error> {
        // A session from before the budget must not lose its locks when its client reconnects.
        if self
            .sessions
            .get(&id)
            .is_some_and(|session| session.team.is_none() && session.ephemerals.is_empty())
        {
            self.check_session_budget(identities)?;
        }
        self.charge_session(id, identities);
        Ok(())
    }

    /// Rejects a write that adds more `nodes` or `bytes` at `path` than the budget of the path's owner allows.
    pub(super) fn check_budget(&self, path: &str, nodes: i64, bytes: i64) -> Result<(), Error> {
        let Some(team) = self.access.teams.owner_of(path) else { return Ok(()) };
        let used = self.team_usage(team);
        self.check_growth(team, Resource::Nodes, used.nodes, nodes)?;
        self.check_growth(team, Resource::Bytes, used.bytes, with_name(path, nodes, bytes))
    }

    fn check_growth(&self, team: &str, resource: Resource, used: i64, growth: i64) -> Result<(), Error> {
        match self.access.teams.limit(team, resource) {
            Some(limit) if growth > 0 && (used + growth).unsigned_abs() > limit => {
                Err(resource.exceeded(team, limit))
            }
            _ => Ok(()),
        }
    }

    /// Adds `nodes` and `bytes` to the usage of the team that owns `path`.
    pub(super) fn count_budget(
        &mut self,
        transaction: &mut Transaction<'_>,
        path: &str,
        nodes: i64,
        bytes: i64,
    ) {
        let Some(team) = self.access.teams.owner_of(path) else { return };
        let usage = self.ledger.entry(team.clone()).or_default();
        transaction.push_undo(|| Undo::Usage { team: team.clone(), usage: *usage });
        usage.nodes += nodes;
        usage.bytes += with_name(path, nodes, bytes);
    }

    /// Parses the stored budgets. Members reject an invalid one, unless a bulk write stores it.
    pub(super) fn read_teams(&self) -> Teams {
        let mut teams = Teams::default();
        let root = self.tree.lookup(teams::ROOT).filter(|_| self.cluster_version().supports_budgets());
        for slot in root.into_iter().flat_map(|root| self.tree.children(root, None)) {
            if let Ok(budget) = Budget::decode(self.tree.data_ref(slot).unwrap_or_default()) {
                teams.add(self.tree.node(slot).name(), budget);
            }
        }
        teams
    }

    /// Counts everything again, after a change that has bypassed transactions.
    pub(super) fn recount_budgets(&mut self) {
        self.ledger.clear();
        for team in self.sessions.values().filter_map(|session| session.counted_team().cloned()) {
            self.ledger.entry(team).or_default().sessions += 1;
        }
        self.recount_places(&Teams::default());
    }

    /// Counts the nodes of the teams that may have gained or lost some since the budgets were `before`.
    pub(super) fn recount_places(&mut self, before: &Teams) {
        let access = self.access.clone();
        let now = &access.teams;
        let changed: Vec<&String> = now.places_not_in(before).chain(before.places_not_in(now)).collect();
        for (team, budget) in now.budgets() {
            let is_affected = before.budgets().get(team).is_none_or(|old| old.places != budget.places)
                || budget.places.iter().any(|place| changed.iter().any(|other| overlap(place, other)));
            if is_affected {
                let usage = self.count_places(team, budget);
                self.ledger.insert(team.clone(), usage);
            }
        }
    }

    fn count_places(&self, team: &Arc<str>, budget: &Budget) -> TeamUsage {
        let mut tops: Vec<Slot> = budget.places.iter().flat_map(|place| self.tops_of(place)).collect();
        // The places may contain each other, and each node must count once.
        tops.retain(|top| !budget.covers(&self.tree.path(self.tree.node(*top).parent)));
        tops.sort_unstable();
        tops.dedup();
        let mut usage = TeamUsage { nodes: 0, bytes: 0, ..self.team_usage(team) };
        for slot in tops.into_iter().flat_map(|top| std::iter::once(top).chain(self.tree.descendants(top))) {
            let path = self.tree.path(slot);
            if self.access.teams.owner_of(&path) == Some(team) {
                usage.nodes += 1;
                usage.bytes += with_name(&path, 1, self.quota_bytes(slot));
            }
        }
        usage
    }

    /// Returns the roots of the subtrees that make up a place.
    fn tops_of(&self, place: &str) -> Vec<Slot> {
        if !place.ends_with('*') {
            return self.tree.lookup(place).into_iter().collect();
        }
        let Some(parent) = self.tree.lookup(path::parent(place)) else { return Vec::new() };
        self.tree.children(parent, None).filter(|child| is_in_place(&self.tree.path(*child), place)).collect()
    }
}

/// Adds the name of a node that is created or deleted to `bytes`. Long names can take more memory than the data.
fn with_name(path: &str, nodes: i64, bytes: i64) -> i64 {
    bytes + nodes * path::last_name(path).len() as i64
}
