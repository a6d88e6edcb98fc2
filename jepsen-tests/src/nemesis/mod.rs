//! Fault injectors, called nemeses as in Jepsen. Each injects and heals one kind of fault.
//!
//! [`Schedule`] decides when faults happen and how often. It is generated from the seed before the run
//! begins, so the same seed gives the same faults at the same times.

pub mod bit_rot;
pub mod disk_full;
pub mod failing_fsync;
mod log_files;
pub mod lost_disk;
pub mod membership;
mod network;
mod partial;
mod processes;
mod reconcile;
pub mod rolling_restart;
mod simple;
pub mod snapshot;
mod timing;
pub mod torn_tail;
pub mod versions;

use std::time::Duration;

use tonic::async_trait;

use crate::cluster::{Build, Cluster, ClusterError, Options, Released};
use crate::observation::Impairment;

/// The cluster options that a nemesis requires.
#[derive(Clone, Copy, Debug, Default)]
pub struct Needs {
    /// Whether the nemesis needs a virtual network.
    pub network: bool,
    /// Whether the nemesis needs clock and fsync fault injection.
    pub faults: bool,
    /// The size in MiB of the tmpfs that each member needs, if any.
    pub disk_mb: Option<u64>,
    /// The build that the initial members must start with.
    pub build: Build,
    /// Whether the nemesis needs a second cluster, from which the cluster under test can import services.
    pub guest: bool,
}

impl Needs {
    /// Returns `options` with these requirements added.
    pub fn add_to(self, mut options: Options) -> Options {
        options.network |= self.network;
        options.faults |= self.faults;
        options.guest |= self.guest;
        options.disk_mb = options.disk_mb.max(self.disk_mb);
        if self.build != Build::Current {
            options.build = self.build;
        }
        options
    }
}

/// Injects and heals one kind of fault.
#[async_trait(?Send)]
pub trait Nemesis {
    /// Returns the name used on the command line.
    fn name(&self) -> &'static str;
    /// Returns a one-line description for `jepsen-tests list`.
    fn about(&self) -> &'static str;
    /// Returns the cluster options that this nemesis requires.
    fn needs(&self) -> Needs {
        Needs::default()
    }
    /// Returns whether this nemesis injects long faults, which outlast a session timeout. Long faults ignore
    /// the durations in the [`Schedule`].
    fn is_long(&self) -> bool {
        false
    }
    /// Returns the member that this nemesis's latest fault affects, and whether that member is expected to
    /// keep serving. Returns `None` if the nemesis has no such expectation.
    fn impairment(&self) -> Option<Impairment> {
        None
    }
    /// Injects the fault and returns the ids of the affected members. An empty list means that no fault was
    /// injected, so there is nothing to record or heal.
    async fn inject(
        &self,
        cluster: &mut Cluster,
        random: &mut fastrand::Rng,
    ) -> Result<Vec<u64>, ClusterError>;
    /// Heals the fault. Must not wait for the cluster to recover, because recovery time is measured from when
    /// this returns. The default implementation clears network, clock and fsync faults.
    async fn heal(&self, cluster: &mut Cluster, members: &[u64]) -> Result<(), ClusterError> {
        cluster.clear_faults(members)
    }
    /// Waits until the cluster has recovered after healing.
    async fn settle(&self, cluster: &mut Cluster, members: &[u64]) -> Result<(), ClusterError> {
        let _ = members;
        cluster.wait_all_ready().await
    }
}

/// Returns all nemeses.
pub fn all() -> Vec<Box<dyn Nemesis>> {
    let simple = [processes::all(), network::all(), timing::all()].into_iter().flatten();
    let others: Vec<Box<dyn Nemesis>> = vec![
        Box::new(rolling_restart::nemesis()),
        Box::new(failing_fsync::nemesis()),
        Box::new(disk_full::DiskFull),
        Box::new(torn_tail::nemesis()),
        Box::new(bit_rot::nemesis()),
        Box::new(lost_disk::nemesis()),
        Box::new(membership::nemesis()),
        Box::new(reconcile::nemesis()),
        Box::new(snapshot::nemesis()),
        Box::new(versions::nemesis()),
    ];
    simple.map(|nemesis| Box::new(nemesis) as Box<dyn Nemesis>).chain(others).chain(partial::all()).collect()
}

/// Returns the nemeses that can run on this machine. The `versions` nemesis needs the binaries of an earlier
/// release. If those are missing, prints a message and omits that nemesis.
///
/// # Errors
/// Returns [`ClusterError::NoReleased`] if the user specified a directory for those binaries, but they are
/// not there.
pub fn available() -> Result<Vec<Box<dyn Nemesis>>, ClusterError> {
    let mut nemeses = all();
    if Released::find_or_skip("nemesis versions")?.is_none() {
        nemeses.retain(|nemesis| nemesis.needs().build == Build::Current);
    }
    Ok(nemeses)
}

/// When faults begin and how long they last.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule {
    /// For each fault: (delay after the previous fault was healed, duration, index of the nemesis).
    pub faults: Vec<(Duration, Duration, usize)>,
}

/// The fault-free period at the end of a long test run. It is longer than the time that the cluster is
/// allowed for recovery, so that the test can check that it recovered from the last fault.
const QUIET_END: Duration = Duration::from_secs(12);

impl Schedule {
    /// Generates a random fault schedule for a run of this length. `nemeses` is the number of nemeses to
    /// choose from.
    pub fn draw(seed: u64, length: Duration, nemeses: usize) -> Schedule {
        let mut random = fastrand::Rng::with_seed(seed ^ 0x6e65_6d65_7369_7300);
        let quiet_end = Schedule::quiet_end(length);
        let mut faults = Vec::new();
        let mut at = Duration::ZERO;
        loop {
            let pause = Duration::from_millis(random.u64(1_500..4_000));
            let lasts = Duration::from_millis(random.u64(500..5_000));
            at += pause + lasts;
            // Keep the end of the run free of faults, to check that the cluster recovers.
            if at + quiet_end > length || nemeses == 0 {
                return Schedule { faults };
            }
            faults.push((pause, lasts, random.usize(..nemeses)));
        }
    }

    /// Returns the fault-free period at the end of a run of this length.
    pub fn quiet_end(length: Duration) -> Duration {
        if length >= 4 * QUIET_END { QUIET_END } else { Duration::from_secs(3) }
    }

    /// Returns the random generator for fault number `index` of the schedule. Each fault has its own
    /// generator, because the number of random values that a fault consumes can depend on disk contents. With
    /// a shared generator, the same seed would not reproduce the later faults.
    pub fn choices(seed: u64, index: usize) -> fastrand::Rng {
        let index = index as u64 + 1;
        fastrand::Rng::with_seed((seed ^ 0x6661_756c_7473).wrapping_mul(1_000_003) ^ index)
    }
}

/// Starts these stopped members without waiting for them to become ready.
async fn launch(cluster: &mut Cluster, members: &[u64]) -> Result<(), ClusterError> {
    members.iter().try_for_each(|id| cluster.launch(*id))
}

/// Cancels a fault that could not be injected after `member` had already been killed for it. Restarts the
/// member and waits until it is ready. Returns an empty list, which means that no member was affected.
async fn abandon_fault(cluster: &mut Cluster, member: u64) -> Result<Vec<u64>, ClusterError> {
    cluster.restart(member).await?;
    Ok(Vec::new())
}

/// Returns a random non-empty subset of these members.
fn some(ids: &[u64], random: &mut fastrand::Rng) -> Vec<u64> {
    let mut ids = ids.to_vec();
    random.shuffle(&mut ids);
    ids.truncate(random.usize(1..=ids.len()));
    ids
}

/// Returns a random running member.
fn any(cluster: &Cluster, random: &mut fastrand::Rng) -> u64 {
    let ids = cluster.running();
    ids[random.usize(..ids.len())]
}

/// Returns the leader with probability 1/2, and otherwise a random running member.
async fn leader_or_any(cluster: &Cluster, random: &mut fastrand::Rng) -> Result<u64, ClusterError> {
    let any = any(cluster, random);
    if random.bool() { cluster.leader().await } else { Ok(any) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_fault_has_an_independent_random_generator() {
        let draws = |index| Schedule::choices(7, index).u64(..);
        assert_eq!(draws(3), draws(3));
        let mut all: Vec<u64> = (0..100).map(draws).collect();
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), 100);
    }

    #[test]
    fn one_minute_run_ends_with_enough_time_to_recover() {
        assert_eq!(Schedule::quiet_end(Duration::from_secs(60)), Duration::from_secs(12));
        assert_eq!(Schedule::quiet_end(Duration::from_secs(12)), Duration::from_secs(3));
    }
}
