//! Kills a member at random moments while it writes its log and its checkpoints. The member must recover each
//! time without losing data.

use std::time::{Duration, Instant};

use super::load::Load;
use super::{Failure, Measured, ensure, median_and_worst};
use crate::cluster::{Cluster, Options};
use crate::history::Recorder;

/// The maximum delay before each kill.
const KILL_DELAY_MAX: Duration = Duration::from_millis(1_500);

/// Runs the scenario with `times` kills. `seed` determines which member is killed and when.
///
/// # Errors
/// Returns a [`Failure`] that describes the first failed check.
pub async fn run(times: u32, seed: u64) -> Result<Measured, Failure> {
    let mut random = fastrand::Rng::with_seed(seed);
    // Checkpoint frequently, so that some kills interrupt a checkpoint.
    let options = Options::members(3).flag("--checkpoint-log-mb", 1).flag("--checkpoint-seconds", 1);
    let mut cluster = Cluster::start(options).await?;
    let recorder = Recorder::start(None)?;
    let load = Load::start(&cluster, &recorder, 4).await?;
    let mut recoveries = Vec::new();
    for _ in 0..times {
        let victim = random.u64(1..=3);
        tokio::time::sleep(KILL_DELAY_MAX.mul_f64(random.f64())).await;
        cluster.kill(victim)?;
        let started = Instant::now();
        cluster.restart(victim).await?;
        recoveries.push(started.elapsed());
    }
    let mut measured = load.finish(&cluster).await?;
    measured.note(format!("from exec to ready: {} (seed {seed})", median_and_worst(&recoveries)));
    cluster.wait_digests_agree(Duration::from_secs(30)).await?;
    measured.note("the digests of all members, recomputed from their records, agree");
    ensure(cluster.panics().is_empty(), || format!("{:?}", cluster.panics()))?;
    Ok(measured)
}
