//! The steady delays of a simulated deployment. Unlike a fault, they last for the whole run.

use std::time::Duration;

use super::incarnation::Node;

/// The longest steady round trip between two members.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(400);
/// The longest steady sync time of a member.
const SYNC_MAX: Duration = Duration::from_millis(600);

/// A round trip for each pair of members, and a sync time for each member. The default has no delay.
#[derive(Clone, Copy, Debug, Default)]
pub struct SteadyDelays {
    /// The upper bound of the round trips.
    pub round_trip: Duration,
    /// The upper bound of the sync times.
    pub sync: Duration,
    /// Determines each delay within its bound. Without a seed, each equals the bound.
    pub seed: Option<u64>,
}

impl SteadyDelays {
    /// Draws the delays. Fast networks and disks stay common, because they fit more operations between faults.
    pub fn draw(random: &mut fastrand::Rng) -> SteadyDelays {
        let mut bound =
            |max: Duration| [Duration::ZERO, Duration::ZERO, max / 8, max, max][random.usize(..5)];
        let (round_trip, sync) = (bound(ROUND_TRIP_MAX), bound(SYNC_MAX));
        SteadyDelays { round_trip, sync, seed: (random.u32(..4) > 0).then(|| random.u64(..)) }
    }

    /// Returns the round trip between two members.
    pub fn round_trip_between(&self, one: Node, other: Node) -> Duration {
        self.part(self.round_trip, one.min(other) << 32 | one.max(other))
    }

    /// Returns the sync time of a member.
    pub fn sync_of(&self, member: Node) -> Duration {
        self.part(self.sync, member)
    }

    /// Returns by how much to stretch the time between faults, so that the cluster can work in between.
    pub fn slowdown(&self) -> u32 {
        1 + (self.round_trip + self.sync).as_millis() as u32 / 300
    }

    fn part(&self, bound: Duration, key: u64) -> Duration {
        self.seed.map_or(bound, |seed| bound.mul_f64(fastrand::Rng::with_seed(seed ^ key).f64()))
    }
}

/// Varies a steady delay by up to a tenth.
pub fn with_jitter(delay: Duration, random: &mut fastrand::Rng) -> Duration {
    delay.mul_f64(0.9 + random.f64() / 5.0)
}
