//! The repairs of the last week, stored in `<data-dir>/repairs`. Each line has a time and a description.

use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_core::text::human::duration;
use quorate_runtime::environment::Environment;
use quorate_runtime::metrics::Metrics;
use quorate_storage::files::{self, Files};

use super::RepairError;

pub(super) const NAME: &str = "repairs";
/// How long a repair counts, and its damaged files are kept.
const WEEK_MS: u64 = 7 * 24 * 3_600_000;
/// More repairs within a week stop the member.
const REPAIRS_MAX: usize = 3;

/// The recent repairs of one data directory.
pub struct RepairHistory {
    pub(super) files: Arc<dyn Files>,
    pub(super) directory: PathBuf,
    environment: Environment,
    metrics: Metrics,
    /// The time in Unix milliseconds and the damage of each repair, oldest first.
    repairs: Mutex<Vec<(i64, String)>>,
}

impl RepairHistory {
    /// Reads the history. No data depends on it, so whatever is unreadable is skipped.
    pub fn load(
        files: Arc<dyn Files>,
        directory: PathBuf,
        environment: Environment,
        metrics: &Metrics,
    ) -> Self {
        let read =
            |file: Arc<dyn files::File>| files::read_exactly(file.as_ref(), 0, file.length()? as usize);
        let bytes = files.open_for_reading(&directory.join(NAME)).and_then(read).unwrap_or_default();
        let parse = |line: &str| {
            let (time, damage) = line.split_once(' ')?;
            Some((time.parse().ok()?, damage.to_owned()))
        };
        let repairs = Mutex::new(String::from_utf8_lossy(&bytes).lines().filter_map(parse).collect());
        RepairHistory { files, directory, environment, metrics: metrics.clone(), repairs }
    }

    /// Returns the number of recent repairs and a description of the last, if there is one.
    pub fn summary(&self) -> Option<(usize, String)> {
        let recent = self.recent();
        let (time, damage) = recent.last()?;
        Some((recent.len(), format!("{} ago: {damage}", duration(self.age_ms(*time)))))
    }

    /// Returns whether another repair would be one too many.
    pub(super) fn is_full(&self) -> bool {
        self.recent().len() >= REPAIRS_MAX
    }

    /// Returns the error for `damage` that is not repaired, because the history [is full](Self::is_full).
    pub(super) fn too_many(&self, damage: String) -> RepairError {
        RepairError::Repeated { directory: self.directory.clone(), count: self.recent().len() + 1, damage }
    }

    /// Fails if there were too many repairs.
    pub(super) fn check(&self) -> Result<(), RepairError> {
        match self.summary() {
            Some((count, damage)) if count > REPAIRS_MAX => {
                Err(RepairError::Repeated { directory: self.directory.clone(), count, damage })
            }
            _ => Ok(()),
        }
    }

    /// Durably records a repair, and fails if it was one too many.
    pub(super) fn record(&self, damage: &str) -> Result<(), RepairError> {
        let mut repairs = self.recent();
        let path = self.directory.join(NAME);
        repairs.push((self.environment.wall_clock().0, damage.replace(char::is_control, " ")));
        let lines: Vec<String> = repairs.iter().map(|(time, damage)| format!("{time} {damage}\n")).collect();
        files::replace_whole(self.files.as_ref(), &path, lines.concat().as_bytes())
            .map_err(RepairError::io(&path))?;
        *self.repairs.lock() = repairs;
        self.metrics.repairs.inc();
        self.check()
    }

    fn recent(&self) -> Vec<(i64, String)> {
        self.repairs.lock().iter().filter(|(time, _)| self.age_ms(*time) < WEEK_MS).cloned().collect()
    }

    fn age_ms(&self, time: i64) -> u64 {
        self.environment.wall_clock().0.abs_diff(time)
    }
}
