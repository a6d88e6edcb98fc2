//! Keeps a reserve of disk space and memory. Below the reserve, the leader tries to transfer leadership, and
//! rejects writes that grow the tree for as long as it remains leader.
//!
//! A tree that outgrows the memory would get every member OOM-killed, again after each restart.
//!
//! On a full disk a log append fails, which stops the member. Writes that grow the tree are therefore
//! rejected earlier, with a typed error. Reads, deletes and session closes continue. A rejection takes a few
//! dozen bytes of log, which checkpoints purge. If free space still falls to a quarter of the reserve, all
//! writes are rejected.

use std::path::PathBuf;
use std::time::Duration;

use tokio::time::Instant;

use crate::ClusterAdmin;
use quorate_consensus::Room;
use quorate_runtime::memory::{self, Memory};

/// How often free disk space and memory are checked.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum time between this member's attempts to transfer leadership, so that leadership does not flap when
/// all members are low on space.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(60);
/// All writes are rejected when free space falls below the reserve divided by this number.
const CRITICAL_RESERVE_DIVISOR: u64 = 4;

impl ClusterAdmin {
    /// Monitors free disk space and memory, and enforces the reserves, until the member stops.
    pub async fn run_room_guard(self, directory: PathBuf, reserve_bytes: u64) {
        let mut before = Room::Enough;
        let mut handed_over: Option<Instant> = None;
        let [free_bytes, reserve] = &self.coordinator.metrics().gauges.disk;
        reserve.set(i64::try_from(reserve_bytes).unwrap_or(i64::MAX));
        loop {
            let free = match rustix::fs::statvfs(&directory) {
                Ok(disk) => disk.f_bavail.saturating_mul(disk.f_frsize),
                Err(error) => {
                    tracing::warn!(%error, directory = %directory.display(), "failed to read free disk space");
                    u64::MAX
                }
            };
            free_bytes.set(i64::try_from(free).unwrap_or(i64::MAX));
            let capacity = match capacity(free, reserve_bytes) {
                Room::Enough if memory::left().is_some_and(Memory::is_little) => Room::LittleMemory,
                capacity => capacity,
            };
            if capacity != before {
                match capacity {
                    Room::Enough => tracing::info!("free disk space and memory are sufficient again"),
                    Room::LittleMemory => tracing::error!(
                        "memory is nearly used up: writes that grow the tree are rejected while this member is the leader; \
                         delete data or add memory"
                    ),
                    Room::LittleDisk | Room::NoDisk => tracing::error!(
                        free_mb = free >> 20,
                        reserve_mb = reserve_bytes >> 20,
                        directory = %directory.display(),
                        "free disk is below the reserve: {} rejected while this member is the leader; free up disk space",
                        if capacity == Room::LittleDisk { "writes that grow the tree are" } else { "all writes are" }
                    ),
                }
            }
            self.coordinator.replica().set_room(capacity);
            // Check leadership on every pass: this member may have been elected since the last one, or an
            // earlier transfer may have failed.
            let leads =
                self.coordinator.replica().leadership().borrow().leader == Some(self.coordinator.member());
            if capacity != Room::Enough
                && leads
                && handed_over.is_none_or(|at| at.elapsed() >= TRANSFER_INTERVAL)
            {
                handed_over = Some(Instant::now());
                self.coordinator.replica().hand_over().await;
            }
            before = capacity;
            self.coordinator.replica().beat().next(POLL_INTERVAL).await;
        }
    }
}

fn capacity(free: u64, reserve: u64) -> Room {
    if free < reserve / CRITICAL_RESERVE_DIVISOR {
        Room::NoDisk
    } else if free < reserve {
        Room::LittleDisk
    } else {
        Room::Enough
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_stops_at_the_reserve_and_all_writes_at_a_quarter() {
        assert_eq!(capacity(400, 400), Room::Enough);
        assert_eq!(capacity(399, 400), Room::LittleDisk);
        assert_eq!(capacity(100, 400), Room::LittleDisk);
        assert_eq!(capacity(99, 400), Room::NoDisk);
        assert_eq!(capacity(0, 0), Room::Enough, "a reserve of 0 disables the guard");
    }
}
