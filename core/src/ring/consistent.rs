//! The consistent hash ring of gRFC A42: a sorted list of points, each of which belongs to a member. A hash
//! is owned by the member of the first point at or after that hash.
//!
//! ```text
//!   hashes   h0 ≤ h1 ≤ h2 ≤ … ≤ hn      one array, so that a search touches few cache lines
//!   owners   m0   m1   m2   …   mn      the member of each point
//!   buckets  where each equal slice of the hash space begins in `hashes`: a lookup goes straight
//!            to a slice with about two points instead of searching among all
//! ```
//!
//! Invariants:
//! - [`Ring::update`] returns exactly what [`Ring::new`] returns for the same members;
//! - points with the same hash are ordered by member index.

use std::fmt::Write;
use std::sync::Arc;

use xxhash_rust::xxh64::xxh64;

use super::{Member, Placement, RingSize, Sizing, sorted, walk_from};

/// A consistent ring. Immutable: share it behind an `Arc`.
#[derive(Clone, Debug)]
pub struct Ring {
    members: Arc<[Member]>,
    sizing: Sizing,
    points_per_weight: Option<u32>,
    size: RingSize,
    points: Vec<u32>,
    hashes: Vec<u64>,
    owners: Vec<u32>,
    buckets: Vec<u32>,
    /// The right shift that maps a hash to its bucket.
    shift: u32,
}

/// A point on the ring: its hash and the index of its member.
type Point = (u64, u32);

impl Ring {
    /// The approximate memory of one point: its hash, its owner and its share of the buckets.
    #[doc(hidden)]
    pub const POINT_BYTES: usize = 16;

    /// Builds a ring; the order of the members does not matter.
    pub fn new(members: impl IntoIterator<Item = Member>, sizing: Sizing) -> Ring {
        Ring::with_points_per_weight(members, sizing, None)
    }

    /// Builds a ring whose points are counted as [`Sizing::allocate`] describes.
    pub fn with_points_per_weight(
        members: impl IntoIterator<Item = Member>,
        sizing: Sizing,
        points_per_weight: Option<u32>,
    ) -> Ring {
        let members = sorted(members);
        let (size, counts) = sizing.allocate(&weights(&members), points_per_weight);
        let mut points: Vec<Point> = Vec::with_capacity(counts.iter().map(|count| *count as usize).sum());
        for (index, (member, count)) in members.iter().zip(&counts).enumerate() {
            push_points(&mut points, &member.key, 0..*count, index as u32);
        }
        points.sort_unstable();
        let (hashes, owners) = points.into_iter().unzip();
        Ring::of_points(members, sizing, points_per_weight, size, counts, hashes, owners)
    }

    /// Returns the ring for a new member set by merging only the differences into this one. The result equals
    /// that of [`Ring::new`], but is much faster to compute when few members change.
    pub fn update(&self, members: impl IntoIterator<Item = Member>) -> Ring {
        let members = sorted(members);
        let (size, counts) = self.sizing.allocate(&weights(&members), self.points_per_weight);
        // Map each old member index to its new index, and collect the points to remove and to add.
        let mut moved = vec![u32::MAX; self.members.len()];
        let (mut removed, mut added): (Vec<Point>, Vec<Point>) = (Vec::new(), Vec::new());
        let mut old = 0;
        for (new, (member, count)) in members.iter().zip(&counts).enumerate() {
            while old < self.members.len() && self.members[old].id < member.id {
                self.push_all(&mut removed, old);
                old += 1;
            }
            let mut from = 0;
            if old < self.members.len() && self.members[old].id == member.id {
                if self.members[old].key == member.key {
                    from = *count.min(&self.points[old]);
                    moved[old] = new as u32;
                    push_points(&mut removed, &member.key, from..self.points[old], old as u32);
                } else {
                    self.push_all(&mut removed, old);
                }
                old += 1;
            }
            push_points(&mut added, &member.key, from..*count, new as u32);
        }
        for old in old..self.members.len() {
            self.push_all(&mut removed, old);
        }
        removed.sort_unstable();
        added.sort_unstable();
        let (hashes, owners) = self.merge(&moved, &removed, &added);
        Ring::of_points(members, self.sizing, self.points_per_weight, size, counts, hashes, owners)
    }

    /// Returns the size parameters that gRPC or Envoy need to build the same ring.
    pub fn size(&self) -> RingSize {
        self.size
    }

    /// Returns the rule that derives the ring's size from its members.
    pub fn sizing(&self) -> Sizing {
        self.sizing
    }

    /// Returns the points for each unit of weight, if they were given.
    pub fn points_per_weight(&self) -> Option<u32> {
        self.points_per_weight
    }

    /// Returns the number of points.
    pub fn len(&self) -> usize {
        self.hashes.len()
    }

    /// Returns whether the ring has no points.
    pub fn is_empty(&self) -> bool {
        self.hashes.is_empty()
    }

    /// Returns the number of points of a member.
    pub fn points_of(&self, member: usize) -> u32 {
        self.points[member]
    }

    /// Returns all points in ascending order, as (hash, member index).
    pub fn points(&self) -> impl Iterator<Item = (u64, usize)> + '_ {
        self.hashes.iter().zip(&self.owners).map(|(hash, owner)| (*hash, *owner as usize))
    }

    /// Returns each member's fraction of the hash space. The fractions sum to 1.
    pub fn shares(&self) -> Vec<f64> {
        let mut owned = vec![0u128; self.members.len()];
        // Hashes after the last point wrap around to the first point.
        let mut before = self.hashes.last().map_or(0, |last| u128::from(*last)) as i128 - (1i128 << 64);
        for (hash, owner) in self.points() {
            owned[owner] += (i128::from(hash) - before) as u128;
            before = i128::from(hash);
        }
        owned.into_iter().map(|owned| owned as f64 / (1u128 << 64) as f64).collect()
    }

    /// Returns the index of the point that owns a hash. The ring must not be empty.
    #[inline]
    fn point_of(&self, hash: u64) -> usize {
        let bucket = hash.checked_shr(self.shift).unwrap_or(0) as usize;
        let (from, to) = (self.buckets[bucket] as usize, self.buckets[bucket + 1] as usize);
        let mut point = from;
        if to - from > 16 {
            point += self.hashes[from..to].partition_point(|point_hash| *point_hash < hash);
        } else {
            while point < to && self.hashes[point] < hash {
                point += 1;
            }
        }
        if point == self.hashes.len() { 0 } else { point }
    }

    fn push_all(&self, points: &mut Vec<Point>, member: usize) {
        push_points(points, &self.members[member].key, 0..self.points[member], member as u32);
    }

    /// Returns the hashes and owners of the updated ring: this ring's points without `removed`, merged with
    /// `added`. `moved` maps each member's old index to its new one.
    fn merge(&self, moved: &[u32], removed: &[Point], added: &[Point]) -> (Vec<u64>, Vec<u32>) {
        let length = self.hashes.len() - removed.len() + added.len();
        let (mut hashes, mut owners) = (Vec::with_capacity(length), Vec::with_capacity(length));
        let (mut removed, mut added) = (removed.iter().peekable(), added.iter().peekable());
        for (hash, owner) in self.hashes.iter().copied().zip(self.owners.iter().copied()) {
            if removed.next_if(|point| **point == (hash, owner)).is_some() {
                continue;
            }
            let point = (hash, moved[owner as usize]);
            while let Some((hash, owner)) = added.next_if(|other| **other < point) {
                hashes.push(*hash);
                owners.push(*owner);
            }
            hashes.push(point.0);
            owners.push(point.1);
        }
        for (hash, owner) in added {
            hashes.push(*hash);
            owners.push(*owner);
        }
        (hashes, owners)
    }

    fn of_points(
        members: Arc<[Member]>,
        sizing: Sizing,
        points_per_weight: Option<u32>,
        size: RingSize,
        points: Vec<u32>,
        hashes: Vec<u64>,
        owners: Vec<u32>,
    ) -> Ring {
        let bits = hashes.len().max(2).ilog2() - 1;
        let shift = 64 - bits;
        let mut buckets = vec![0u32; (1 << bits) + 1];
        // Compute where each bucket starts in `hashes`: count the points of bucket i in `buckets[i + 1]`,
        // then take prefix sums.
        for hash in &hashes {
            buckets[hash.checked_shr(shift).unwrap_or(0) as usize + 1] += 1;
        }
        let mut before = 0;
        for bucket in &mut buckets {
            before += *bucket;
            *bucket = before;
        }
        Ring { members, sizing, points_per_weight, size, points, hashes, owners, buckets, shift }
    }
}

impl Placement for Ring {
    fn members(&self) -> &[Member] {
        &self.members
    }

    #[inline]
    fn owner(&self, hash: u64) -> Option<usize> {
        if self.hashes.is_empty() {
            return None;
        }
        Some(self.owners[self.point_of(hash)] as usize)
    }

    fn walk(&self, hash: u64) -> Box<dyn Iterator<Item = usize> + '_> {
        if self.hashes.is_empty() {
            return Box::new(std::iter::empty());
        }
        walk_from(&self.owners, self.point_of(hash), self.members.len())
    }
}

impl PartialEq for Ring {
    /// Compares the members and the points.
    fn eq(&self, other: &Ring) -> bool {
        self.members == other.members && self.hashes == other.hashes && self.owners == other.owners
    }
}

fn weights(members: &[Member]) -> Vec<u32> {
    members.iter().map(|member| member.weight).collect()
}

/// Appends a member's points. Point n is the hash of `{key}_{n}`. A point does not depend on the point count,
/// so raising the count leaves the existing points in place.
fn push_points(points: &mut Vec<Point>, key: &str, numbers: std::ops::Range<u32>, member: u32) {
    let mut text = String::with_capacity(key.len() + 11);
    text.push_str(key);
    text.push('_');
    for number in numbers {
        text.truncate(key.len() + 1);
        write!(text, "{number}").expect("writing to a String cannot fail");
        points.push((xxh64(text.as_bytes(), 0), member));
    }
}
