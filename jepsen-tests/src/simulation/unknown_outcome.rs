//! Checks that the outcome of a failed write without a session does not stay unknown. If a linearizable read
//! starts [`SETTLED_AFTER`] the failure and does not show the write, the write never takes effect.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_coordination::Coordinator;
use quorate_core::operations::command::{Operation, RequestId};
use quorate_core::operations::reply::{ReadReply, ReadResult};
use quorate_core::operations::request::Consistency;
use quorate_core::tree::znode::CreateMode;
use tokio::time::sleep;

use super::chaos::Chaos;
use super::diagnosis::describe;
use super::workload::{PROBE, create, list, probe};

/// The time after a reported failure from which a read settles the outcome.
const SETTLED_AFTER: Duration = Duration::from_secs(30);
/// The number of writes. The first ones reach a socket, later ones a queue, and the last may be rejected.
const WRITES: u32 = 24;
/// The limit for each phase of the check.
const PHASE_TIMEOUT: Duration = Duration::from_secs(90);
/// The time for late writes to arrive after the cut-off member serves again.
const DRAIN: Duration = Duration::from_secs(5);

/// Cuts off one member of a healthy cluster, and creates nodes through it. Lists them through another member
/// before and after the cut is healed.
///
/// # Errors
/// A node appeared between the two reads, or a request did not complete.
pub async fn check(chaos: &mut Chaos) -> Result<(), String> {
    chaos.record_fault("writes at a cut-off member");
    let mut members: Vec<_> =
        chaos.hosts.iter().filter_map(|host| Some((host.node, host.coordinator()?))).collect();
    chaos.random.shuffle(&mut members);
    let [(node, cut_off), (_, connected), ..] = members.as_slice() else {
        return Err("fewer than two members are running".into());
    };
    if chaos.random.bool() {
        chaos.network.retransmit_forever();
    }
    match chaos.random.bool() {
        true => chaos.isolate(*node),
        false => chaos.others(*node).into_iter().for_each(|other| chaos.network.cut(*node, other)),
    }
    let interval = Duration::from_millis(200) * chaos.setup().delays.slowdown();
    let has_ids = chaos.random.bool();
    let writes = join_all((0..WRITES).map(|number| async move {
        sleep(interval * number).await;
        let id = RequestId { issued: cut_off.replica().time(), nonce: u128::from(number).to_le_bytes() };
        let operation = Operation::Create(create(format!("{PROBE}/{number}"), "", CreateMode::Persistent));
        drop(cut_off.writes().write(Vec::new(), operation, has_ids.then_some(id)).await);
    }));
    phase(chaos, "a write through the cut-off member", writes).await?;
    chaos.run(SETTLED_AFTER, false).await;
    let settled = phase(chaos, "the read during the cut", created(connected)).await?;
    chaos.network.heal();
    phase(chaos, "a write after the cut", probe(cut_off.clone())).await?;
    chaos.run(DRAIN, false).await;
    let late = &phase(chaos, "the read after the cut", created(connected)).await? - &settled;
    if late.is_empty() {
        return Ok(());
    }
    Err(format!(
        "writes {late:?} through member {node}, {} request ids, took effect although a read {SETTLED_AFTER:?} \
         after their failure did not show them",
        if has_ids { "with" } else { "without" }
    ))
}

async fn phase<T>(chaos: &mut Chaos, name: &str, work: impl Future<Output = T>) -> Result<T, String> {
    let result = chaos.run_during(PHASE_TIMEOUT, work).await;
    result.ok_or_else(|| format!("{name} took more than {PHASE_TIMEOUT:?}:{}", describe(chaos)))
}

/// Returns the numbers of the writes that a linearizable read shows.
async fn created(coordinator: &Coordinator) -> BTreeSet<u32> {
    loop {
        let reply = coordinator.reads().read(&[], &list(PROBE, false), Consistency::Linearizable).await;
        if let Ok(ReadReply { result: Ok(ReadResult::Children { children, .. }), .. }) = reply {
            return children.iter().filter_map(|child| child.name.parse().ok()).collect();
        }
        sleep(Duration::from_millis(100)).await;
    }
}
