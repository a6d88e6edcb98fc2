//! Panic handling. A panic aborts the process, because it may leave state inconsistent. The one exception is
//! sled, which panics on some kinds of corruption. Those panics become errors, and the checkpoint is rebuilt.
//!
//! Catching sled's panics requires unwinding, so release builds unwind too. [`abort_on_panic`] then aborts on
//! every panic outside [`catch`]. That includes panics on sled's background threads, whose effects are
//! unknown.

use std::any::Any;
use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};

#[cfg(panic = "abort")]
compile_error!("a damaged checkpoint can only be rebuilt with `panic = \"unwind\"`");

thread_local! {
    /// Whether this thread is running inside [`catch`].
    static IS_CAUGHT: Cell<bool> = const { Cell::new(false) };
}

/// Installs a panic hook that prints the panic and aborts the process, except inside [`catch`]. Call this
/// from `main`.
pub fn abort_on_panic() {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if !IS_CAUGHT.get() {
            default_hook(panic);
            std::process::abort();
        }
    }));
}

/// Runs `work` and converts a panic into an error that contains the panic message.
pub(super) fn catch<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    let before = IS_CAUGHT.replace(true);
    let done = catch_unwind(AssertUnwindSafe(work));
    IS_CAUGHT.set(before);
    done.map_err(|panic| panic_text(panic.as_ref()).to_owned())
}

fn panic_text(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no reason given")
}
