//! The monitor's Prometheus metrics: cluster health, and the reachability of peers from this member.

use std::time::Duration;

use prometheus::{HistogramOpts, HistogramVec, IntCounter, IntGauge, IntGaugeVec, Opts};
use quorate_core::health::{Evaluation, Severity};
use quorate_core::id::{MemberId, Timestamp};
use tokio::sync::watch;

use quorate_consensus::Leadership;
use quorate_consensus::membership::Member;
use quorate_runtime::metrics::Metrics;

/// Gauges for the cluster health evaluation, set at each scrape.
#[derive(Debug)]
pub(super) struct HealthMetrics {
    is_healthy: IntGauge,
    spare_voters: IntGauge,
    findings: IntGaugeVec,
}

impl HealthMetrics {
    pub fn new(metrics: &Metrics) -> HealthMetrics {
        let findings = Opts::new(
            "quorate_cluster_findings",
            "Warnings and critical findings in this member's evaluation of the cluster.",
        );
        HealthMetrics {
            is_healthy: metrics.add(IntGauge::new(
                "quorate_cluster_healthy",
                "1 if this member's evaluation of the cluster has no warning or critical finding, else 0.",
            )),
            spare_voters: metrics.add(IntGauge::new(
                "quorate_cluster_spare_voters",
                "How many more voters can fail before writes stop, in this member's evaluation.",
            )),
            findings: metrics.add(IntGaugeVec::new(findings, &["cause", "member", "severity"])),
        }
    }

    pub fn set(&self, evaluation: &Evaluation) {
        self.is_healthy.set(evaluation.is_healthy().into());
        self.spare_voters.set(evaluation.spare_voters.into());
        self.findings.reset();
        for finding in evaluation.findings.iter().filter(|finding| finding.severity != Severity::Note) {
            let member = finding.member.map_or(String::new(), |member| member.to_string());
            self.findings.with_label_values(&[finding.cause.name(), &member, finding.severity.name()]).inc();
        }
    }
}

/// Metrics from polling the other members.
pub(super) struct PeerMetrics {
    pub leader_changes: IntCounter,
    members: IntGaugeVec,
    is_up: IntGaugeVec,
    round_trip: HistogramVec,
    checkpoint: IntGauge,
}

impl PeerMetrics {
    pub fn new(metrics: &Metrics) -> PeerMetrics {
        let round_trip = HistogramOpts::new(
            "quorate_peer_round_trip_seconds",
            "Round-trip time of a small request to another member.",
        )
        .buckets(vec![0.0005, 0.001, 0.002, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0]);
        PeerMetrics {
            leader_changes: metrics.add(IntCounter::new(
                "quorate_leader_changes_total",
                "Leader changes, including re-elections, seen since this member started.",
            )),
            members: metrics.add(IntGaugeVec::new(
                Opts::new("quorate_members", "Number of cluster members known to this member."),
                &["role"],
            )),
            is_up: metrics.add(IntGaugeVec::new(
                Opts::new("quorate_peer_up", "1 if the peer responds to this member, else 0."),
                &["peer"],
            )),
            round_trip: metrics.add(HistogramVec::new(round_trip, &["peer"])),
            checkpoint: metrics.add(IntGauge::new(
                "quorate_checkpoint_timestamp_seconds",
                "Unix time of this member's last checkpoint, or of its start if it has made none since.",
            )),
        }
    }

    /// Records one poll of a member; `round_trip` is `None` if it did not respond.
    pub fn record(&self, member: MemberId, round_trip: Option<Duration>) {
        let peer = member.to_string();
        self.is_up.with_label_values(&[&peer]).set(round_trip.is_some().into());
        let histogram = self.round_trip.with_label_values(&[&peer]);
        if let Some(round_trip) = round_trip {
            histogram.observe(round_trip.as_secs_f64());
        }
    }

    pub fn remove(&self, member: MemberId) {
        // Removal fails if the member was never polled and therefore has no series. That is harmless.
        let peer = member.to_string();
        let _ = self.is_up.remove_label_values(&[&peer]);
        let _ = self.round_trip.remove_label_values(&[&peer]);
    }

    pub fn set_members(&self, members: &[Member]) {
        let voters = members.iter().filter(|member| member.is_voter).count();
        self.members.with_label_values(&["voter"]).set(voters as i64);
        self.members.with_label_values(&["learner"]).set((members.len() - voters) as i64);
    }

    pub fn set_checkpoint_time(&self, time: Timestamp) {
        self.checkpoint.set(time.0 / 1000);
    }

    /// Counts leader changes, not including the first leader that this member sees.
    pub async fn count_leader_changes(&self, mut leadership: watch::Receiver<Leadership>) {
        let mut last = None;
        while leadership.changed().await.is_ok() {
            let now = *leadership.borrow_and_update();
            if now.leader.is_some() && last != Some(now) {
                self.leader_changes.inc_by(last.is_some().into());
                last = Some(now);
            }
        }
    }
}
