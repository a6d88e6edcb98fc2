//! Kills or freezes the leader repeatedly under a constant write load. No acknowledged write may be lost or
//! applied twice, and writes must resume.

use std::time::Duration;

use super::load::Load;
use super::{Failure, Measured, ensure, median_and_worst, with_timeout};
use crate::checkers::availability;
use crate::cluster::{Cluster, Options};
use crate::history::{NEMESIS, Operation, Recorder};

/// How the leader fails.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum Fault {
    /// SIGKILL, which closes its connections.
    Kill,
    /// SIGSTOP, which leaves them open.
    Freeze,
}

/// Runs the scenario with `times` faults.
///
/// # Errors
/// Returns a [`Failure`] that describes the first failed check.
pub async fn run(times: u32, kind: Fault) -> Result<Measured, Failure> {
    let mut cluster = Cluster::start(Options::members(3)).await?;
    let recorder = Recorder::start(None)?;
    let load = Load::start(&cluster, &recorder, 4).await?;
    for _ in 0..times {
        // Let the load reach a steady state before the next fault.
        wait_for_successes(&recorder, 50).await?;
        let leader = cluster.leader().await?;
        let fault = |healed| Operation::Fault { nemesis: format!("{kind:?}"), healed, members: vec![leader] };
        recorder.info(NEMESIS, fault(false), None);
        match kind {
            Fault::Kill => cluster.kill(leader)?,
            Fault::Freeze => cluster.pause(leader)?,
        }
        wait_for_successes(&recorder, 20).await?;
        recorder.info(NEMESIS, fault(true), None);
        match kind {
            Fault::Kill => cluster.launch(leader)?,
            Fault::Freeze => cluster.resume(leader)?,
        }
        cluster.wait_ready(leader).await?;
    }
    wait_for_successes(&recorder, 20).await?;
    let mut measured = load.finish(&cluster).await?;
    let outages = availability::outages(&recorder.finish()?);
    ensure(outages.len() == times as usize, || {
        format!("recorded {} outages for {times} faults", outages.len())
    })?;
    measured.note(format!(
        "{kind:?} of the leader to the next acknowledged write: {}",
        median_and_worst(&outages)
    ));
    cluster.wait_digests_agree(Duration::from_secs(30)).await?;
    measured.note("the digests of all members agree");
    ensure(cluster.panics().is_empty(), || format!("{:?}", cluster.panics()))?;
    Ok(measured)
}

/// Waits until `count` more operations have succeeded.
pub(super) async fn wait_for_successes(recorder: &Recorder, count: u64) -> Result<(), Failure> {
    let goal = recorder.completed() + count;
    let waiting = async {
        while recorder.completed() < goal {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    with_timeout("writes to succeed", waiting).await
}
