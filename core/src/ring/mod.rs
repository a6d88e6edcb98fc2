//! Maps keys to service instances with consistent hashing. In this module, the instances are called
//! *members*.
//!
//! - [`Ring`] is the default algorithm. It builds the same ring as gRPC's `ring_hash` (gRFC A42, with XXH64),
//!   so that the SDK, gRPC's xDS client and Envoy choose the same instance.
//! - [`size`] computes how many points each member gets on the ring.
//! - [`reproduce`] finds the parameters from which gRPC and Envoy build a given ring.
//! - [`Maglev`], [`Rendezvous`] and [`Jump`] are alternatives to the ring. All four implement [`Placement`].
//! - [`bounded`] computes a limit on each member's load, for any of the algorithms.
//! - [`movement`] measures how many keys move when the members change, and [`picture`] draws a ring as SVG.
//!
//! Invariants:
//! - the order in which members are given does not matter: they are sorted by id;
//! - results do not depend on the machine: the code uses only integers and basic floating-point operations;
//! - a placement never changes after it is built, so readers share it without a lock.
//!
//! [`crate::registry`] decides which instances take part.

pub mod bounded;
mod consistent;
mod jump;
mod maglev;
pub mod movement;
pub mod picture;
mod rendezvous;
pub mod reproduce;
pub mod size;

use std::sync::Arc;

use xxhash_rust::xxh64::xxh64;

pub use consistent::Ring;
pub use jump::Jump;
pub use maglev::Maglev;
pub use rendezvous::Rendezvous;
pub use size::{RingSize, Sizing};

/// A member of a placement: a target that can own keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Member {
    /// The member's unique id. Members are sorted by it.
    pub id: Arc<str>,
    /// The string that is hashed to place the member: `address:port`, or the instance's id.
    pub key: Arc<str>,
    /// The member's weight relative to the others. 0 is treated as 1.
    pub weight: u32,
}

impl Member {
    /// Creates a member. A weight of 0 is raised to 1.
    pub fn new(id: impl Into<Arc<str>>, key: impl Into<Arc<str>>, weight: u32) -> Member {
        Member { id: id.into(), key: key.into(), weight: weight.max(1) }
    }
}

/// Sorts members by id. Of several members with the same id, only the first is kept.
pub fn sorted(members: impl IntoIterator<Item = Member>) -> Arc<[Member]> {
    let mut members: Vec<Member> = members.into_iter().collect();
    members.sort_by(|a, b| a.id.cmp(&b.id));
    members.dedup_by(|later, earlier| later.id == earlier.id);
    for member in &mut members {
        member.weight = member.weight.max(1);
    }
    members.into()
}

/// Hashes a key with XXH64 and seed 0, as gRPC does for a request header.
pub fn hash_key(key: impl AsRef<[u8]>) -> u64 {
    xxh64(key.as_ref(), 0)
}

/// An algorithm that maps each hash to an owning member.
///
/// An implementation must return the same owner for the same members and hash on every machine, and
/// [`Placement::walk`] must start with that owner.
pub trait Placement: Send + Sync {
    /// Returns the members, sorted by id. Owners are indexes into this slice.
    fn members(&self) -> &[Member];

    /// Returns the owner of a hash, or `None` if there are no members.
    fn owner(&self, hash: u64) -> Option<usize>;

    /// Returns all members in failover order for this hash, starting with the owner.
    fn walk(&self, hash: u64) -> Box<dyn Iterator<Item = usize> + '_>;

    /// Returns up to `count` distinct members for a hash: its owner, followed by the fallbacks in order.
    fn replicas(&self, hash: u64, count: usize) -> Vec<usize> {
        self.walk(hash).take(count).collect()
    }
}

/// The available placement algorithms.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Algorithm {
    /// A consistent hash ring; see [`Ring`].
    #[default]
    Ring,
    /// Maglev hashing; see [`Maglev`].
    Maglev,
    /// Weighted rendezvous hashing; see [`Rendezvous`].
    Rendezvous,
    /// Jump consistent hashing; see [`Jump`].
    Jump,
}

impl Algorithm {
    /// All placement algorithms.
    pub const ALL: [Algorithm; 4] =
        [Algorithm::Ring, Algorithm::Maglev, Algorithm::Rendezvous, Algorithm::Jump];

    /// Returns the algorithm's lowercase name.
    pub fn name(self) -> &'static str {
        match self {
            Algorithm::Ring => "ring",
            Algorithm::Maglev => "maglev",
            Algorithm::Rendezvous => "rendezvous",
            Algorithm::Jump => "jump",
        }
    }

    /// Builds a placement with this algorithm. Only [`Algorithm::Ring`] uses `sizing`.
    pub fn build(self, members: impl IntoIterator<Item = Member>, sizing: Sizing) -> Box<dyn Placement> {
        match self {
            Algorithm::Ring => Box::new(Ring::new(members, sizing)),
            Algorithm::Maglev => Box::new(Maglev::new(members)),
            Algorithm::Rendezvous => Box::new(Rendezvous::new(members)),
            Algorithm::Jump => Box::new(Jump::new(members)),
        }
    }
}

/// Returns each member once, in the order in which the circular table `owners` names them from index `start`.
fn walk_from(owners: &[u32], start: usize, members: usize) -> Box<dyn Iterator<Item = usize> + '_> {
    let mut visited = Visited::with_members(members);
    let owners = owners[start..].iter().chain(&owners[..start]).map(|owner| *owner as usize);
    Box::new(owners.filter(move |owner| visited.is_new(*owner)).take(members))
}

/// A bit set of the members that [`Placement::walk`] has already returned.
#[derive(Debug)]
struct Visited {
    words: Vec<u64>,
}

impl Visited {
    fn with_members(members: usize) -> Visited {
        Visited { words: vec![0; members.div_ceil(64)] }
    }

    /// Marks a member as visited, and returns whether this is its first visit.
    fn is_new(&mut self, member: usize) -> bool {
        let (word, bit) = (&mut self.words[member / 64], 1 << (member % 64));
        let is_new = *word & bit == 0;
        *word |= bit;
        is_new
    }
}
