//! Detects disk stalls: syncs a small file every 10 ms, and records the duration of the slowest sync.
//!
//! Every write to the cluster waits for a sync, so a stalled disk delays clients however well the server
//! isolates them. This probe shows whether a slow write was due to such a stall. It does not show whether the
//! server or something else on the machine caused the stall.

use std::io;
use std::os::unix::fs::FileExt;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::bystander::INTERVAL;
use crate::failure::Outcome;

/// A running probe. Dropping it stops the thread after its current sync.
pub(super) struct DiskProbe {
    stop: Sender<()>,
    thread: JoinHandle<io::Result<Duration>>,
}

impl DiskProbe {
    /// Starts syncing a file on the file system that holds the members' data.
    pub(super) fn start() -> Outcome<DiskProbe> {
        let file = tempfile::NamedTempFile::new()?;
        let (stop, stopped) = channel();
        let thread = std::thread::spawn(move || -> io::Result<Duration> {
            let mut longest = Duration::ZERO;
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let started = Instant::now();
                file.as_file().write_all_at(b"small", 0)?;
                file.as_file().sync_data()?;
                longest = longest.max(started.elapsed());
            }
            Ok(longest)
        });
        Ok(DiskProbe { stop, thread })
    }

    /// Stops the probe once its current sync completes, and returns the duration of the slowest sync.
    pub(super) async fn finish(self) -> Outcome<Duration> {
        let DiskProbe { stop, thread } = self;
        drop(stop);
        let joined = tokio::task::spawn_blocking(move || thread.join()).await?;
        Ok(joined.map_err(|_| "the disk probe panicked")?.map_err(|error| format!("disk probe: {error}"))?)
    }
}
