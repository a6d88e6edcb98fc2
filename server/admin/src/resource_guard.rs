//! Protects the cluster from running out of disk space or memory. If the leader is low on either, it tries to
//! transfer leadership. While it remains leader, it rejects writes that grow the tree. Reads, deletes and
//! session closes continue.
//!
//! Both limits matter. If the tree outgrew the available memory, every member would be OOM-killed, and again
//! after each restart. On a full disk a log append fails, which stops the member.
//!
//! A rejected write still takes a few dozen bytes of log, which are purged after a checkpoint. The leader
//! therefore rejects all writes if its free disk space falls to a quarter of the configured reserve.

use std::path::PathBuf;
use std::time::Duration;

use quorate_consensus::Capacity;
use quorate_consensus::leadership::Reason;
use quorate_runtime::memory::{self, Memory};
use quorate_runtime::threads::blocking_io;
use tokio::time::Instant;

use crate::ClusterAdmin;

/// How often free disk space and memory are checked on an idle member.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often free disk space and memory are checked while log entries are being applied. The interval is
/// short because writes can use up the remaining space within a second.
const BUSY_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Minimum time between this member's attempts to transfer leadership, so that leadership does not flap when
/// all members are low on space.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(60);
/// The leader rejects all writes when its free disk space falls below the `disk_reserve_mb` setting divided
/// by this number.
const CRITICAL_RESERVE_DIVISOR: u64 = 4;

impl ClusterAdmin {
    /// Monitors free disk space and memory until the member stops. If this member is the leader and has less
    /// than `reserve_bytes` of free disk space or is low on memory, it restricts writes and tries to transfer
    /// leadership.
    pub async fn run_resource_guard(self, directory: PathBuf, reserve_bytes: u64) {
        let mut before = Capacity::Sufficient;
        let mut handed_over: Option<Instant> = None;
        let [free_bytes, reserve] = &self.coordinator.metrics().gauges.disk;
        reserve.set(i64::try_from(reserve_bytes).unwrap_or(i64::MAX));
        let mut applied = self.coordinator.local().progress();
        loop {
            applied.mark_unchanged();
            let path = directory.clone();
            let (disk, memory) = blocking_io(move || (rustix::fs::statvfs(path), memory::available())).await;
            let free = match disk {
                Ok(disk) => disk.f_bavail.saturating_mul(disk.f_frsize),
                Err(error) => {
                    tracing::warn!(%error, directory = %directory.display(), "failed to read free disk space");
                    u64::MAX
                }
            };
            free_bytes.set(i64::try_from(free).unwrap_or(i64::MAX));
            let capacity = match capacity(free, reserve_bytes) {
                Capacity::Sufficient if memory.is_some_and(Memory::is_low) => Capacity::LowMemory,
                capacity => capacity,
            };
            if capacity != before {
                match capacity {
                    Capacity::Sufficient => tracing::info!("free disk space and memory are sufficient again"),
                    Capacity::LowMemory => tracing::error!(
                        "memory is nearly used up: writes that grow the tree are rejected while this member is the leader; \
                         delete data or add memory"
                    ),
                    Capacity::LowDisk | Capacity::DiskFull => tracing::error!(
                        free_mb = free >> 20,
                        reserve_mb = reserve_bytes >> 20,
                        directory = %directory.display(),
                        "free disk is below the reserve (disk_reserve_mb): {} rejected while this member \
                         is the leader; free up disk space",
                        if capacity == Capacity::LowDisk { "writes that grow the tree are" } else { "all writes are" }
                    ),
                }
            }
            self.coordinator.replica().set_capacity(capacity);
            // Check leadership on every pass: this member may have been elected since the last one, or an
            // earlier transfer may have failed.
            let leads =
                self.coordinator.replica().leadership().borrow().leader == Some(self.coordinator.member());
            if capacity != Capacity::Sufficient
                && leads
                && handed_over.is_none_or(|at| at.elapsed() >= TRANSFER_INTERVAL)
            {
                handed_over = Some(Instant::now());
                self.coordinator.replica().membership().hand_over(Reason::Shortage).await;
            }
            before = capacity;
            let ticker = self.coordinator.replica().ticker();
            tokio::select! {
                () = ticker.next(POLL_INTERVAL) => {}
                Ok(()) = applied.changed() => ticker.next(BUSY_POLL_INTERVAL).await,
            }
        }
    }
}

fn capacity(free: u64, reserve: u64) -> Capacity {
    if free < reserve / CRITICAL_RESERVE_DIVISOR {
        Capacity::DiskFull
    } else if free < reserve {
        Capacity::LowDisk
    } else {
        Capacity::Sufficient
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_stops_at_the_reserve_and_all_writes_at_a_quarter() {
        assert_eq!(capacity(400, 400), Capacity::Sufficient);
        assert_eq!(capacity(399, 400), Capacity::LowDisk);
        assert_eq!(capacity(100, 400), Capacity::LowDisk);
        assert_eq!(capacity(99, 400), Capacity::DiskFull);
        assert_eq!(capacity(0, 0), Capacity::Sufficient, "a reserve of 0 disables the guard");
    }
}
