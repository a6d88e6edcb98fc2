//! The member's metrics for Prometheus.
//!
//! Latencies are histograms in seconds. Sizes are gauges that are set just before each scrape. The HTTP
//! frontend serves the metrics.

use prometheus::core::Collector;
use prometheus::{
    Encoder, Gauge, GaugeVec, Histogram, HistogramOpts, IntCounter, IntCounterVec, IntGauge, IntGaugeVec,
    Opts, Registry, TextEncoder,
};

/// The upper bounds of the buckets of a latency histogram, in seconds.
const LATENCY_BUCKETS: &[f64] = &[
    0.00001, 0.00003, 0.0001, 0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.25, 0.5, 1.0,
    2.5, 10.0,
];

/// All metrics of one member. Clones are cheap and share the same metrics.
#[derive(Clone, Debug)]
pub struct Metrics {
    registry: Registry,
    /// Time from the arrival of a unary write until this member applies it.
    pub proposal: Histogram,
    /// Time for which a blocking Consul query yields to other requests.
    pub consul_pacing: Histogram,
    /// Time to write and sync one batch of log entries.
    pub fsync: Histogram,
    /// Time to apply one log entry.
    pub apply: Histogram,
    /// Duration of a unary read, including its read barrier.
    pub read: Histogram,
    /// Time to encode a batch of replies and events into a frame for a client.
    pub delivery: Histogram,
    /// Number of commands per log entry.
    pub commands_per_entry: Histogram,
    /// Commands proposed by this member as leader.
    pub commands_proposed: IntCounter,
    /// How often this member has found damaged files.
    pub repairs: IntCounter,
    /// How many snapshots this member has received from a leader and installed.
    pub snapshots_installed: IntCounter,
    /// Requests by frontend, method and outcome.
    pub requests: IntCounterVec,
    /// Sessions that this member expired while it was the leader, because their heartbeats stopped.
    pub sessions_expired: IntCounter,
    /// New sessions and leases that this member rejected because of a limit.
    pub sessions_rejected: IntCounter,
    /// Passwords and tokens that were not accepted.
    pub logins_failed: IntCounter,
    /// Clients disconnected for reading too slowly.
    pub slow_clients_disconnected: IntCounter,
    /// Gauges, which the caller updates before [`Metrics::show`].
    pub gauges: Gauges,
}

/// Gauges that describe the member's current state.
#[derive(Clone, Debug)]
pub struct Gauges {
    /// Sessions in the cluster.
    pub sessions: IntGauge,
    /// Sessions attached to this member.
    pub sessions_attached: IntGauge,
    /// Watches on this member.
    pub watches: IntGauge,
    /// Znodes in the tree.
    pub znodes: IntGauge,
    /// Bytes of znode data.
    pub data_bytes: IntGauge,
    /// Writes that client sessions have sent to this member and that it has not applied yet.
    pub writes_in_flight: IntGauge,
    /// Commands waiting to be proposed.
    pub proposal_queue: IntGauge,
    /// Messages queued for clients.
    pub outbox_messages: IntGauge,
    /// 1 if this member can reach a leader that has a quorum and whose disk is not full.
    pub has_leader: IntGauge,
    /// 1 if this member is the leader.
    pub is_leader: IntGauge,
    /// The Raft term.
    pub term: IntGauge,
    /// The last applied log index.
    pub applied_index: IntGauge,
    /// Committed entries not applied yet.
    pub apply_lag: IntGauge,
    /// The zxid of the last applied transaction.
    pub zxid: IntGauge,
    /// The current cluster version, which determines how the state machines of all members apply commands.
    pub rules_version: IntGauge,
    /// The highest cluster version that this member supports.
    pub rules_version_known: IntGauge,
    /// Seconds by which this member's wall clock is ahead of the cluster time, the shared clock that the
    /// leader maintains.
    pub clock_ahead: Gauge,
    /// Bytes of the log on disk.
    pub log_bytes: IntGauge,
    /// Two gauges, labelled by path and quota kind: the current usage and the limit.
    pub quotas: [IntGaugeVec; 2],
    /// Per backup: the Unix time up to which the backup contains all changes.
    pub backups: IntGaugeVec,
    /// Two gauges for each remote cluster from which service instances are imported: whether it is reachable
    /// (1 or 0), and the number of services whose imported instances are stale.
    pub links: [IntGaugeVec; 2],
    /// For each remote cluster from which the leader imports service instances: the age of the imported data,
    /// in seconds.
    pub link_lags: GaugeVec,
    /// Instances, labelled by their service's name and their health.
    pub service_instances: IntGaugeVec,
    /// Services without a passing instance that `service_instances` does not name.
    pub unnamed_services_down: IntGauge,
    /// Resident memory of the process.
    pub resident_bytes: Gauge,
    /// Two gauges: the number of open file descriptors, and the maximum allowed.
    pub open_files: [IntGauge; 2],
    /// Two gauges: the free bytes on the data directory's disk, and the reserve in bytes that must stay free.
    pub disk: [IntGauge; 2],
    /// Two gauges: the bytes of memory that are left for more data, and those plus the bytes in use.
    pub memory: [IntGauge; 2],
}

impl Metrics {
    /// Creates the metrics in a new registry, so that members in the same process do not share them.
    pub fn new() -> Metrics {
        let registry = Registry::new();
        let counter = |name: &str, help: &str| register(&registry, IntCounter::new(name, help));
        let histogram = |name: &str, help: &str, buckets: &[f64]| {
            register(
                &registry,
                Histogram::with_opts(HistogramOpts::new(name, help).buckets(buckets.to_vec())),
            )
        };
        let latency = |name: &str, help: &str| histogram(name, help, LATENCY_BUCKETS);
        Metrics {
            proposal: latency(
                "quorate_proposal_seconds",
                "Time from the arrival of a unary write until it is applied.",
            ),
            consul_pacing: latency(
                "quorate_consul_pacing_seconds",
                "Time for which a blocking Consul query yields to other requests.",
            ),
            fsync: latency("quorate_log_sync_seconds", "Time to write and sync one batch of log entries."),
            apply: latency("quorate_apply_seconds", "Time to apply one log entry."),
            read: latency("quorate_read_seconds", "Duration of a unary read, including its read barrier."),
            delivery: latency(
                "quorate_delivery_seconds",
                "Time to encode a batch of replies and watch events into a frame for a client.",
            ),
            commands_per_entry: histogram(
                "quorate_commands_per_entry",
                "Number of commands per log entry.",
                &[1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1024.0, 4096.0],
            ),
            repairs: counter("quorate_repairs_total", "Repairs of this member's damaged files."),
            snapshots_installed: counter(
                "quorate_snapshots_installed_total",
                "Snapshots installed from a leader.",
            ),
            commands_proposed: counter(
                "quorate_commands_proposed_total",
                "Commands proposed by this member as leader.",
            ),
            requests: register(
                &registry,
                IntCounterVec::new(
                    Opts::new(
                        "quorate_requests_total",
                        "Completed requests. The outcome is a gRPC status code for all protocols.",
                    ),
                    &["door", "method", "outcome"],
                ),
            ),
            sessions_expired: counter(
                "quorate_sessions_expired_total",
                "Sessions that this member, as leader, expired for lack of heartbeats.",
            ),
            logins_failed: counter(
                "quorate_logins_failed_total",
                "Passwords and tokens that were not accepted.",
            ),
            sessions_rejected: counter(
                "quorate_sessions_rejected_total",
                "New sessions and leases that this member rejected because of a limit.",
            ),
            slow_clients_disconnected: counter(
                "quorate_clients_cut_off_total",
                "Clients disconnected for reading too slowly.",
            ),
            gauges: Gauges::new(&registry),
            registry,
        }
    }

    /// Registers a metric defined by another component and returns it. Call this once per metric.
    ///
    /// # Panics
    /// Panics if the name is invalid or already registered.
    pub fn add<C: Collector + Clone + 'static>(&self, metric: prometheus::Result<C>) -> C {
        register(&self.registry, metric)
    }

    /// Renders all metrics in the Prometheus text format.
    pub fn show(&self) -> String {
        let mut text = Vec::new();
        if let Err(error) = TextEncoder::new().encode(&self.registry.gather(), &mut text) {
            tracing::error!(%error, "failed to encode metrics");
        }
        String::from_utf8_lossy(&text).into_owned()
    }
}

impl Default for Metrics {
    fn default() -> Metrics {
        Metrics::new()
    }
}

impl Gauges {
    fn new(registry: &Registry) -> Gauges {
        let gauge = |name: &str, help: &str| register(registry, IntGauge::new(name, help));
        let float_gauge = |name: &str, help: &str| register(registry, Gauge::new(name, help));
        let gauge_vec = |name: &str, help: &str, labels: &[&str]| {
            register(registry, IntGaugeVec::new(Opts::new(name, help), labels))
        };
        let build =
            gauge_vec("quorate_build_info", "Always 1. The label gives the server version.", &["version"]);
        build.with_label_values(&[env!("CARGO_PKG_VERSION")]).set(1);
        Gauges {
            sessions: gauge("quorate_sessions", "Sessions in the cluster."),
            sessions_attached: gauge("quorate_sessions_attached", "Sessions attached to this member."),
            watches: gauge("quorate_watches", "Watches on this member."),
            znodes: gauge("quorate_znodes", "Znodes in the tree."),
            data_bytes: gauge("quorate_data_bytes", "Bytes of znode data."),
            writes_in_flight: gauge(
                "quorate_writes_in_flight",
                "Session writes that this member has not applied yet.",
            ),
            proposal_queue: gauge("quorate_proposal_queue", "Batches of commands waiting to be proposed."),
            outbox_messages: gauge("quorate_outbox_messages", "Messages queued for clients of this member."),
            has_leader: gauge(
                "quorate_has_leader",
                "1 if this member can reach a leader that has a quorum and whose disk is not full, else 0.",
            ),
            is_leader: gauge("quorate_is_leader", "1 if this member is the leader, else 0."),
            term: gauge("quorate_raft_term", "The Raft term."),
            applied_index: gauge("quorate_applied_index", "The last applied log index."),
            apply_lag: gauge("quorate_apply_lag", "Committed log entries not applied yet."),
            zxid: gauge("quorate_zxid", "The zxid of the last applied transaction."),
            rules_version: gauge("quorate_rules_version", "The current cluster version."),
            rules_version_known: gauge(
                "quorate_rules_version_known",
                "The highest cluster version that this member supports.",
            ),
            clock_ahead: float_gauge(
                "quorate_clock_ahead_seconds",
                "How far this member's wall clock is ahead of the cluster's time.",
            ),
            quotas: [
                ("quorate_quota_used", "Current usage of a quota."),
                ("quorate_quota_limit", "The limit of a quota."),
            ]
            .map(|(name, help)| gauge_vec(name, help, &["path", "kind"])),
            backups: gauge_vec(
                "quorate_backup_timestamp_seconds",
                "Unix time up to which all writes have been backed up.",
                &["name"],
            ),
            links: [
                ("quorate_link_connected", "1 if the leader can reach the linked cluster."),
                (
                    "quorate_link_stale_services",
                    "Services with instances imported from an unreachable linked cluster.",
                ),
            ]
            .map(|(name, help)| gauge_vec(name, help, &["link"])),
            link_lags: register(
                registry,
                GaugeVec::new(
                    Opts::new("quorate_link_lag_seconds", "Age of the data imported from a linked cluster."),
                    &["link"],
                ),
            ),
            // Prometheus in Kubernetes sets the labels `service` and `namespace` itself.
            service_instances: gauge_vec(
                "quorate_service_instances",
                "Instances of a service that anonymous clients may read.",
                &["name", "health"],
            ),
            unnamed_services_down: gauge(
                "quorate_unnamed_services_down",
                "Services without a passing instance that quorate_service_instances does not name.",
            ),
            log_bytes: gauge("quorate_log_bytes", "Bytes of the log on disk."),
            resident_bytes: float_gauge("process_resident_memory_bytes", "Resident memory of the process."),
            open_files: [
                gauge("process_open_fds", "Open file descriptors, including one per client connection."),
                gauge("process_max_fds", "Maximum number of open file descriptors."),
            ],
            memory: [
                gauge(
                    "quorate_memory_headroom_bytes",
                    "Memory that is left before writes that add data are rejected.",
                ),
                gauge("quorate_memory_usable_bytes", "Memory in use plus the headroom; 0 if unknown."),
            ],
            disk: [
                gauge("quorate_disk_free_bytes", "Free bytes on the disk of the data directory."),
                gauge(
                    "quorate_disk_reserve_bytes",
                    "Below this much free space, writes that add data are rejected.",
                ),
            ],
        }
    }
}

/// Registers a metric. Names are constants that are registered once, so a failure is a programming error.
fn register<C: Collector + Clone + 'static>(registry: &Registry, metric: prometheus::Result<C>) -> C {
    let metric = metric.expect("metric names are valid constants");
    registry.register(Box::new(metric.clone())).expect("metric names are unique");
    metric
}
