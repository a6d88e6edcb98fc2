//! Injects clock and fsync faults into a member through a control page: a small file that the harness writes.
//! A shim library (shim/faults.c), preloaded into the member's process, reads the page on every intercepted
//! call.
//!
//! There are two clock faults. Drift changes the rate of both the wall clock and the monotonic clock. A jump
//! shifts only the wall clock, because the kernel's monotonic clock never jumps.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use super::ClusterError;

/// The shim library that build.rs compiled. Empty if no C compiler was available.
const LIBRARY: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/faults.so"));
/// The number of eight-byte fields in the control page, the file from which the preloaded shim library reads
/// the faults to inject.
const FIELDS: usize = 8;

/// Controls the clock and fsync faults of one member.
#[derive(Debug)]
pub struct Faults {
    page: PathBuf,
    file: File,
    sequence: i64,
    settings: Settings,
}

/// The clock and fsync faults to inject into a member. The harness writes these fields to a file, from which
/// a library preloaded into the member reads them. shim/faults.c documents the fields.
#[derive(Clone, Copy, Debug, Default)]
struct Settings {
    wall_ahead_ns: i64,
    drift_ppm: i64,
    anchor_ns: i64,
    drifted_ns: i64,
    sync_delay_us: i64,
    sync_errno: i64,
    sync_hangs: i64,
}

impl Faults {
    /// Returns whether clock and fsync faults can be injected. This requires the `LD_PRELOAD` library
    /// shim/faults.c, which is built only if a C compiler is available.
    pub fn are_possible() -> bool {
        !LIBRARY.is_empty()
    }

    /// Configures `command` so that its `nth` fsync fails with EIO and all others succeed. This mimics the
    /// kernel, which reports a lost write only once. The fault is injected by an `LD_PRELOAD` library, which
    /// this function writes into `dir`.
    ///
    /// # Errors
    /// [`ClusterError::Files`] if the library cannot be written.
    pub fn fail_nth_sync(command: &mut Command, nth: u32, dir: &Path) -> Result<(), ClusterError> {
        command.env("LD_PRELOAD", Faults::install(dir)?).env("FAILING_SYNC", nth.to_string());
        Ok(())
    }

    /// Like [`Faults::fail_nth_sync`], for every read that includes the byte at `offset` of `file`.
    ///
    /// # Errors
    /// [`ClusterError::Files`] if the library cannot be written.
    pub fn fail_reads(
        command: &mut Command,
        file: &Path,
        offset: u64,
        dir: &Path,
    ) -> Result<(), ClusterError> {
        command.env("LD_PRELOAD", Faults::install(dir)?);
        command.env("UNREADABLE_FILE", file).env("UNREADABLE_OFFSET", offset.to_string());
        Ok(())
    }

    /// Writes the fault injection library (shim/faults.c, compiled) into `dir`, and returns the file's path.
    pub(super) fn install(dir: &Path) -> Result<PathBuf, ClusterError> {
        let path = dir.join("faults.so");
        std::fs::write(&path, LIBRARY)
            .map_err(|source| ClusterError::Files { path: path.clone(), source })?;
        Ok(path)
    }

    /// Creates the file at `page` through which the harness controls a member's clock and fsync faults. A
    /// library preloaded into the member reads this file. No faults are set at first.
    pub(super) fn create(page: PathBuf) -> Result<Faults, ClusterError> {
        let failed = |source| ClusterError::Files { path: page.clone(), source };
        let file = File::options().create(true).truncate(true).write(true).open(&page).map_err(failed)?;
        file.set_len(4096).map_err(failed)?;
        Ok(Faults { page, file, sequence: 0, settings: Settings::default() })
    }

    /// Returns the path of the control page, the file from which the member's shim library reads the faults to
    /// inject.
    pub(super) fn page(&self) -> &Path {
        &self.page
    }

    /// Sets the offset of the member's wall clock in seconds. The offset may be negative.
    ///
    /// # Errors
    /// [`ClusterError::Files`] if the member's fault settings file cannot be written.
    pub fn jump(&mut self, seconds: i64) -> Result<(), ClusterError> {
        self.settings.wall_ahead_ns = seconds * 1_000_000_000;
        self.write()
    }

    /// Makes the member's wall and monotonic clocks run `ppm` parts per million faster from now on.
    ///
    /// # Errors
    /// [`ClusterError::Files`] if the member's fault settings file cannot be written.
    pub fn drift(&mut self, ppm: i64) -> Result<(), ClusterError> {
        let now = clock_gettime(ClockId::Monotonic);
        let now = now.tv_sec * 1_000_000_000 + i64::from(now.tv_nsec as i32);
        // Keep the drift accumulated so far: a monotonic clock may change its rate, but must never go
        // backwards.
        self.settings.drifted_ns += (now - self.settings.anchor_ns) / 1_000_000 * self.settings.drift_ppm;
        self.settings.anchor_ns = now;
        self.settings.drift_ppm = ppm;
        self.write()
    }

    /// Adds `delay` to every fsync of the member.
    ///
    /// # Errors
    /// [`ClusterError::Files`] if the member's fault settings file cannot be written.
    pub fn slow_sync(&mut self, delay: Duration) -> Result<(), ClusterError> {
        self.settings.sync_delay_us = delay.as_micros() as i64;
        self.write()
    }

    /// Sets whether every fsync of the member fails with EIO.
    ///
    /// # Errors
    /// [`ClusterError::Files`] if the member's fault settings file cannot be written.
    pub fn fail_sync(&mut self, fails: bool) -> Result<(), ClusterError> {
        self.settings.sync_errno = if fails { rustix::io::Errno::IO.raw_os_error().into() } else { 0 };
        self.write()
    }

    /// Blocks every fsync of the member if `hangs` is true. Otherwise lets blocked fsyncs continue.
    ///
    /// # Errors
    /// [`ClusterError::Files`] if the member's fault settings file cannot be written.
    pub fn hang_sync(&mut self, hangs: bool) -> Result<(), ClusterError> {
        self.settings.sync_hangs = hangs.into();
        self.write()
    }

    /// Clears all clock and fsync faults. The member's clocks return to their normal rate, but keep the drift
    /// accumulated so far.
    ///
    /// # Errors
    /// [`ClusterError::Files`] if the member's fault settings file cannot be written.
    pub fn clear_faults(&mut self) -> Result<(), ClusterError> {
        self.jump(0)?;
        self.drift(0)?;
        self.slow_sync(Duration::ZERO)?;
        self.hang_sync(false)?;
        self.fail_sync(false)
    }

    fn write(&mut self) -> Result<(), ClusterError> {
        let settings = self.settings;
        let fields: [i64; FIELDS] = [
            self.sequence + 1,
            settings.wall_ahead_ns,
            settings.drift_ppm,
            settings.anchor_ns,
            settings.drifted_ns,
            settings.sync_delay_us,
            settings.sync_errno,
            settings.sync_hangs,
        ];
        let bytes: Vec<u8> = fields.iter().flat_map(|field| field.to_ne_bytes()).collect();
        self.sequence += 2;
        // Seqlock protocol: write an odd counter, then the fields, then an even counter. A concurrent reader
        // retries.
        self.file
            .write_all_at(&bytes[..8], 0)
            .and_then(|()| self.file.write_all_at(&bytes[8..], 8))
            .and_then(|()| self.file.write_all_at(&self.sequence.to_ne_bytes(), 0))
            .map_err(|source| ClusterError::Files { path: self.page.clone(), source })
    }
}
