//! What this member sees of the cluster, for the metrics and for people who look at it: who leads, who is a member, and how
//! quickly each answers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use prometheus::{Histogram, HistogramOpts, HistogramVec, IntCounter, IntGauge, IntGaugeVec, Opts};
use quorate_core::id::{MemberId, SessionId};

use super::Coordinator;
use crate::metrics::Metrics;
use crate::replica::peers::MemberStatus;
use crate::replica::session_facts::SessionFacts;
use crate::replica::{Answered, Leadership};

/// How often it looks.
const LOOK: Duration = Duration::from_secs(2);

/// The members at one look: what each said of itself at the same moment, give or take a round trip.
#[derive(Debug, Default)]
pub struct Seen {
    /// This member; `None` before the first look.
    pub own: Option<MemberStatus>,
    /// The others; `None` is no answer.
    pub others: BTreeMap<MemberId, Option<Answered>>,
    /// How far the leader is behind each linked cluster, in milliseconds.
    pub link_lags: BTreeMap<String, u64>,
}

struct Meters {
    leader_changes: IntCounter,
    members: IntGaugeVec,
    is_up: IntGaugeVec,
    round_trip: HistogramVec,
    checkpoint: IntGauge,
}

impl Meters {
    fn new(metrics: &Metrics) -> Meters {
        let round_trip = HistogramOpts::new(
            "quorate_peer_round_trip_seconds",
            "A small question to another member and its answer.",
        );
        let round_trip =
            round_trip.buckets(vec![0.0005, 0.001, 0.002, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0]);
        Meters {
            leader_changes: metrics.add(IntCounter::new(
                "quorate_leader_changes_total",
                "How often another leader came, or the same one again, since this member started.",
            )),
            members: metrics.add(IntGaugeVec::new(
                Opts::new("quorate_members", "Members of the cluster, as this one knows."),
                &["role"],
            )),
            is_up: metrics.add(IntGaugeVec::new(
                Opts::new("quorate_peer_up", "1 if another member answers this one, else 0."),
                &["peer"],
            )),
            round_trip: metrics.add(HistogramVec::new(round_trip, &["peer"])),
            checkpoint: metrics.add(IntGauge::new(
                "quorate_checkpoint_timestamp_seconds",
                "When this member last completed a checkpoint; before the first, when it started.",
            )),
        }
    }

    fn forget(&self, peer: &str) {
        // A member that never answered has no times.
        let _ = self.is_up.remove_label_values(&[peer]);
        let _ = self.round_trip.remove_label_values(&[peer]);
    }
}

impl Coordinator {
    /// Keeps these metrics up to date for as long as the member lives.
    pub async fn run_sight(self) {
        let meters = Meters::new(&self.shared.metrics);
        let counting = count_leaders(self.shared.replica.leadership(), &meters.leader_changes);
        tokio::join!(counting, self.look_around(&meters));
    }

    /// The members at the last look around, which is some seconds old at most. Asking costs the other members nothing.
    pub fn seen(&self) -> Arc<Seen> {
        self.shared.seen.borrow().clone()
    }

    /// What the members together know of these sessions, beside the state.
    pub async fn session_facts(&self, sessions: Vec<SessionId>) -> BTreeMap<SessionId, SessionFacts> {
        self.shared.replica.ask_sessions(sessions).await
    }

    async fn look_around(&self, meters: &Meters) {
        let replica = &self.shared.replica;
        let mut known: BTreeSet<String> = BTreeSet::new();
        let mut checkpoint = None;
        // A first look before there is a leader would show for seconds a cluster without one.
        let _ = self.wait_ready().await;
        loop {
            let peers = replica.ask_peers().await;
            let members = replica.members();
            let voters = members.iter().filter(|member| member.is_voter).count();
            meters.members.with_label_values(&["voter"]).set(voters as i64);
            meters.members.with_label_values(&["learner"]).set((members.len() - voters) as i64);
            let mut seen = BTreeSet::new();
            for (member, answered) in &peers {
                let peer = member.to_string();
                meters.is_up.with_label_values(&[&peer]).set(answered.is_some().into());
                let times: Histogram = meters.round_trip.with_label_values(&[&peer]);
                answered.iter().for_each(|answered| times.observe(answered.took.as_secs_f64()));
                seen.insert(peer);
            }
            known.difference(&seen).for_each(|gone| meters.forget(gone));
            known = seen;
            let own = replica.own_status();
            let reached = Some(own.checkpoint_index);
            let link_lags = match self.known_links() {
                Ok(links) if !links.is_empty() => replica.ask_link_lags().await,
                _ => BTreeMap::new(),
            };
            let others = peers.into_iter().collect();
            self.shared.seen.send_replace(Arc::new(Seen { own: Some(own), others, link_lags }));
            if reached != checkpoint {
                checkpoint = reached;
                meters.checkpoint.set(replica.time().0 / 1000);
            }
            self.replica().beat().next(LOOK).await;
        }
    }
}

/// Counts leaders after the first one.
async fn count_leaders(mut leadership: tokio::sync::watch::Receiver<Leadership>, changes: &IntCounter) {
    let mut last = None;
    while leadership.changed().await.is_ok() {
        let now = *leadership.borrow_and_update();
        if now.leader.is_some() && last != Some(now) {
            changes.inc_by(last.is_some().into());
            last = Some(now);
        }
    }
}
