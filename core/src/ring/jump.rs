//! Jump consistent hashing (Lamping & Veach 2014). It needs no lookup table, but requires consecutively
//! numbered members.
//!
//! Members are numbered in id order. Adding or removing the last member moves the minimum number of keys.
//! Removing any other member renumbers all later members, which moves many more keys. Weights are ignored.

use std::sync::Arc;

use super::rendezvous::mix;
use super::{Member, Placement, Visited, sorted};

/// A jump hash placement over members numbered in id order.
#[derive(Clone, Debug)]
pub struct Jump {
    members: Arc<[Member]>,
}

impl Jump {
    /// Creates a placement. Members are numbered in id order, regardless of the input order.
    pub fn new(members: impl IntoIterator<Item = Member>) -> Jump {
        Jump { members: sorted(members) }
    }
}

/// Maps a hash to one of `buckets` buckets. `buckets` must be at least 1.
fn jump(mut hash: u64, buckets: usize) -> usize {
    let (mut bucket, mut next) = (0i64, 0i64);
    while next < buckets as i64 {
        bucket = next;
        hash = hash.wrapping_mul(2_862_933_555_777_941_757).wrapping_add(1);
        next = ((bucket + 1) as f64 * ((1u64 << 31) as f64 / ((hash >> 33) + 1) as f64)) as i64;
    }
    bucket as usize
}

impl Placement for Jump {
    fn members(&self) -> &[Member] {
        &self.members
    }

    fn owner(&self, hash: u64) -> Option<usize> {
        (!self.members.is_empty()).then(|| jump(hash, self.members.len()))
    }

    fn walk(&self, hash: u64) -> Box<dyn Iterator<Item = usize> + '_> {
        let count = self.members.len();
        let mut visited = Visited::with_members(count);
        let hashes = std::iter::successors(Some(hash), |hash| Some(mix(*hash)));
        // Rehash to pick fallback members. After 4 × count attempts, yield the remaining members in index
        // order.
        let candidates = hashes.map(move |hash| jump(hash, count)).take(4 * count).chain(0..count);
        Box::new(candidates.filter(move |member| visited.is_new(*member)).take(count))
    }
}

#[cfg(test)]
mod tests {
    use super::jump;

    /// Compares the results with those of other implementations of the paper's algorithm.
    #[test]
    fn known_buckets() {
        for (hash, buckets, expected) in
            [(1, 1, 0), (42, 57, 43), (0xdead_10cc, 1, 0), (0xdead_10cc, 666, 361), (256, 1024, 520)]
        {
            assert_eq!(jump(hash, buckets), expected, "{hash} among {buckets}");
        }
    }
}
