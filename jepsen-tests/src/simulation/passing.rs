//! The passing ending: members have faults of their files that pass. No acknowledged write may be lost, and all members
//! must resume without a command once their files are back.
//!
//! Each of a few rounds hits a minority or a majority, often before the repairs of the previous round have ended:
//!
//! ```text
//!   members start with a file that is ─▶ absent files return, ─▶ members that have refused an outdated
//!   absent, outdated or unreadable       even after a repair      file get the current one back
//! ```
//!
//! Around the first two steps, the members that have the latest entries often go down. A member that wrongly trusts
//! its files then elects a leader that lacks those entries.

use std::path::PathBuf;
use std::time::Duration;

use quorate_storage::boot_counter_file::{self, BootCounter};
use quorate_testing::Fault;

use super::chaos::{Action, Chaos};
use super::damaged::{REPAIR_TIMEOUT, await_vote_files};
use super::diagnosis::describe;
use super::disk::data_dir;
use super::disk_copy::DiskCopy;
use super::host::Host;

/// A file or directory of a host that has been replaced.
struct Replaced {
    host: usize,
    path: PathBuf,
    is_absent: bool,
    before: DiskCopy,
    after: DiskCopy,
}

/// Runs the rounds.
///
/// # Errors
/// A member did not resume although all its files are back.
pub async fn check(chaos: &mut Chaos) -> Result<(), String> {
    await_vote_files(chaos).await?;
    let mut copies: Vec<Vec<DiskCopy>> = vec![Vec::new(); chaos.hosts.len()];
    let mut order: Vec<usize> = (0..chaos.hosts.len()).collect();
    for round in 0..chaos.random.u32(1..=3) {
        for (host, copies) in chaos.hosts.iter().zip(&mut copies) {
            copies.push(host.copy_disk());
        }
        if round == 0 || chaos.random.bool() {
            chaos.random.shuffle(&mut order);
        }
        run_round(chaos, &order, &copies).await;
    }
    chaos.heal_all();
    if !chaos.run_until(REPAIR_TIMEOUT, |chaos| chaos.hosts.iter().all(Host::is_open)).await {
        return Err(format!("a member does not resume although its files are back:{}", describe(chaos)));
    }
    Ok(())
}

/// Hits the first hosts in `order`. `copies` has the earlier contents of each host's disk.
async fn run_round(chaos: &mut Chaos, order: &[usize], copies: &[Vec<DiskCopy>]) {
    let count = if chaos.random.bool() { 1 } else { chaos.random.usize(2..=order.len()) };
    if count > order.len() / 2 {
        chaos.record_fault("passing: at a majority");
    }
    let mut replaced = Vec::new();
    leave_latest_entries_to(chaos, order, count).await;
    for &host in &order[..count] {
        replaced.extend(inject(chaos, host, &copies[host]));
    }
    let_members_react(chaos).await;

    if replaced.iter().any(|replaced| replaced.is_absent) {
        leave_latest_entries_to(chaos, order, count).await;
        replaced = replaced.into_iter().filter_map(|replaced| end_absence(chaos, replaced)).collect();
        let_members_react(chaos).await;
    }
    for replaced in replaced {
        if is_untouched(chaos, &replaced) || is_unaccepted_boot_counter(chaos, &replaced) {
            undo(chaos, &replaced);
        }
    }
    for host in &mut chaos.hosts {
        host.media.files.clear_faults();
        // The service manager restarts a member that has exited.
        if host.has_failed_to_start() {
            stop(host);
            host.start();
        }
        host.permit_failure(false);
    }
}

/// Often arranges that of the members that run next, only the first `count` in `order` have had the latest entries.
async fn leave_latest_entries_to(chaos: &mut Chaos, order: &[usize], count: usize) {
    let is_repairing = order[..count].iter().any(|host| chaos.hosts[*host].is_repairing());
    if is_repairing || chaos.random.u32(..3) == 0 {
        return;
    }
    let (quorum, minority) = order.split_at(order.len() / 2 + 1);
    minority.iter().for_each(|host| stop(&mut chaos.hosts[*host]));
    let lag = pause(chaos, 500, 2500);
    chaos.run(lag, false).await;
    for &host in quorum.iter().skip(count) {
        stop(&mut chaos.hosts[host]);
        let downtime = pause(chaos, 1500, 4000);
        chaos.schedule_after(downtime, Action::Start(host));
    }
    minority.iter().for_each(|host| chaos.schedule_after(Duration::ZERO, Action::Start(*host)));
}

/// Runs the cluster for a while, or until a repair has begun, or until all repairs have ended.
async fn let_members_react(chaos: &mut Chaos) {
    let limit = pause(chaos, 100, 3000);
    match chaos.random.u32(..4) {
        0 => chaos.run(limit, false).await,
        1 => _ = chaos.run_until(limit, |chaos| chaos.hosts.iter().any(Host::is_repairing)).await,
        _ => _ = chaos.run_until(3 * limit, |chaos| chaos.hosts.iter().all(Host::is_open)).await,
    }
}

/// Gives a host one fault, and returns the file that it has replaced.
fn inject(chaos: &mut Chaos, index: usize, copies: &[DiskCopy]) -> Option<Replaced> {
    let home = data_dir(chaos.hosts[index].node);
    let (path, copy) = match chaos.random.u32(..5) {
        0 => {
            fail_one_read(chaos, index);
            return None;
        }
        1..3 => (chaos.hosts[index].copy_disk().pick(&home, &mut chaos.random), None),
        _ => {
            let copy = &copies[chaos.random.usize(..copies.len())];
            (copy.pick(&home, &mut chaos.random), Some(copy))
        }
    };
    Some(replace(chaos, index, path, copy))
}

fn fail_one_read(chaos: &mut Chaos, index: usize) {
    let is_at_start = chaos.random.u32(..4) > 0;
    record(chaos, index, if is_at_start { "failed read at a start" } else { "failed read" });
    let host = &mut chaos.hosts[index];
    if is_at_start {
        stop(host);
        forget_repairs(host);
    }
    host.media.files.inject_at(chaos.random.u64(1..=if is_at_start { 60 } else { 10 }), Fault::ReadFails);
    host.permit_failure(true);
    host.start();
}

/// Restarts a host with `path` as `copy` has it, or without that file.
fn replace(chaos: &mut Chaos, index: usize, path: PathBuf, copy: Option<&DiskCopy>) -> Replaced {
    record(chaos, index, if copy.is_some() { "earlier copy" } else { "absent file" });
    chaos.network.trace.note(format_args!("replace {}", path.display()));
    let host = &mut chaos.hosts[index];
    stop(host);
    forget_repairs(host);
    let before = host.copy_disk();
    host.put_back(&path, copy.unwrap_or(&DiskCopy::default()));
    let after = host.copy_disk();
    // Only a member with an outdated identity may exit instead of waiting.
    host.permit_failure(copy.is_some() && path.ends_with("starts"));
    host.start();
    Replaced { host: index, path, is_absent: copy.is_none(), before, after }
}

/// Brings an absent file back, and returns what remains to be undone.
fn end_absence(chaos: &mut Chaos, replaced: Replaced) -> Option<Replaced> {
    if !replaced.is_absent {
        return Some(replaced);
    }
    if is_untouched(chaos, &replaced) {
        undo(chaos, &replaced);
        return None;
    }
    // The member has gone on without the file, which is thus an earlier copy by now.
    Some(replace(chaos, replaced.host, replaced.path, Some(&replaced.before)))
}

fn is_untouched(chaos: &Chaos, replaced: &Replaced) -> bool {
    chaos.hosts[replaced.host].copy_disk() == replaced.after
}

/// Only the peers can tell that a boot counter is outdated, so a member opens its other files before it refuses one.
fn is_unaccepted_boot_counter(chaos: &Chaos, replaced: &Replaced) -> bool {
    if !replaced.path.ends_with("starts") {
        return false;
    }
    let bytes = chaos.hosts[replaced.host].media.files.contents(&replaced.path).unwrap_or_default();
    let counter = boot_counter_file::parse(&String::from_utf8_lossy(&bytes));
    matches!(counter, Some(BootCounter::RolledBack { .. }))
        || replaced.after.file(&replaced.path) == Some(&bytes)
}

/// Puts the original file back. A member that waits for it is not restarted.
fn undo(chaos: &mut Chaos, replaced: &Replaced) {
    chaos.network.trace.note(format_args!("put back {}", replaced.path.display()));
    let host = &mut chaos.hosts[replaced.host];
    if !host.waits_for_files() {
        stop(host);
    }
    host.put_back(&replaced.path, &replaced.before);
    host.start();
}

/// Cuts the power outside the window in which a member cannot notice the loss of its last entries.
fn stop(host: &mut Host) {
    host.sync_log_end();
    host.crash();
}

/// Keeps the faults of all rounds from adding up to the limit for a failing disk.
fn forget_repairs(host: &Host) {
    host.put_back(&data_dir(host.node).join("repairs"), &DiskCopy::default());
}

fn record(chaos: &mut Chaos, index: usize, kind: &str) {
    chaos.record_fault(&format!("passing: {kind}"));
    if chaos.hosts[index].is_repairing() {
        chaos.record_fault("passing: during a repair");
    }
}

fn pause(chaos: &mut Chaos, from_ms: u64, to_ms: u64) -> Duration {
    chaos.pause(from_ms, to_ms) * chaos.setup().delays.slowdown()
}
