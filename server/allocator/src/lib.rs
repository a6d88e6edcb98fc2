//! The member's allocator: mimalloc, set up to return freed memory to the system.
//!
//! Each checkpoint is written by a short-lived thread that allocates and frees up to 150 MB. By default,
//! mimalloc keeps the memory freed by an exited thread until another thread needs it, which never happens on
//! an idle member. [`configure`] turns this behaviour off in code, because it cannot be changed at build time
//! and users should not have to set an environment variable.
//!
//! mimalloc also keeps the memory freed by a running thread until that thread frees more, so the server calls
//! [`release_memory`] periodically. A page is returned only when it is empty, and [`should_move`] finds the blocks that
//! keep it in use.
//!
//! This crate contains the server's only `unsafe` code.

mod fragmentation;
mod remote_frees;
mod zeros;

pub use fragmentation::should_move;
pub use zeros::Allocator;

/// `mi_option_abandoned_page_purge` of mimalloc 2. `libmimalloc-sys` has no constant for it.
const ABANDONED_PAGE_PURGE: libmimalloc_sys::mi_option_t = 12;
/// `mi_option_purge_delay` of mimalloc 2.
const PURGE_DELAY: libmimalloc_sys::mi_option_t = 15;
/// How long freed memory is kept for reuse before it is returned to the OS, in milliseconds. mimalloc's
/// default of 10 ms is too short: most large buffers would get fresh pages, and page faults would dominate
/// the cost of filling them.
const PURGE_DELAY_MS: std::ffi::c_long = 500;

/// Configures mimalloc to return freed memory to the OS after 500 ms, or when the thread that owns the memory
/// exits.
///
/// Call this first in `main`, before any other thread is started.
pub fn configure() {
    // SAFETY: each call writes one integer in mimalloc's option table, and mimalloc checks that the option
    // number is in bounds. The table is not synchronised, but no other thread exists yet.
    unsafe {
        libmimalloc_sys::mi_option_set_enabled(ABANDONED_PAGE_PURGE, true);
        libmimalloc_sys::mi_option_set(PURGE_DELAY, PURGE_DELAY_MS);
    }
    // mimalloc takes a collection of the main thread's original heap for the end of the program, and gives that heap the
    // segments of all exited threads. The main thread would then keep one more segment in use after each checkpoint.
    // SAFETY: the heap belongs to this thread, and is never deleted.
    unsafe {
        let heap = libmimalloc_sys::mi_heap_new();
        if !heap.is_null() {
            libmimalloc_sys::mi_heap_set_default(heap);
        }
    }
}

/// Returns the memory freed by this thread, and by exited threads, to the OS. Takes about a millisecond on a
/// member with a million znodes, and longer if much memory has been freed.
pub fn release_memory() {
    // SAFETY: `mi_collect` may be called at any time from any thread.
    unsafe { libmimalloc_sys::mi_collect(true) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn option_numbers_have_the_documented_defaults() {
        // SAFETY: each call reads one option, and no other test in this binary writes options.
        let defaults = [ABANDONED_PAGE_PURGE, PURGE_DELAY]
            .map(|option| unsafe { libmimalloc_sys::mi_option_get(option) });
        assert_eq!(defaults, [0, 10], "the option numbers must match mi_option_e in mimalloc.h");
    }
}
