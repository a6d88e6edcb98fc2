//! Weighted rendezvous hashing (Thaler & Ravishankar 1998): each member gets a score for a key, and the
//! highest score wins.
//!
//! A membership change moves the minimum number of keys, for any weights. A lookup computes one score per
//! member. The score is −weight / ln(u), where u is a hash in (0, 1). The logarithm uses only basic
//! operations, so that all machines agree.

use std::sync::Arc;

use xxhash_rust::xxh64::xxh64;

use super::{Member, Placement, sorted};

/// A weighted rendezvous hashing placement.
#[derive(Clone, Debug)]
pub struct Rendezvous {
    members: Arc<[Member]>,
    seeds: Vec<u64>,
}

impl Rendezvous {
    /// Creates a placement. The order of the members does not matter.
    pub fn new(members: impl IntoIterator<Item = Member>) -> Rendezvous {
        let members = sorted(members);
        let seeds = members.iter().map(|member| xxh64(member.key.as_bytes(), 0)).collect();
        Rendezvous { members, seeds }
    }

    fn score(&self, member: usize, hash: u64) -> f64 {
        let mixed = mix(hash ^ self.seeds[member]);
        // Map the top 53 bits to a number between 0 and 1. Adding 0.5 excludes 0, whose logarithm is
        // undefined.
        let unit = ((mixed >> 11) as f64 + 0.5) / (1u64 << 53) as f64;
        -f64::from(self.members[member].weight) / natural_logarithm(unit)
    }
}

impl Placement for Rendezvous {
    fn members(&self) -> &[Member] {
        &self.members
    }

    fn owner(&self, hash: u64) -> Option<usize> {
        let scores = (0..self.members.len()).map(|member| (self.score(member, hash), member));
        // Of equal scores, `min_by` returns the first, as `walk` does.
        scores.min_by(|a, b| b.0.total_cmp(&a.0)).map(|(_, member)| member)
    }

    fn walk(&self, hash: u64) -> Box<dyn Iterator<Item = usize> + '_> {
        let mut scores: Vec<(f64, usize)> =
            (0..self.members.len()).map(|member| (self.score(member, hash), member)).collect();
        scores.sort_by(|a, b| b.0.total_cmp(&a.0).then(a.1.cmp(&b.1)));
        Box::new(scores.into_iter().map(|(_, member)| member))
    }
}

/// Mixes 64 bits bijectively, using the SplitMix64 finalizer.
pub(super) fn mix(mut bits: u64) -> u64 {
    bits = bits.wrapping_add(0x9e37_79b9_7f4a_7c15);
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

/// Returns the natural logarithm of a positive, normal number, from its exponent and the atanh series of its
/// mantissa. `f64::ln` is avoided because its last bit may differ between platforms.
fn natural_logarithm(value: f64) -> f64 {
    let bits = value.to_bits();
    let mut exponent = ((bits >> 52) & 0x7ff) as i64 - 1023;
    let mut rest = f64::from_bits((bits & ((1 << 52) - 1)) | (1023 << 52));
    if rest > std::f64::consts::SQRT_2 {
        rest /= 2.0;
        exponent += 1;
    }
    let tangent = (rest - 1.0) / (rest + 1.0);
    let square = tangent * tangent;
    let mut sum = 0.0;
    for odd in [21, 19, 17, 15, 13, 11, 9, 7, 5, 3, 1] {
        sum = sum * square + 1.0 / f64::from(odd);
    }
    exponent as f64 * std::f64::consts::LN_2 + 2.0 * tangent * sum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_logarithm_is_right() {
        for value in [1e-300, 1e-16, 0.1, 0.5, 0.70, 0.71, 0.9, 0.999_999_999, 1.0, 2.5, 1e9] {
            let (ours, theirs) = (natural_logarithm(value), value.ln());
            assert!((ours - theirs).abs() <= 1e-14 * theirs.abs().max(1e-9), "{value}: {ours} {theirs}");
        }
    }
}
