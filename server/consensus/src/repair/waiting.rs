//! Keeps trying to open a data directory that has a fault. Raft does not run meanwhile, so the member neither votes
//! nor acknowledges entries.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::injected_bugs::{InjectedBug, is_injected};
use quorate_runtime::backoff::Backoff;
use quorate_runtime::log_throttle::LogThrottle;
use quorate_runtime::threads::blocking_io;
use quorate_storage::bootstrap_file::{self, BootstrapFileError};
use quorate_storage::files::{self, Files};
use quorate_storage::owner_file::Owner;
use quorate_transport::peer::{PeerSwitch, PeerTransport};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::leader_search::LeaderSearch;
use super::opening::{Attempt, Evidence, Remedy, Wait};
use super::{DataDirectory, Fault, FaultKind, history};
use crate::bootstrap::assignment;
use crate::config::ReplicaConfig;
use crate::startup::{LOG, Opened, StorageError};

/// A pause is at least this many times as long as the attempt before it, which reads all files.
const PAUSE_FACTOR: u32 = 2;
/// After an attempt that has written megabytes, the pause grows with the whole wait, up to this.
const COSTLY_PAUSE_MAX: Duration = Duration::from_secs(60);

/// Opens an existing member's data directory. While its files have a fault, waits until they are back or until the
/// peers can repair them, and reports that through `switch`.
///
/// # Errors
/// The files have a fault that neither time nor a repair ends. They are unchanged, unless a write has failed.
///
/// # Cancel safety
/// An attempt that has begun is completed on its own thread.
pub async fn open(
    directory: DataDirectory,
    config: &ReplicaConfig,
    cluster: u128,
    transport: Arc<dyn PeerTransport>,
    switch: &PeerSwitch,
) -> Result<Opened, StorageError> {
    let mut search = LeaderSearch::new(config, cluster, transport);
    let mut status = Status::new(switch);
    let mut evidence = Evidence::None;
    let mut has_begun_repair = false;
    let first_began = Instant::now();
    let mut backoff = Backoff::BACKGROUND;
    loop {
        let began = Instant::now();
        let attempt = directory.clone();
        let wait = match blocking_io(move || attempt.attempt(evidence)).await? {
            Attempt::Opened(opened) => {
                status.end(opened.stores.is_repairing);
                return Ok(*opened);
            }
            Attempt::Changed => {
                has_begun_repair |= matches!(evidence, Evidence::Leader(_));
                evidence = Evidence::Fault;
                continue;
            }
            Attempt::Waiting(wait) => wait,
        };
        let waits_for = describe(&wait);
        status.set(&waits_for);
        switch.set(search.handler(waits_for, directory.history.summary()));

        let pause = backoff.next_delay().max(PAUSE_FACTOR * began.elapsed());
        let next_attempt = Instant::now() + attempt_interval(pause, first_began.elapsed(), wait.is_costly);
        evidence = Evidence::Fault;
        if is_injected(InjectedBug::DamagedMemberVotes) && matches!(wait.remedy, Remedy::Peers(_)) {
            evidence = Evidence::Leader(config.member);
        }
        // Only a leader ends a long pause early.
        while evidence == Evidence::Fault && Instant::now() < next_attempt {
            let next_search = next_attempt.min(Instant::now() + pause);
            if matches!(wait.remedy, Remedy::Peers(_))
                && let Ok(leader) = timeout_at(next_search, search.confirmed_leader()).await
            {
                evidence = if has_begun_repair {
                    Evidence::LeaderAfterRepair(leader)
                } else {
                    Evidence::Leader(leader)
                };
            }
            sleep_until(next_search).await;
        }
    }
}

/// Returns the time until the next attempt. One that is costly writes a copy of the checkpoint, which would wear out
/// the disk of a member that has `waited` for days.
fn attempt_interval(pause: Duration, waited: Duration, is_costly: bool) -> Duration {
    if is_costly { pause.max((waited / 4).min(COSTLY_PAUSE_MAX)) } else { pause }
}

/// Waits while a member's bootstrap file is unreadable, or is missing beside that member's log. Nothing else can be
/// decided without it.
pub async fn wait_for_identity(config: &ReplicaConfig, files: &Arc<dyn Files>, switch: &PeerSwitch) {
    let mut status = Status::new(switch);
    let mut backoff = Backoff::BACKGROUND;
    loop {
        let files = files.clone();
        let directory = config.data_dir.clone();
        let Some(what) = blocking_io(move || identity_fault(files.as_ref(), &directory)).await else {
            return status.end(false);
        };
        status.set(&describe(&Wait {
            fault: Fault { what, kind: FaultKind::Irreplaceable },
            remedy: Remedy::Operator,
            is_costly: false,
        }));
        sleep(backoff.next_delay()).await;
    }
}

fn identity_fault(files: &dyn Files, directory: &std::path::Path) -> Option<String> {
    match bootstrap_file::read(files, directory) {
        Err(BootstrapFileError::Io { path, source }) if files::is_unavailable(&source) => {
            Some(format!("{}: {source}", path.display()))
        }
        Ok(None) if assignment::is_moving_aside(files, directory) => None,
        Ok(None) if matches!(Owner::read(files, &directory.join(LOG)), Ok(Some(_))) => {
            Some(format!("{} is missing", directory.join(bootstrap_file::NAME).display()))
        }
        Ok(_) | Err(_) => None,
    }
}

/// Completes the sentence "the member waits for".
fn describe(Wait { fault, remedy, .. }: &Wait) -> String {
    const REPLACE: &str =
        "replace the member with `quorate cluster replace`, or with peers `quorate cluster reconcile`";
    let what = &fault.what;
    match remedy {
        Remedy::Local => format!("a second read of its files: {what}"),
        Remedy::Peers(_) => format!(
            "a leader and a majority of the voters with intact files, or for its own files to come back: {what}. \
             Restore access to the files, or start the other members; if too many have lost files, run `quorated \
             recover` on the most complete one"
        ),
        Remedy::Operator if fault.kind == FaultKind::Foreign => {
            format!("its own files: {what}. Mount the right volume, or move those files away")
        }
        Remedy::Operator => format!(
            "its files to come back: {what}. No peer can repair that. If the files are lost, {REPLACE}; without a \
             quorum, run `quorated recover` or restore a backup"
        ),
        Remedy::NewDisk => format!(
            "its files to come back: {what}. It has had too many repairs within a week. If the disk is failing, \
             {REPLACE}; otherwise delete the file \"{}\" in its data directory, and restart it",
            history::NAME
        ),
    }
}

/// Reports a wait in the log, and to the clients and probes that this member rejects meanwhile.
struct Status<'a> {
    switch: &'a PeerSwitch,
    reported: Option<String>,
    throttle: LogThrottle,
}

impl Status<'_> {
    fn new(switch: &PeerSwitch) -> Status<'_> {
        Status { switch, reported: None, throttle: LogThrottle::default() }
    }

    fn set(&mut self, waits_for: &str) {
        let status =
            format!("this member has damaged or missing files that need a repair, and waits for {waits_for}");
        if self.throttle.admit() || self.reported.as_ref() != Some(&status) {
            tracing::warn!("{status}");
        }
        self.switch.set_repair_status(&status);
        self.reported = Some(status);
    }

    fn end(self, is_repairing: bool) {
        if self.reported.is_some() && !is_repairing {
            tracing::info!("this member's files are usable");
            self.switch.set_waits_for("");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_checkpoint_is_copied_often_at_first_and_then_once_a_minute() {
        let attempts = |seconds: std::ops::Range<u64>, is_costly| {
            let next = |waited: &Duration| {
                Some(*waited + attempt_interval(Duration::from_secs(1), *waited, is_costly))
            };
            let times = std::iter::successors(Some(Duration::ZERO), next).map(|time| time.as_secs());
            times.take_while(|time| *time < seconds.end).filter(|time| seconds.contains(time)).count()
        };
        assert_eq!(attempts(0..5, true), 5);
        assert_eq!(attempts(600..4200, true), 60);
        assert_eq!(attempts(600..4200, false), 3600);
    }
}
