//! Checks that members are currently replicating the log, before a membership change or leadership transfer
//! makes the cluster depend on them.
//!
//! A membership takes effect when it is appended, and only a quorum of the new voters can commit or undo it.
//! Without that quorum the cluster stops. Heartbeats do not prove that the quorum is available: a member may
//! have crashed since the last one, or may respond while its disk hangs. So the leader appends an empty entry
//! and waits for the acknowledgements.

use std::collections::BTreeSet;

use openraft::async_runtime::watch::WatchReceiver;
use quorate_core::error::{Error, ErrorKind};
use tokio::time::{Instant, timeout, timeout_at};

use super::unavailable;
use crate::leadership::machine::PROGRESS_BYTES_MIN;
use crate::peers::Peers;

/// Checks that the members in `reachable` are a quorum of `voters`.
///
/// # Errors
/// `NewConfigNoQuorum`, which names the unreachable voters.
pub fn check_quorum(voters: &BTreeSet<u64>, reachable: &BTreeSet<u64>) -> Result<(), Error> {
    let needed = voters.len() / 2 + 1;
    if voters.intersection(reachable).count() >= needed {
        return Ok(());
    }
    let unreachable: BTreeSet<u64> = voters.difference(reachable).copied().collect();
    let (noun, verb, pronoun) =
        if unreachable.len() == 1 { ("member", "is", "it") } else { ("members", "are", "them") };
    let detail = format!(
        "after this change, writes would need {needed} of the voters {}, and {noun} {} {verb} unreachable or not replicating. Nothing was \
         changed. First start {pronoun}, or remove or replace {pronoun} (quorate cluster remove, quorate cluster replace)",
        list(voters),
        list(&unreachable),
    );
    Err(Error::new(ErrorKind::NewConfigNoQuorum, detail))
}

fn list(members: &BTreeSet<u64>) -> String {
    members.iter().map(u64::to_string).collect::<Vec<_>>().join(", ")
}

/// Checks that a change from the `old` to the `new` voters is safe: a quorum of each set, and every added
/// voter, must be replicating the log.
///
/// # Errors
/// Returns `Unavailable` if the current voters cannot commit an entry. Returns `NewConfigNoQuorum` if an
/// added voter is not replicating, or if the new voters lack a quorum.
pub(super) async fn check_new_voters(
    peers: &Peers,
    old: &BTreeSet<u64>,
    new: &BTreeSet<u64>,
) -> Result<(), Error> {
    let committed = timeout(peers.timing.of_quorum().stall(), peers.node.raft.write_blank()).await;
    let committed = committed
        .map_err(|_| {
            let detail = "the membership was not changed, because the current voters cannot commit a \
                              log entry; to find the cause, run: quorate cluster check";
            unavailable(detail)
        })?
        .map_err(unavailable)?;
    let check = |replicating: &BTreeSet<u64>| {
        if let Some(member) = new.difference(old).find(|member| !replicating.contains(member)) {
            let detail = format!(
                "member {member} is unreachable or not replicating, and remains a learner. Start it, then repeat \
                     the command"
            );
            return Err(Error::new(ErrorKind::NewConfigNoQuorum, detail));
        }
        check_quorum(new, replicating)
    };
    wait_replicated(peers, committed.log_id().index(), new, check).await
}

/// Waits until a successor has the leader's log, so that the transfer pauses writes only briefly. Fails with
/// `stalled` if it makes no progress.
///
/// This appends no entry, because it must also work on a leader with a full disk.
pub(super) async fn wait_for_log(peers: &Peers, target: u64, stalled: Error) -> Result<(), Error> {
    let check =
        |replicating: &BTreeSet<u64>| replicating.get(&target).map(drop).ok_or_else(|| stalled.clone());
    wait_replicated(peers, peers.node.last_index(), &BTreeSet::from([target]), check).await
}

/// Waits until enough of `members` have acknowledged the log entry at `index`. `check` receives the
/// members that have done so, and returns `Ok` if they suffice. If the remaining members stop making
/// progress, this method returns the last error from `check`.
async fn wait_replicated(
    peers: &Peers,
    index: u64,
    members: &BTreeSet<u64>,
    check: impl Fn(&BTreeSet<u64>) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut metrics = peers.node.raft.metrics();
    let mut progress = Vec::new();
    let mut deadline = Instant::now();
    loop {
        peers.node.check_leader()?;
        let matched = peers.node.matched();
        // Entries after `index` do not count as progress.
        let position = |member: &u64| matched.get(member).copied().flatten().map(|at| at.min(index));
        // Received bytes also count as progress, because a large append may take long on a slow link.
        let received = |member: &u64| {
            (position(member) != Some(index)).then(|| peers.bytes_acknowledged(*member) / PROGRESS_BYTES_MIN)
        };
        let positions: Vec<_> = members.iter().map(|member| (position(member), received(member))).collect();
        let replicating = members.iter().copied().filter(|member| position(member) == Some(index));
        let Err(error) = check(&replicating.collect()) else { return Ok(()) };
        if positions != progress {
            let others = members.iter().filter(|member| **member != peers.node.member.0);
            let stall = others
                .map(|member| peers.timing.of_peer(*member).stall())
                .fold(peers.timing.of_quorum().stall(), Ord::max);
            progress = positions;
            deadline = Instant::now() + stall;
        }
        // Bytes that a member receives do not wake this loop. So when the deadline expires, check for
        // progress once more before failing.
        if Instant::now() >= deadline || matches!(timeout_at(deadline, metrics.changed()).await, Ok(Err(_))) {
            return Err(error);
        }
    }
}
