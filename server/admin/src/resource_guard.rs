//! Keeps some disk space and memory free: below the reserve the leader hands over, and refuses growth if it still leads.
//!
//! A tree that outgrows the memory would have every member killed, and killed again at each start.
//!
//! On a full disk an append fails, and a failed append stops the member. So writes that make the tree larger
//! are refused earlier, with a typed error. Reads, deletes and ends of sessions continue. A refusal takes a
//! few dozen bytes of the log, which checkpoints purge. If the reserve shrinks all the same, nothing is
//! written at all.

use std::path::PathBuf;
use std::time::Duration;

use tokio::time::Instant;

use crate::ClusterAdmin;
use quorate_consensus::Room;
use quorate_runtime::memory::{self, Memory};

/// How often free space is looked at.
const LOOK: Duration = Duration::from_secs(1);
/// A leader without room that still leads, or leads again, tries to hand over after this time. So the
/// leadership does not move all the time if all members are low on space.
const AGAIN: Duration = Duration::from_secs(60);
/// Below this part of the reserve nothing is written any more.
const LAST_PART: u64 = 4;

impl ClusterAdmin {
    /// Guards the reserves for as long as the member lives.
    pub async fn run_room_guard(self, directory: PathBuf, reserve_bytes: u64) {
        let mut before = Room::Enough;
        let mut handed_over: Option<Instant> = None;
        let [free_bytes, reserve] = &self.coordinator.metrics().gauges.disk;
        reserve.set(i64::try_from(reserve_bytes).unwrap_or(i64::MAX));
        loop {
            let free = match rustix::fs::statvfs(&directory) {
                Ok(disk) => disk.f_bavail.saturating_mul(disk.f_frsize),
                Err(error) => {
                    tracing::warn!(%error, directory = %directory.display(), "free disk space cannot be read");
                    u64::MAX
                }
            };
            free_bytes.set(i64::try_from(free).unwrap_or(i64::MAX));
            let room = match room(free, reserve_bytes) {
                Room::Enough if memory::left().is_some_and(Memory::is_little) => Room::LittleMemory,
                room => room,
            };
            if room != before {
                match room {
                    Room::Enough => tracing::info!("there is enough disk and memory again"),
                    Room::LittleMemory => tracing::error!(
                        "memory is nearly used up: writes that make the tree larger are refused while this member leads; \
                         delete data, or give it more"
                    ),
                    Room::LittleDisk | Room::NoDisk => tracing::error!(
                        free_mb = free >> 20,
                        reserve_mb = reserve_bytes >> 20,
                        directory = %directory.display(),
                        "free disk is below the reserve: {} refused while this member leads; make room",
                        if room == Room::LittleDisk { "writes that make the tree larger are" } else { "all writes are" }
                    ),
                }
            }
            self.coordinator.replica().set_room(room);
            // Check whether this member leads: it may have been elected since, or could not hand over
            // before.
            let leads =
                self.coordinator.replica().leadership().borrow().leader == Some(self.coordinator.member());
            if room != Room::Enough && leads && handed_over.is_none_or(|at| at.elapsed() >= AGAIN) {
                handed_over = Some(Instant::now());
                self.coordinator.replica().hand_over().await;
            }
            before = room;
            self.coordinator.replica().beat().next(LOOK).await;
        }
    }
}

fn room(free: u64, reserve: u64) -> Room {
    if free < reserve / LAST_PART {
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
    fn growth_ends_at_the_reserve_and_everything_at_a_quarter_of_it() {
        assert_eq!(room(400, 400), Room::Enough);
        assert_eq!(room(399, 400), Room::LittleDisk);
        assert_eq!(room(100, 400), Room::LittleDisk);
        assert_eq!(room(99, 400), Room::NoDisk);
        assert_eq!(room(0, 0), Room::Enough, "no reserve, no guard");
    }
}
