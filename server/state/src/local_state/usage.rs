//! Reports what each team uses of its budget, and what all clients use of this member's limits.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::access::teams::{Payer, QUOTA_PREFIX, Resource};
use quorate_core::health::is_near_limit;
use quorate_core::health::view::NearLimit;
use quorate_core::state::QuotaUse;
use tokio::time::Instant;

use super::LocalState;
use crate::client_memory::client_share;

/// How long after a rejected write a team is reported to be at its limit.
const THROTTLED_FOR: Duration = Duration::from_secs(10);

/// One of the member's limits, and who holds how much of it.
struct Shared {
    kind: &'static str,
    capacity: usize,
    holdings: Vec<(Payer, usize)>,
}

impl LocalState {
    /// Returns the usage of each quota, and then that of each team. What is not replicated, such as watches,
    /// counts only on this member.
    pub fn quotas(&self) -> Vec<QuotaUse> {
        let mut quotas = self.state().quotas();
        for quota in quotas.iter_mut().filter(|quota| quota.kind == "watches") {
            quota.used = self.lock().watches.used(&quota.path);
        }
        quotas.extend(self.budgets(&self.memory()));
        quotas
    }

    /// Returns the limit that a team meets first: that of its budget, or its share of what this member allows.
    pub fn team_limit(&self, team: &str, resource: Resource) -> Option<u64> {
        let budget = self.state().access().teams().limit(team, resource);
        let capacity = match resource {
            Resource::Sessions => self.lock().owners.slots.capacity(),
            Resource::Connections => self.connections.capacity(),
            Resource::RingBytes => self.request_budget.0.capacity(),
            Resource::Nodes | Resource::Bytes | Resource::Watches | Resource::Writes => return budget,
        };
        Some(budget.unwrap_or(u64::MAX).min(client_share(capacity) as u64))
    }

    /// Records that a team's write has exceeded its rate.
    pub fn record_throttled(&self, team: &str) {
        let throttled = &mut self.lock().throttled;
        throttled.retain(|_, last| last.elapsed() < THROTTLED_FOR);
        throttled.insert(team.into(), Instant::now());
    }

    /// Returns the limits that are nearly used up, the fullest first.
    pub fn near_limits(&self) -> Vec<NearLimit> {
        let memory = self.memory();
        let of_team = |quota: QuotaUse| {
            let team = quota.path.strip_prefix(QUOTA_PREFIX)?.into();
            Some(NearLimit {
                team,
                kind: quota.kind.into(),
                used: quota.used?,
                limit: quota.limit?,
                largest: String::new(),
            })
        };
        let mut limits: Vec<NearLimit> = self.budgets(&memory).into_iter().filter_map(of_team).collect();
        limits.extend(memory.iter().map(Shared::total));
        limits.push(Shared::of("connections", &self.connections).total());
        let sessions = Shared::of("sessions", &self.lock().owners.slots);
        // A session from before this member's checkpoint may have no known owner.
        limits.push(NearLimit { used: self.state().counts().sessions, ..sessions.total() });
        limits.retain(|limit| is_near_limit(limit.used, limit.limit));
        limits.sort_by_key(|limit| Reverse(limit.used.saturating_mul(100) / limit.limit.max(1)));
        limits
    }

    fn budgets(&self, memory: &[Shared]) -> Vec<QuotaUse> {
        let access = self.state().access().clone();
        let mut rows = Vec::new();
        for team in access.teams().budgets().keys() {
            let row =
                |kind, used, limit| QuotaUse { path: format!("{QUOTA_PREFIX}{team}"), kind, used, limit };
            for resource in Resource::ALL {
                rows.push(row(
                    resource.name(),
                    self.used_by(team, resource),
                    self.team_limit(team, resource),
                ));
            }
            for Shared { kind, capacity, holdings } in memory {
                let own = holdings.iter().find(|(payer, _)| payer.team() == Some(team));
                rows.push(row(
                    kind,
                    Some(own.map_or(0, |(_, held)| *held as u64)),
                    Some(client_share(*capacity) as u64),
                ));
            }
        }
        rows
    }

    fn used_by(&self, team: &Arc<str>, resource: Resource) -> Option<u64> {
        let stored = self.state().team_usage(team);
        let payer = Payer::Team(team.clone());
        Some(match resource {
            Resource::Nodes => stored.nodes.unsigned_abs(),
            Resource::Bytes => stored.bytes.unsigned_abs(),
            Resource::Sessions => stored.sessions.unsigned_abs(),
            Resource::Watches => {
                self.lock().watches.by_payer().get(&payer).map_or(0, |used| used.count as u64)
            }
            Resource::Connections => self.connections.held_by(&payer) as u64,
            Resource::RingBytes => self.rings.of(team).bytes_without(&[]) as u64,
            // Only the leader's token buckets know the rate, and only when they are empty.
            Resource::Writes => {
                self.lock().throttled.get(&**team).filter(|last| last.elapsed() < THROTTLED_FOR)?;
                self.team_limit(team, resource)?
            }
        })
    }

    /// Returns the parts of the [memory for clients](crate::client_memory).
    fn memory(&self) -> [Shared; 4] {
        let calls = Shared::of("call_bytes", &self.request_budget.0);
        let capacity = calls.capacity;
        let queues = Shared { kind: "queue_bytes", capacity, holdings: self.backlog.holdings() };
        let inner = self.lock();
        let holdings =
            inner.watches.by_payer().iter().map(|(payer, used)| (payer.clone(), used.bytes)).collect();
        let watches = Shared { kind: "watch_bytes", capacity, holdings };
        [calls, queues, watches, Shared::of("response_bytes", &inner.owners.reply_bytes)]
    }
}

impl Shared {
    fn of(kind: &'static str, pool: &quorate_runtime::pool::Pool) -> Shared {
        Shared { kind, capacity: pool.capacity(), holdings: pool.holdings() }
    }

    fn total(&self) -> NearLimit {
        let largest = self.holdings.iter().max_by_key(|(payer, held)| (*held, payer));
        NearLimit {
            team: String::new(),
            kind: self.kind.into(),
            used: self.holdings.iter().map(|(_, held)| *held as u64).sum(),
            limit: self.capacity as u64,
            largest: largest.map_or("an unknown client".into(), |(payer, _)| payer.to_string()),
        }
    }
}
