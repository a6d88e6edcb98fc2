//! Computes how many points each member of a ring gets, with gRFC A42's arithmetic.
//!
//! A42 builds a ring of at least `min` points, scaled so that the member with the lowest weight gets a whole
//! number of points. The ring is capped at `max` points. With a fixed `min`, every member's point count
//! changes when a member joins or leaves, so keys also move between the unchanged members.
//!
//! [`Sizing::Stable`] avoids this by choosing `min` so that a member's point count is proportional to its
//! weight. The factor follows the average weight, unless it is given to [`Sizing::allocate`]. While it stays
//! the same, the only keys that move are those of the member that joins or leaves.

/// The target number of points on the ring for a member of average weight. Such a member can get up to twice
/// as many, because the number of points per unit of weight is rounded up to a power of two.
pub const POINTS: u64 = 256;
/// The hard limit on the number of points in a ring, as in Envoy.
pub const RING_POINTS_MAX: u64 = 8 << 20;
/// The default limit on the number of points in a ring. A ring of this size takes 12 MiB of memory.
pub const RING_POINTS_DEFAULT: u64 = 1 << 20;
/// The limit on the average number of points per member, if the points per weight are given. It keeps a few
/// heavy members from making a huge ring.
const MEMBER_POINTS_MAX: u64 = 1 << 17;

/// The two ring size parameters of gRFC A42. Together with the ordered list of members, they fully determine
/// the ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RingSize {
    /// The minimum number of points (`min_ring_size`).
    pub min: u64,
    /// The maximum number of points (`max_ring_size`). At this limit members get fewer points, and key
    /// movement is no longer minimal.
    pub max: u64,
}

/// The rule that derives a ring's size from its members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sizing {
    /// Each member's point count depends only on its own weight, until the ring reaches `max` points.
    Stable {
        /// The maximum number of points in the ring.
        max: u64,
    },
    /// Fixed size parameters, regardless of the number of members.
    Fixed(RingSize),
}

impl Default for Sizing {
    fn default() -> Sizing {
        Sizing::Stable { max: RING_POINTS_DEFAULT }
    }
}

impl Sizing {
    /// Returns the size parameters for members with these weights.
    pub fn resolve(self, weights: &[u32]) -> RingSize {
        match self {
            Sizing::Fixed(size) => size.clamped(),
            Sizing::Stable { max } => RingSize::stable(weights, max),
        }
    }

    /// Returns the size parameters and the number of points of each member. With [`Sizing::Stable`], each
    /// member gets `points_per_weight` times its weight, for as long as the ring has room.
    pub fn allocate(self, weights: &[u32], points_per_weight: Option<u32>) -> (RingSize, Vec<u32>) {
        let size = self.resolve(weights);
        // While the given factor is the automatic one, round as released SDKs do, so that they agree.
        let differs = |unit: &u32| !weights.is_empty() && *unit != automatic_points_per_weight(weights);
        let (Sizing::Stable { .. }, Some(unit)) = (self, points_per_weight.filter(differs)) else {
            return (size, size.points(weights));
        };
        let total = total_weight(weights).saturating_mul(unit.into());
        let max = total.min(size.max).min(MEMBER_POINTS_MAX * weights.len() as u64);
        let size = RingSize { min: max, max };
        match max < total {
            true => (size, size.points(weights)),
            false => (size, weights.iter().map(|weight| weight * unit).collect()),
        }
    }
}

/// Returns the smallest power of two that, as points per unit of weight, gives the average member at least
/// [`POINTS`] points. It changes only when the average weight crosses a power of two.
pub fn automatic_points_per_weight(weights: &[u32]) -> u32 {
    (POINTS * weights.len() as u64).div_ceil(total_weight(weights).max(1)).next_power_of_two() as u32
}

/// Returns the sum of `weights`.
pub fn total_weight(weights: &[u32]) -> u64 {
    weights.iter().copied().map(u64::from).sum()
}

impl RingSize {
    /// Returns size parameters that give each member about its weight times [`automatic_points_per_weight`].
    fn stable(weights: &[u32], max: u64) -> RingSize {
        let max = max.clamp(1, RING_POINTS_MAX);
        let total = total_weight(weights);
        let Some(lightest) = weights.iter().min() else { return RingSize { min: 1, max } };
        let unit = u64::from(automatic_points_per_weight(weights));
        let lightest_points = (u64::from(*lightest) * unit) as f64;
        // gRFC A42 rounds up the point count of the member with the lowest weight. Aim half a point below the
        // intended count, so that floating-point error cannot make it round up to the next integer.
        let min = (lightest_points - 0.5) * (total as f64 / f64::from(*lightest));
        RingSize { min: (min.round() as u64).clamp(1, max), max }
    }

    fn clamped(self) -> RingSize {
        let max = self.max.clamp(1, RING_POINTS_MAX);
        RingSize { min: self.min.clamp(1, max), max }
    }

    /// Returns the number of points of each member, in member order.
    pub fn points(self, weights: &[u32]) -> Vec<u32> {
        let total: f64 = weights.iter().map(|weight| f64::from(*weight)).sum();
        let Some(lightest) = weights.iter().min() else { return Vec::new() };
        let lightest_share = f64::from(*lightest) / total;
        let scale = ((lightest_share * self.min as f64).ceil() / lightest_share).min(self.max as f64);
        let (mut target, mut reached) = (0.0, 0u64);
        let points = weights.iter().map(|weight| {
            target += scale * (f64::from(*weight) / total);
            let before = reached;
            // gRFC A42 adds points one at a time while `reached < target`, which is the same as rounding
            // `target` up.
            reached = reached.max(target.ceil() as u64);
            (reached - before) as u32
        });
        points.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_weights_get_the_same_points_whatever_their_number() {
        for members in 1..=2000 {
            for weight in [1, 3, 8, 100, 1000] {
                let weights = vec![weight; members];
                let points = Sizing::Stable { max: RING_POINTS_MAX }.resolve(&weights).points(&weights);
                let unit = POINTS.div_ceil(u64::from(weight)).next_power_of_two();
                let expected = (unit * u64::from(weight)) as u32;
                if u64::from(expected) * members as u64 > RING_POINTS_MAX {
                    continue;
                }
                // A point count that is a power of two is met exactly. Any other count may be off by one, due
                // to rounding.
                let slack = u32::from(!expected.is_power_of_two());
                assert!(
                    points.iter().all(|points| points.abs_diff(expected) <= slack),
                    "{members} members of weight {weight} got these point counts: {points:?}"
                );
            }
        }
    }

    #[test]
    fn a_ring_never_passes_its_maximum() {
        for max in [1, 7, 1000, 4096] {
            for members in [1usize, 2, 3, 49, 500] {
                let weights: Vec<u32> = (1..=members as u32).collect();
                let points = Sizing::Stable { max }.resolve(&weights).points(&weights);
                assert!(points.iter().map(|points| u64::from(*points)).sum::<u64>() <= max + 1);
            }
        }
        assert!(Sizing::default().resolve(&[]).points(&[]).is_empty());
    }

    #[test]
    fn a_fixed_size_is_that_of_a42() {
        let size = RingSize { min: 1024, max: 8 << 20 };
        assert_eq!(size.points(&[1, 1, 1, 1]), [256; 4]);
        assert_eq!(size.points(&[1, 1, 1]), [342; 3]);
        assert_eq!(size.points(&[1, 2, 3]), [171, 342, 513]);
        assert_eq!(RingSize { min: 4, max: 4 }.points(&[1, 1, 1]), [2, 1, 1]);
    }
}
