//! The member's allocator: mimalloc, set up to return freed memory to the system.
//!
//! A thread of its own writes each checkpoint, and takes and frees up to 150 MB. By default mimalloc keeps
//! what an ended thread has freed until another thread needs it, which never happens on an idle member. The
//! option that changes this has no build-time default, and a member's memory must not depend on an
//! environment variable, so it is set here. mimalloc also keeps what a living thread has freed until that
//! thread frees more, so the member asks for it regularly.
//!
//! This crate has the only `unsafe` code of a member.

mod zeros;

pub use zeros::Allocator;

/// `mi_option_abandoned_page_purge` of mimalloc 2; the crate names only the older options.
const ABANDONED_PAGE_PURGE: libmimalloc_sys::mi_option_t = 12;
/// `mi_option_purge_delay` of mimalloc 2.
const PURGE_DELAY: libmimalloc_sys::mi_option_t = 15;
/// How long freed memory waits to be used again before it goes back to the system. With mimalloc's 10 ms, most
/// buffers for large values are new pages, and their faults cost more than the copies.
const KEPT_MS: std::ffi::c_long = 500;

/// Sets when freed memory goes back to the system: after half a second, or when its thread ends.
///
/// To be called first in `main`, before there is a second thread.
pub fn configure() {
    // SAFETY: each writes one number of mimalloc's table of options, whose bounds it checks itself. It is
    // not synchronised, so the caller is alone.
    unsafe {
        libmimalloc_sys::mi_option_set_enabled(ABANDONED_PAGE_PURGE, true);
        libmimalloc_sys::mi_option_set(PURGE_DELAY, KEPT_MS);
    }
}

/// What this thread has freed, and ended threads have left, goes back to the system now. It takes about a
/// millisecond with a million nodes, and more when there is much to give.
pub fn give_back() {
    // SAFETY: it may be called at any time, by any thread.
    unsafe { libmimalloc_sys::mi_collect(true) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_options_numbers_name_options_with_the_documented_defaults() {
        // SAFETY: they read one number each, which no other test of this program writes.
        let defaults = [ABANDONED_PAGE_PURGE, PURGE_DELAY]
            .map(|option| unsafe { libmimalloc_sys::mi_option_get(option) });
        assert_eq!(defaults, [0, 10], "see mi_option_e in mimalloc.h");
    }
}
