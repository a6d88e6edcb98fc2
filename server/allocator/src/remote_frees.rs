//! Bounds the memory of large buffers that one thread allocates and another frees.
//!
//! mimalloc returns such a buffer to its thread, which collects it only on every hundredth allocation of more
//! than 1 KiB, whatever their sizes. A thread that reads a snapshot in chunks of 1 MiB would retain 100 MiB.
//! `mi_collect` is no remedy, because it visits the thread's whole heap. Instead, a large allocation counts as
//! several.

use std::hint::black_box;

/// The number of allocations between two collections in mimalloc 2, which has no option for it.
const COLLECTION_PERIOD: usize = 100;
/// A size that is large enough for an allocation to count.
const COUNTED_BYTES: usize = 2 << 10;
/// An allocation counts once more for each this many bytes. A thread then retains about 6 MiB.
const STEP_BYTES: usize = 64 << 10;

/// Brings this thread's next collection forward, in proportion to an allocation of `bytes`.
#[inline]
pub(crate) fn count_allocation(bytes: usize) {
    if bytes >= STEP_BYTES {
        advance((bytes / STEP_BYTES).min(COLLECTION_PERIOD));
    }
}

#[cold]
fn advance(steps: usize) {
    for _ in 0..steps {
        // SAFETY: the block is freed once and never used. `mi_free` accepts the null of a failed allocation.
        unsafe { libmimalloc_sys::mi_free(black_box(libmimalloc_sys::mi_malloc(COUNTED_BYTES))) }
    }
}
