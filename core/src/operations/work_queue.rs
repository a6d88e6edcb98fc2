//! The nodes of a work queue, which all libraries share.
//!
//! An item is a persistent sequential child of the queue's node. A consumer keeps others from the item by creating its
//! *delivery*, an ephemeral child. So the item returns to its place when the consumer's session ends.

use crate::tree::znode::Stat;

/// Precedes the sequence number in an item's name.
pub const ITEM: &str = "item-";
/// The name of an item's delivery.
pub const DELIVERY: &str = "delivery";

/// Returns how often the item with this `stat` has been delivered, including its current delivery.
pub fn attempt(stat: &Stat) -> u32 {
    // The version counts the creation and the deletion of each delivery.
    stat.cversion.unsigned_abs().div_ceil(2)
}
