//! Tracks which paths have quotas, and enforces the limits on sessions per subtree.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::{QUOTA, State};
use crate::access::tenants::{LIMITS, Limits, QUOTA_ROOT, Tenants, covering, exceeded};
use crate::error::Error;
use crate::id::SessionId;
use crate::operations::command::Create;
use crate::tree::node::Kind;

/// The limits parsed from the nodes below [`QUOTA_ROOT`], and the sessions that count towards them.
#[derive(Debug, Default)]
pub(super) struct TenantTable {
    tenants: Arc<Tenants>,
    /// For each path with a session limit, the number of ephemeral nodes that each session owns in the
    /// subtree.
    sessions: BTreeMap<String, BTreeMap<SessionId, u32>>,
}

/// The usage and limit of one resource in one subtree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuotaUse {
    /// The root of the subtree, or a [team](crate::access::teams::QUOTA_PREFIX).
    pub path: String,
    /// The resource, such as `nodes` or `sessions`.
    pub kind: &'static str,
    /// The current usage, if the state tracks it.
    pub used: Option<u64>,
    /// The limit, if there is one.
    pub limit: Option<u64>,
}

/// Returns whether `path` is a node that defines quota limits.
pub(super) fn is_quota(path: &str) -> bool {
    path.strip_prefix(QUOTA_ROOT).is_some_and(|rest| rest.starts_with('/') && rest.ends_with("_limits"))
}

impl State {
    /// Returns the paths that have quotas. The `Arc` is replaced only when the quotas change.
    pub fn tenants(&self) -> &Arc<Tenants> {
        &self.tenants.tenants
    }

    /// Rejects data for a `quorate_limits` node if it cannot be parsed.
    pub(super) fn check_limits(&self, path: &str, data: Option<&Bytes>) -> Result<(), Error> {
        let is_ours =
            is_quota(path) && path.ends_with(LIMITS) && self.cluster.cluster_version.supports_tenants();
        match data.filter(|_| is_ours) {
            Some(data) => String::from_utf8_lossy(data).parse::<Limits>().map(drop),
            None => Ok(()),
        }
    }

    /// Rejects an ephemeral create that would exceed the subtree's session limit.
    pub(super) fn check_sessions(
        &self,
        path: &str,
        create: &Create,
        session: Option<SessionId>,
    ) -> Result<(), Error> {
        let Some(session) = session.filter(|_| create.mode.is_ephemeral()) else { return Ok(()) };
        let limited = covering(&self.tenants.tenants, path, |limits| limits.sessions);
        for (tenant, limit) in limited.take(self.quota_levels()) {
            let exceeds_limit = self
                .tenants
                .sessions
                .get(tenant)
                .is_some_and(|counts| !counts.contains_key(&session) && counts.len() as u64 >= limit);
            if exceeds_limit && self.cluster.cluster_version.supports_tenants() {
                return Err(exceeded(tenant, limit, "sessions with ephemeral nodes"));
            }
        }
        Ok(())
    }

    /// Returns the maximum number of nested quotas that apply to one node, counting outwards from the
    /// innermost. The result is 1 before cluster version 3. Since that version all enclosing quotas apply, so
    /// the result is `usize::MAX`.
    pub fn quota_levels(&self) -> usize {
        if self.cluster_version().nests_quotas() { usize::MAX } else { 1 }
    }

    /// Updates the per-subtree session counts after a node is created or deleted.
    pub(super) fn count_session(&mut self, path: &str, kind: Kind, is_created: bool) {
        let Kind::Ephemeral(owner) = kind else { return };
        let limited = covering(&self.tenants.sessions, path, Some).take(self.quota_levels());
        for tenant in limited.map(|(tenant, _)| tenant.to_owned()).collect::<Vec<_>>() {
            let Some(counts) = self.tenants.sessions.get_mut(&tenant) else { continue };
            if is_created {
                *counts.entry(owner).or_default() += 1;
            } else if let Some(count) = counts.get_mut(&owner) {
                *count -= 1;
                if *count == 0 {
                    counts.remove(&owner);
                }
            }
        }
    }

    /// Returns whether any path has a session limit.
    pub(super) fn counts_sessions(&self) -> bool {
        !self.tenants.sessions.is_empty()
    }

    /// Rebuilds the per-subtree limits and session counts from the quota nodes.
    pub(super) fn reload_tenants(&mut self) {
        let mut tenants = Tenants::new();
        for slot in self.tree.descendants(QUOTA) {
            let name = self.tree.node(slot).name();
            if !name.ends_with("_limits") {
                continue;
            }
            let data = self.tree.data_ref(slot).filter(|_| name == LIMITS);
            let limits = data.and_then(|data| String::from_utf8_lossy(data).parse::<Limits>().ok());
            let known = tenants.entry(self.limited_path(slot)).or_default();
            *known = limits.unwrap_or(*known);
        }
        if tenants == *self.tenants.tenants {
            return;
        }
        let limited = tenants.iter().filter(|(_, limits)| limits.sessions.is_some());
        let sessions = limited.map(|(path, _)| (path.clone(), BTreeMap::new())).collect();
        self.tenants = TenantTable { tenants: Arc::new(tenants), sessions };
        if self.counts_sessions() {
            let owned = self.sessions.iter().flat_map(|(id, session)| {
                session.ephemerals.iter().map(|slot| (self.tree.path(*slot), Kind::Ephemeral(*id)))
            });
            for (path, kind) in owned.collect::<Vec<_>>() {
                self.count_session(&path, kind, true);
            }
        }
    }

    /// Returns the usage and limit of every quota, in path order.
    pub fn quotas(&self) -> Vec<QuotaUse> {
        let mut all = Vec::new();
        for (path, limits) in self.tenants.tenants.iter() {
            let mut add = |kind, used, limit| all.push(QuotaUse { path: path.clone(), kind, used, limit });
            if let Some([nodes, bytes]) = self.quota_usage(path) {
                add("nodes", nodes.0, nodes.1);
                add("bytes", bytes.0, bytes.1);
            }
            let sessions = self.tenants.sessions.get(path).map(|counts| counts.len() as u64);
            for (kind, used, limit) in [
                ("sessions", sessions, limits.sessions),
                ("watches", None, limits.watches),
                ("writes", None, limits.writes),
            ] {
                if limit.is_some() {
                    add(kind, used, limit);
                }
            }
        }
        all
    }
}
