//! Protects the cluster from running out of disk space or memory. If the leader is low on either, it tries to
//! transfer leadership. While it remains leader, it rejects writes that grow the tree. Reads, deletes and
//! session closes continue.
//!
//! Both limits matter. If the tree outgrew the available memory, every member would be OOM-killed, and again
//! after each restart. On a full disk a log append fails, which stops the member.
//!
//! A rejected write still takes a few dozen bytes of log, which are purged after a checkpoint. The leader
//! therefore rejects all writes if its free disk space falls to a quarter of the configured reserve.
//!
//! The reserve that limits growth includes the space for a compaction, so it grows with the tree.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_consensus::Capacity;
use quorate_consensus::leadership::Reason;
use quorate_coordination::Coordinator;
use quorate_runtime::memory::{self, Memory};
use quorate_runtime::threads::blocking_io;
use tokio::sync::Notify;
use tokio::time::sleep;

/// How often free disk space and memory are checked on an idle member.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often free disk space and memory are checked while the log grows quickly. The interval is
/// short because writes can use up the remaining space within a second.
const BUSY_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Minimum time between this member's attempts to transfer leadership. It is short, because the leader rejects
/// writes meanwhile, and a transfer goes only to a member with more resources.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(5);
/// The leader rejects all writes when its free disk space falls below the `disk_reserve_mb` setting divided
/// by this number.
const CRITICAL_RESERVE_DIVISOR: u64 = 4;

/// Monitors free disk space and memory until the member stops. If this member is the leader and has less
/// free disk space than its reserve, which is based on `reserve_bytes`, or is low on memory, it restricts writes
/// and tries to transfer leadership.
pub async fn run(coordinator: Coordinator, directory: PathBuf, reserve_bytes: u64) {
    let shortage = Notify::new();
    // A transfer waits until the successor has caught up, and the measurements must go on meanwhile.
    let transfer = async {
        loop {
            shortage.notified().await;
            coordinator.replica().membership().hand_over(Reason::Shortage).await;
            sleep(TRANSFER_INTERVAL).await;
        }
    };
    tokio::join!(biased; transfer, measure_resources(&coordinator, &directory, reserve_bytes, &shortage));
}

/// Keeps the member's [`Capacity`] current, and notifies `shortage` while it leads with too little.
async fn measure_resources(
    coordinator: &Coordinator,
    directory: &Path,
    reserve_bytes: u64,
    shortage: &Notify,
) {
    let mut before = Capacity::Sufficient;
    let [free_gauge, reserve_gauge] = &coordinator.metrics().gauges.disk;
    let (mut peak, mut was_measured) = (Peak::default(), true);
    let mut growth = coordinator.replica().log_growth();
    let mut applied = coordinator.local().progress();
    loop {
        applied.mark_unchanged();
        growth.mark_unchanged();
        let live = coordinator.local().summary().record_bytes;
        let budget = coordinator.replica().disk_budget();
        let (reserve, disk, memory, used) = blocking_io(move || {
            (budget.reserve(live), budget.measure(), memory::available(), memory::used())
        })
        .await;
        if std::mem::replace(&mut was_measured, disk.is_ok())
            && let Err(error) = &disk
        {
            tracing::error!(%error, directory = %directory.display(), "failed to read free disk space, so the disk counts as full");
        }
        let holes = used.map_or(0, |used| peak.holes(live, used));
        let free = disk.unwrap_or(0);
        free_gauge.set(i64::try_from(free).unwrap_or(i64::MAX));
        reserve_gauge.set(i64::try_from(reserve).unwrap_or(i64::MAX));
        if let Some((memory, used)) = memory.zip(used) {
            let [headroom_gauge, usable_gauge] = &coordinator.metrics().gauges.memory;
            let headroom = with_holes(memory, holes).headroom();
            headroom_gauge.set(i64::try_from(headroom).unwrap_or(i64::MAX));
            usable_gauge.set(i64::try_from(headroom.max(used + memory.headroom())).unwrap_or(i64::MAX));
        }
        // Memory cannot be measured while no file descriptor is free.
        let is_low_on_memory = memory.map_or(before == Capacity::LowMemory, |memory| is_low(memory, holes));
        let capacity = match capacity(free, reserve, reserve_bytes) {
            Capacity::Sufficient if is_low_on_memory => Capacity::LowMemory,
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
                    reserve_mb = reserve >> 20,
                    directory = %directory.display(),
                    "free disk is below the reserve (disk_reserve_mb): {} rejected while this member \
                     is the leader; free up disk space",
                    if capacity == Capacity::LowDisk { "writes that grow the tree are" } else { "all writes are" }
                ),
            }
        }
        coordinator.replica().set_capacity(capacity);
        // Check leadership on every pass: this member may have been elected since the last one, or an
        // earlier transfer may have failed.
        let leads = coordinator.replica().leadership().borrow().leader == Some(coordinator.member());
        if capacity != Capacity::Sufficient && leads {
            shortage.notify_waiters();
        }
        before = capacity;
        let ticker = coordinator.replica().ticker();
        let busy = async {
            // A check costs more than a small write. But during a shortage, one small deletion can end it.
            let changed = if capacity == Capacity::Sufficient {
                growth.changed().await
            } else {
                applied.changed().await
            };
            ticker.next(BUSY_POLL_INTERVAL).await;
            changed.ok()
        };
        tokio::select! {
            () = ticker.next(POLL_INTERVAL) => {}
            Some(()) = busy => {}
        }
    }
}

/// The size of the state and of the process when the state was largest, in bytes.
#[derive(Default)]
struct Peak {
    live: u64,
    used: u64,
}

impl Peak {
    /// Records a measurement, and returns the deleted bytes that the operating system does not count as free already.
    fn holes(&mut self, live: u64, used: u64) -> u64 {
        if live >= self.live {
            *self = Peak { live, used };
        }
        (self.live - live).saturating_sub(self.used.saturating_sub(used))
    }
}

/// Returns whether memory is low, given that the process still holds `deleted` bytes.
fn is_low(memory: Memory, deleted: u64) -> bool {
    with_holes(memory, deleted).is_low()
}

/// Scattered deletions leave holes that the allocator reuses, but cannot return to the operating system. They
/// count as free, but only for half of the reserve, because new values may not fit into them.
fn with_holes(memory: Memory, deleted: u64) -> Memory {
    Memory { free: memory.free + deleted.min(memory.free), ..memory }
}

fn capacity(free: u64, reserve: u64, configured: u64) -> Capacity {
    if free < configured / CRITICAL_RESERVE_DIVISOR {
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
    fn memory_that_the_system_has_got_back_is_no_hole() {
        let mut peak = Peak::default();
        let holes =
            [(300, 350), (100, 350), (100, 200), (100, 120)].map(|(live, used)| peak.holes(live, used));
        assert_eq!(holes, [0, 200, 50, 0]);
    }

    #[test]
    fn deleted_data_counts_as_free_memory_for_half_of_the_reserve() {
        let with_free = |mib: u64| Memory { free: mib << 20, total: 600 << 20 };
        assert!(is_low(with_free(190), 0) && !is_low(with_free(190), 10 << 20));
        assert!(is_low(with_free(99), 300 << 20) && !is_low(with_free(100), 300 << 20));
    }

    #[test]
    fn growth_stops_at_the_reserve_and_all_writes_at_a_quarter() {
        assert_eq!(capacity(400, 400, 400), Capacity::Sufficient);
        assert_eq!(capacity(399, 400, 400), Capacity::LowDisk);
        assert_eq!(capacity(100, 400, 400), Capacity::LowDisk);
        assert_eq!(capacity(99, 400, 400), Capacity::DiskFull);
        assert_eq!(capacity(0, 0, 0), Capacity::Sufficient, "a reserve of 0 disables the guard");
    }
}
