//! Updates the gauges just before each scrape.

use prometheus::IntGaugeVec;
use quorate_core::cluster::version as cluster_version;
use quorate_discovery::links::record::State;
use quorate_runtime::open_files;
use rustix::process::{Resource, getrlimit};

use super::Monitor;

impl Monitor {
    /// Brings every gauge up to date.
    pub fn refresh_gauges(&self) {
        let gauges = &self.coordinator.metrics().gauges;
        let sizes = self.coordinator.local().sizes();
        let status = self.coordinator.replica().own_status();
        gauges.sessions.set(sizes.state.sessions as i64);
        gauges.sessions_attached.set(sizes.attached as i64);
        gauges.watches.set(sizes.watches.watches as i64);
        gauges.znodes.set(sizes.state.znodes as i64);
        gauges.data_bytes.set(sizes.state.data_bytes as i64);
        gauges.writes_in_flight.set(sizes.in_flight as i64);
        gauges.outbox_messages.set(sizes.outbox_messages as i64);
        gauges.proposal_queue.set(self.coordinator.replica().proposal_queue_depth() as i64);
        gauges.is_leader.set(self.coordinator.replica().is_leader().into());
        gauges.term.set(status.term as i64);
        gauges.applied_index.set(status.applied_index as i64);
        gauges
            .apply_lag
            .set(self.coordinator.replica().committed_index().saturating_sub(status.applied_index) as i64);
        gauges.zxid.set(status.zxid as i64);
        gauges.rules_version.set(self.coordinator.view().cluster_version().0.into());
        gauges.rules_version_known.set(cluster_version::NEWEST_VERSION.0.into());
        let ahead = self.coordinator.replica().clocks_ahead().get(&status.member).copied().unwrap_or(0);
        gauges.clock_ahead.set(ahead as f64 / 1000.0);
        gauges.quotas.iter().for_each(IntGaugeVec::reset);
        for quota in self.coordinator.local().quotas() {
            for (gauge, amount) in gauges.quotas.iter().zip([quota.used, quota.limit]) {
                if let Some(amount) = amount {
                    gauge.with_label_values(&[&*quota.path, quota.kind]).set(amount as i64);
                }
            }
        }
        gauges.backups.reset();
        for (name, progress) in self.backups.list() {
            gauges.backups.with_label_values(&[&name]).set(progress.time_ms / 1000);
        }
        self.refresh_link_gauges();
        gauges.log_bytes.set(status.log_bytes as i64);
        if let Some(bytes) = resident_bytes() {
            gauges.resident_bytes.set(bytes as f64);
        }
        self.refresh_file_gauges();
        self.shared.metrics.set(&self.last_health().1);
    }

    /// Updates the gauges for open file descriptors and their limit.
    pub fn refresh_file_gauges(&self) {
        let [open, open_max] = &self.coordinator.metrics().gauges.open_files;
        if let Some(count) = open_files::count() {
            open.set(count as i64);
        }
        open_max.set(getrlimit(Resource::Nofile).current.map_or(i64::MAX, |limit| limit as i64));
    }

    fn refresh_link_gauges(&self) {
        let ([connected, stale], lags) =
            (&self.coordinator.metrics().gauges.links, &self.coordinator.metrics().gauges.link_lags);
        connected.reset();
        stale.reset();
        lags.reset();
        for (link, lag_ms) in &self.last_link_lags() {
            lags.with_label_values(&[link]).set(*lag_ms as f64 / 1000.0);
        }
        for (link, link_status) in self.links.local_links().unwrap_or_default() {
            let is_connected = link_status.is_some_and(|link_status| link_status.state == State::Connected);
            connected.with_label_values(&[&link.name]).set(is_connected.into());
            let stale_services = self.links.import_counts(&link.name).stale_services;
            stale.with_label_values(&[&link.name]).set(stale_services as i64);
        }
    }
}

/// Returns this process's resident memory in bytes, or `None` if `/proc` does not provide it.
fn resident_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find(|line| line.starts_with("VmRSS:"))?;
    let kib: u64 = line.split_whitespace().nth(1)?.parse().ok()?;
    Some(kib * 1024)
}
