//! Keeps a member's memory close to the size of its live data.
//!
//! Several threads allocate the tree's names and values: one loads a checkpoint or a snapshot, and two apply entries.
//! The allocator keeps their free memory apart, so overwrites alone could double a member's size. The state thread
//! therefore takes these allocations over, and packs them again after scattered deletions.

use std::sync::Arc;
use std::time::Duration;

use quorate_runtime::threads::{Threads, blocking_io};
use quorate_state::local_state::LocalState;

/// The pause between two rounds.
const INTERVAL: Duration = Duration::from_secs(5);
/// A round visits at most this many nodes, so that an idle member's CPU time does not grow with its tree.
const ROUND_NODES: u32 = 1 << 17;
/// A round moves at most this many bytes, because they take memory twice until it ends.
const ROUND_BYTES: usize = 32 << 20;

/// Periodically drops cached read results, defragments a part of the tree, and returns freed memory to the operating
/// system.
pub(crate) async fn run_release(local: Arc<LocalState>, threads: Threads) {
    let mut position = 0;
    loop {
        tokio::time::sleep(INTERVAL).await;
        local.on_state_thread(LocalState::clear_shared_reads).await;
        position = defragment(&local, position).await;
        threads.on_each(quorate_allocator::release_memory).await;
        quorate_allocator::release_memory();
    }
}

/// Runs one round from the position `first` on, and returns where the next one begins. Entries are applied and reads
/// are served between the steps.
async fn defragment(local: &Arc<LocalState>, first: u32) -> u32 {
    // The copies must not use up the reserve of a member that is short of memory.
    let available = blocking_io(quorate_runtime::memory::available).await;
    let bytes_max = available.map_or(ROUND_BYTES, |memory| ROUND_BYTES.min(memory.free as usize / 16));
    let mut position = first;
    let mut moved_bytes = 0;
    while position - first < ROUND_NODES && moved_bytes < bytes_max {
        let step = local.on_state_thread(move |local| {
            local.with_state_mut(|state| state.defragment(position, quorate_allocator::should_move))
        });
        let step = step.await;
        let Some(next) = step.next else { return 0 };
        position = next;
        moved_bytes += step.moved_bytes;
    }
    position
}
