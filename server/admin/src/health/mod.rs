//! The cluster monitor: builds this member's health report, collects the other members' reports, and
//! evaluates them with [`quorate_core::health`]. The result feeds the `Health` RPC, the web console and the
//! metrics.
//!
//! - `status`: this member's report;
//! - `peers`: the exchange of reports and test messages;
//! - `progress`: how long commits, replication and writes have stalled;
//! - `probes`: test writes and test messages, which find faults that an idle cluster does not show;
//! - `configuration`: whether this member's configuration contradicts its stored membership;
//! - `recent`: recent elections and losses of audit records;
//! - `metrics`: cluster health and peer metrics for Prometheus;
//! - `gauges`: the gauges that are updated at each scrape.
//!
//! Every wait in this module has a timeout, and the monitor does not access the disk. The monitor writes to
//! an idle cluster's log only when a client requests a health check.

mod configuration;
mod gauges;
mod metrics;
pub(crate) mod peers;
mod probes;
mod progress;
mod recent;
mod status;

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use prometheus::IntCounter;
use quorate_consensus::leadership::timing::TimingModel;
use quorate_consensus::peers::routes::Topic;
use quorate_coordination::Coordinator;
use quorate_core::health::Evaluation;
use quorate_core::id::MemberId;
use quorate_core::text::escape;
use quorate_discovery::{Directory, Links, holdings, sources};
use quorate_proto::convert::health::evaluate;
use quorate_proto::v1;
use quorate_runtime::opaque::Opaque;
use quorate_transport::peer::PeerError;
use quorate_transport::security::certificates::Certificates;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use self::metrics::{HealthMetrics, PeerMetrics};
use self::probes::ProbeRounds;
use self::progress::ProgressTracker;
use self::recent::Recent;
use crate::Backups;
use crate::audit::Audit;
use crate::digests::Digests;
use crate::membership::other_members;

/// How often the other members' reports are collected.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long a health check waits for probes. Later results appear in the next report.
const PROBE_TIMEOUT: Duration = Duration::from_millis(4_500);
/// How often open files are counted. Counting is slow with many clients, so reports use the last count.
const FILES_INTERVAL: Duration = Duration::from_secs(10);
/// How long an election counts as recent.
const ELECTIONS_WINDOW: Duration = Duration::from_secs(15 * 60);
/// How long a lost audit record is reported.
const AUDIT_LOSSES_WINDOW: Duration = Duration::from_secs(3600);

/// Measures this member and evaluates the cluster's health. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Monitor {
    coordinator: Coordinator,
    digests: Digests,
    links: Links,
    backups: Backups,
    shared: Opaque<Shared>,
}

#[derive(Debug)]
struct Shared {
    started: Instant,
    certificates: OnceLock<Certificates>,
    observed: Mutex<Observed>,
    probe_rounds: watch::Sender<ProbeRounds>,
    metrics: HealthMetrics,
}

/// The latest measurements.
#[derive(Debug, Default)]
struct Observed {
    /// The other members, by id.
    peers: BTreeMap<u64, Peer>,
    /// The members that were removed from the cluster but are still running, each with the time at which it
    /// last requested this member's health report.
    removed_running: BTreeMap<u64, Instant>,
    /// The replication lag, in milliseconds, of the services that this cluster imports from each remote
    /// cluster. The leader measures these values.
    link_lags: BTreeMap<String, u64>,
    progress: ProgressTracker,
    /// The ids of the servers that the `initial_cluster` setting lists, but that turned out to be members of
    /// a different cluster.
    foreign_members: Vec<u64>,
    /// How the cluster differs from the settings for its bootstrap.
    initial_access_differences: Vec<String>,
    /// Whether this member still runs from a ZooKeeper server's configuration and directory.
    has_unfinished_move: bool,
    /// The configured `peers` that run another cluster.
    foreign_peers: Vec<String>,
    security_settings: Vec<String>,
    elections: Recent,
    /// Counts the dropped audit records, if there is an audit log.
    lost_audit_records: Option<IntCounter>,
    audit_losses: Recent,
}

/// The latest observations of another member.
#[derive(Debug, Default)]
struct Peer {
    /// The outcome of the last request for this peer's health report.
    health: v1::MemberHealth,
    /// Whether the peer responded to the latest report request or empty probe message. `None` until the first
    /// such request completes.
    is_reachable: Option<bool>,
    /// The network fault that the last large probe message found, if any.
    transfer_fault: Option<v1::PeerPath>,
}

impl Monitor {
    /// Creates the monitor. The caller spawns [`Monitor::run`].
    pub fn new(coordinator: Coordinator, digests: Digests, links: Links, backups: Backups) -> Monitor {
        let shared = Shared {
            started: Instant::now(),
            certificates: OnceLock::new(),
            observed: Mutex::default(),
            probe_rounds: watch::Sender::default(),
            metrics: HealthMetrics::new(coordinator.metrics()),
        };
        Monitor { coordinator, digests, links, backups, shared: Opaque::new(shared) }
    }

    /// Returns the monitor's task, which runs for as long as the member does.
    pub fn run(self, certificates: Option<Certificates>) -> impl Future<Output = ()> {
        if let Some(certificates) = certificates {
            self.shared.certificates.get_or_init(|| certificates);
        }
        let monitor = self.clone();
        let route = self
            .coordinator
            .replica()
            .serve(Topic::Health, move |from, request| monitor.clone().handle_peer(from, request));
        async move {
            let _route = route;
            let metrics = PeerMetrics::new(self.coordinator.metrics());
            tokio::join!(
                metrics.count_leader_changes(self.coordinator.replica().leadership()),
                self.poll_members(&metrics),
                self.count_open_files(),
                self.track_progress(),
                self.run_probes(),
                self.watch_configuration(),
            );
        }
    }

    /// Makes health checks report the records that `audit` drops.
    pub fn watch_audit_log(&self, audit: &Audit) {
        self.observed().lost_audit_records = Some(audit.lost_records());
    }

    /// Evaluates the reports of the last poll, which are a few seconds old at most. Sends no request.
    pub fn last_health(&self) -> (v1::HealthResponse, Evaluation) {
        self.evaluate_with(Vec::new())
    }

    /// Collects new health reports from all members and evaluates them. If `probe` is set, each member first
    /// sends a test write and test messages to its peers, to expose faults that an idle cluster hides.
    pub async fn check_health(&self, probe: bool) -> v1::HealthResponse {
        let mut members = other_members(&self.coordinator);
        let mut digests = Vec::new();
        if probe {
            let probed = join_all(members.iter().map(|member| self.probe_member(*member)));
            let (responding, (), compared) = tokio::join!(probed, self.probe(), self.probe_digests());
            // One member's probe can expose another's fault, so collect the reports again after all probes
            // have finished.
            members = responding.into_iter().flatten().collect();
            digests = compared;
        }
        join_all(members.into_iter().map(|member| self.collect_report(member))).await;
        self.refresh_file_gauges();
        self.evaluate_with(digests).0
    }

    /// Adds the ACLs that name a shared subject, and the instances in a crash loop, to a health check. This may scan the
    /// tree, and names teams' paths.
    pub async fn check_contents(&self, directory: &Directory, response: &mut v1::HealthResponse) {
        const NAMED_MAX: usize = 5;
        let coordinator = &self.coordinator;
        let scan = || coordinator.view().with_state(|state| state.paths_with_shared_subjects(NAMED_MAX));
        response.shared_identity_paths = coordinator.reads().run_long_read(scan).await;
        let scan = || holdings::crash_loops(directory).take(NAMED_MAX).collect();
        response.crash_loops = coordinator.reads().run_long_read(scan).await;
        evaluate(response);
    }

    /// Returns the replication lag, in milliseconds, of the services that this cluster imports from each
    /// remote cluster. The values come from the monitor's last poll of the members.
    pub fn last_link_lags(&self) -> BTreeMap<String, u64> {
        self.observed().link_lags.clone()
    }

    fn evaluate_with(&self, digests: Vec<v1::MemberDigest>) -> (v1::HealthResponse, Evaluation) {
        let status = self.status();
        let health = |member: &v1::Member| {
            let health = if member.id == status.member_id {
                let status = Some(status::into_report(status.clone()));
                v1::MemberHealth { responds: Some(true), status, ..Default::default() }
            } else {
                self.observed().peers.get(&member.id).map(|peer| peer.health.clone()).unwrap_or_default()
            };
            v1::MemberHealth { id: member.id, ..health }
        };
        let links =
            self.links.local_links().unwrap_or_default().into_iter().map(|(link, state)| v1::LinkHealth {
                is_stale: self.links.import_counts(&link.name).stale_services > 0,
                problem: state.unwrap_or_default().problem,
                name: link.name,
            });
        let sources = sources::list(&self.coordinator).into_iter().map(|source| v1::SourceHealth {
            name: source.name,
            has_syncer: source.has_syncer,
            is_stale: source.record.is_stale,
            // A client has written this text.
            problem: source
                .record
                .failures
                .first()
                .map(|text| format!("{:.500}", escape(text)))
                .unwrap_or_default(),
        });
        let mut response = v1::HealthResponse {
            members: status.members.iter().map(health).collect(),
            status: Some(status),
            links: links.collect(),
            sources: sources.collect(),
            digests,
            time_ms: self.coordinator.view().cluster_time().0,
            ..Default::default()
        };
        let evaluation = evaluate(&mut response);
        (response, evaluation)
    }

    async fn poll_members(&self, metrics: &PeerMetrics) {
        let mut checkpoint = None;
        // Wait for a leader first. Otherwise the first poll would find none, and the cluster would be
        // reported as leaderless until the next poll.
        let _ = self.coordinator.reads().wait_ready().await;
        loop {
            let members = other_members(&self.coordinator);
            let reports = join_all(members.iter().map(|member| self.collect_report(*member)));
            let link_lags = async {
                match self.links.local_links() {
                    Ok(links) if !links.is_empty() => self.links.fetch_lags().await,
                    _ => BTreeMap::new(),
                }
            };
            let (round_trips, link_lags) = tokio::join!(reports, link_lags);
            members
                .iter()
                .zip(round_trips)
                .for_each(|(member, round_trip)| metrics.record(*member, round_trip));
            metrics.set_members(&self.coordinator.replica().members());
            self.finish_poll(link_lags, metrics);
            let index = Some(self.coordinator.replica().own_status().checkpoint_index);
            let is_new = std::mem::replace(&mut checkpoint, index) != index;
            // An idle member writes no checkpoints, which must not raise the alert for an old one.
            if is_new || self.coordinator.replica().is_checkpoint_current() {
                metrics.set_checkpoint_time(self.coordinator.view().cluster_time());
            }
            self.coordinator.replica().ticker().next(POLL_INTERVAL).await;
        }
    }

    /// Completes a poll of the other members, by storing `link_lags` and dropping the observations and
    /// metrics of removed members. `link_lags` holds the replication lag of the services imported from each
    /// remote cluster.
    fn finish_poll(&self, link_lags: BTreeMap<String, u64>, metrics: &PeerMetrics) {
        let members = other_members(&self.coordinator);
        let mut observed = self.observed();
        observed.link_lags = link_lags;
        observed.elections.sample(metrics.leader_changes.get(), ELECTIONS_WINDOW);
        let lost = observed.lost_audit_records.as_ref().map_or(0, IntCounter::get);
        observed.audit_losses.sample(lost, AUDIT_LOSSES_WINDOW);
        for (removed, _) in observed.peers.extract_if(.., |id, _| !members.contains(&MemberId(*id))) {
            metrics.remove(MemberId(removed));
        }
        observed.removed_running.retain(|_, contacted| contacted.elapsed() < 2 * POLL_INTERVAL);
    }

    async fn count_open_files(&self) {
        loop {
            self.refresh_file_gauges();
            self.coordinator.replica().ticker().next(FILES_INTERVAL).await;
        }
    }

    /// Asks `member` to probe its disk and network with test traffic, and waits until it finishes or the
    /// request times out. Returns `Some(member)` in both cases, and `None` if the member is unreachable.
    async fn probe_member(&self, member: MemberId) -> Option<MemberId> {
        let probed = async {
            self.collect_report(member).await?;
            // Ignore this response: the caller requests a new report after all probes have finished.
            let _ = self.request_report(member, true, PROBE_TIMEOUT).await;
            Some(member)
        };
        timeout(PROBE_TIMEOUT, probed).await.unwrap_or(Some(member))
    }

    /// Requests a member's report and stores the outcome. Returns the round-trip time if it responded.
    async fn collect_report(&self, member: MemberId) -> Option<Duration> {
        let sent = Instant::now();
        let response = self.request_report(member, false, self.report_timeout(member)).await;
        let round_trip = response.is_ok().then(|| sent.elapsed());
        let mut observed = self.observed();
        let peer = observed.peers.entry(member.0).or_default();
        let previous = std::mem::take(&mut peer.health);
        peer.is_reachable = Some(response.is_ok());
        peer.health = match response {
            Ok(health) => v1::MemberHealth { round_trip_us: round_trip.map(status::micros), ..health },
            Err(error) => v1::MemberHealth {
                responds: Some(false),
                timed_out: matches!(error, PeerError::Timeout(_)),
                last_problems: previous.status.map_or(previous.last_problems, |status| status.problems),
                ..Default::default()
            },
        };
        round_trip
    }

    /// Returns the time after which a member that does not respond counts as unreachable.
    fn report_timeout(&self, member: MemberId) -> Duration {
        self.timing().of_peer(member.0).quorum_round()
    }

    fn timing(&self) -> &TimingModel {
        self.coordinator.replica().timing()
    }

    fn observed(&self) -> MutexGuard<'_, Observed> {
        self.shared.observed.lock()
    }
}
