//! Consistent hashing with bounded loads (Mirrokni, Thorup & Zadimoghaddam 2016), on top of any placement.
//!
//! With m keys, n members and a load factor c, no member gets more than ⌈c·m/n⌉ keys. With weights, a member
//! of weight w out of a total of W gets at most ⌈c·m·w/W⌉. If a key's owner is at capacity, the key goes to
//! the next member in the key's failover order.

/// The load factor in thousandths: the maximum load of a member relative to the mean load. At least 1000.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Slack(u32);

impl Default for Slack {
    /// Returns a load factor that allows a member 25 % more than the mean load.
    fn default() -> Slack {
        Slack(1250)
    }
}

impl Slack {
    /// Creates a load factor from thousandths. Values below 1000 are raised to 1000, because otherwise the
    /// members' total capacity would be less than the number of keys.
    pub fn permille(permille: u32) -> Slack {
        Slack(permille.max(1000))
    }

    /// Returns the maximum load of a member with this weight. `placed` is the total load, including the key
    /// being placed.
    pub fn capacity(self, placed: u64, weight: u32, total_weight: u64) -> u64 {
        let target = u128::from(self.0) * u128::from(placed) * u128::from(weight);
        target.div_ceil(1000 * u128::from(total_weight.max(1))) as u64
    }
}
