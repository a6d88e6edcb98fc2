//! Lists the quotas and budgets with their usage: for operators, for a team, and for a copy that is being planned.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_consensus::peers::messages::PeerRequest;
use quorate_core::access::acl::{Identity, Permissions};
use quorate_core::access::roles::Role;
use quorate_core::access::teams::{QUOTA_PREFIX, is_in_place, overlap};
use quorate_core::state::QuotaUse;
use quorate_proto::v1;

use super::{Diagnostics, Scope};

/// The kinds of quotas that limit what is stored.
const STORED: [&str; 2] = ["nodes", "bytes"];

impl Diagnostics {
    /// Returns the quotas within `scope`. What each member counts for itself has the highest of their values.
    pub async fn quotas(&self, scope: &Scope) -> Vec<v1::QuotaUse> {
        let (reports, _) =
            self.ask_others::<v1::ListQuotasResponse>(&PeerRequest::Quotas, Duration::ZERO).await;
        let mut highest: BTreeMap<(String, String), Option<u64>> = BTreeMap::new();
        for quota in reports.into_iter().flat_map(|report| report.quotas) {
            let known = highest.entry((quota.path, quota.kind)).or_default();
            *known = quota.used.max(*known);
        }
        let access = self.coordinator.authorizer().access();
        let mut quotas = self.own_quotas();
        quotas.retain(|quota| match quota.path.strip_prefix(QUOTA_PREFIX) {
            Some(team) => scope.includes(Some(&team.into())),
            None => scope.includes(access.teams().owner_of(&quota.path)),
        });
        // Another member's count of what is replicated could only be older.
        for quota in
            quotas.iter_mut().filter(|quota| !STORED.contains(&&*quota.kind) && quota.kind != "sessions")
        {
            quota.used = quota.used.max(highest.remove(&(quota.path.clone(), quota.kind.clone())).flatten());
        }
        quotas
    }

    /// Returns the enforced limits on the nodes and bytes that a caller can write within `top`.
    pub fn subtree_quotas(&self, top: &str, identities: &[Identity]) -> Vec<v1::QuotaUse> {
        let authorizer = self.coordinator.authorizer();
        let is_reader = authorizer.acts_as(Role::Reader, identities);
        let enforces_quotas = self.coordinator.view().with_state(|state| state.settings().enforce_quota);
        let applies = |place: &String| {
            let inner = if is_in_place(top, place) { top } else { place };
            let writing = Permissions::CREATE.union(Permissions::WRITE);
            overlap(top, place) && (is_reader || authorizer.roles_permit(inner, writing, identities))
        };
        let mut quotas = self.own_quotas();
        quotas.retain(|quota| STORED.contains(&&*quota.kind) && quota.most.is_some());
        quotas.retain(|quota| {
            quota.places.iter().any(applies)
                || enforces_quotas && quota.places.is_empty() && applies(&quota.path)
        });
        quotas
    }

    pub(super) fn own_quotas(&self) -> Vec<v1::QuotaUse> {
        let access = self.coordinator.authorizer().access();
        let message = |QuotaUse { path, kind, used, limit }| {
            let team = path.strip_prefix(QUOTA_PREFIX).filter(|_| STORED.contains(&kind));
            let budget = team.and_then(|team| access.teams().budgets().get(team));
            let places = budget.into_iter().flat_map(|budget| budget.places.clone()).collect();
            v1::QuotaUse { path, kind: kind.into(), used, most: limit, places }
        };
        self.coordinator.local().quotas().into_iter().map(message).collect()
    }
}
