//! Stops the later of two continuous jobs on one bucket, which has no lock.
//!
//! A job names itself in `writer.json` at its first report, and reads that file at each later one. If it finds a job
//! that started after it, it names itself again. If it finds one that started before it, that job must still be running,
//! so this one stops. A job that has died rewrites nothing, so no timeout is needed to replace it. A job that is stopped
//! removes its name, so that its successor may be started first.

use serde::{Deserialize, Serialize};

use crate::ranges::exact_time;
use crate::store::Store;
use crate::{Error, Result, now_ms};

const NAME: &str = "writer.json";

/// One job. Any two jobs agree on their order, even if their clocks differ.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Job {
    started_ms: i64,
    process: u32,
    name: String,
}

/// This job's claim to be the only one that keeps writing to its store.
pub struct Writer {
    job: Job,
    has_claimed: bool,
}

impl Writer {
    /// `name` is the job's `--name`.
    pub fn new(name: &str) -> Writer {
        let job = Job { started_ms: now_ms(), process: std::process::id(), name: name.into() };
        Writer { job, has_claimed: false }
    }

    /// Makes or renews the claim.
    ///
    /// # Errors
    /// A conflict if an earlier job still runs.
    pub async fn claim(&mut self, store: &Store) -> Result {
        if store.has_lock() {
            return Ok(());
        }
        if self.has_claimed {
            // A missing or damaged file is written again.
            match named_job(store).await? {
                Some(job) if job == self.job => return Ok(()),
                Some(job) if job < self.job => return Err(conflict(store, &job)),
                Some(_) | None => {}
            }
        }
        store.overwrite(NAME, &serde_json::to_vec(&self.job).expect("plain data encodes")).await?;
        self.has_claimed = true;
        Ok(())
    }

    /// Withdraws the claim.
    pub async fn release(&self, store: &Store) -> Result {
        if self.has_claimed && named_job(store).await?.as_ref() == Some(&self.job) {
            store.overwrite(NAME, b"null").await?;
        }
        Ok(())
    }
}

async fn named_job(store: &Store) -> Result<Option<Job>> {
    Ok(store.read(NAME).await?.and_then(|text| serde_json::from_slice(&text).ok()))
}

fn conflict(store: &Store, other: &Job) -> Error {
    Error::conflict(format!(
        "another job is writing to {}: the backup {:?}, started at {} UTC as process {}",
        store.location(),
        other.name,
        exact_time(other.started_ms),
        other.process
    ))
    .with_hint("stop one of the two jobs, or give each its own location")
}
