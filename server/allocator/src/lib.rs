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

/// From now on the memory that a thread has freed goes back to the system when the thread ends.
///
/// To be called first in `main`, before there is a second thread.
pub fn give_back_when_threads_end() {
    // SAFETY: it writes one number of mimalloc's table of options, whose bounds it checks itself. It is
    // not synchronised, so the caller is alone.
    unsafe { libmimalloc_sys::mi_option_set_enabled(ABANDONED_PAGE_PURGE, true) }
}

/// What this thread has freed, and ended threads have left, goes back to the system now. It takes about a
/// millisecond with a million nodes, and more when there is much to give.
pub fn give_back() {
    // SAFETY: it may be called at any time, by any thread.
    unsafe { libmimalloc_sys::mi_collect(true) }
}
