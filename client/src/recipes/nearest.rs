//! Finds the nodes just ahead of a client's own node in a lock's wait queue, without reading the whole queue.
//!
//! The server lists children in name order. For nodes that this SDK created, that is also queue order, so it
//! is enough to list the few names just before the client's own.
//!
//! Other client libraries name their nodes differently. To detect such nodes, the same atomic read also lists
//! the front of the queue, and any name that sorts after all of this SDK's names. If the read finds a node
//! from another library, the caller must read the whole queue.

use quorate_core::operations::command::{CONTENDER, queue_number};

use crate::calls::{Children, lists};
use crate::client::Client;
use crate::pending::Pending;

/// How far back a client that waits for a lock searches for the two nodes just ahead of its own, counted in
/// sequence numbers.
pub(super) const NEAR: u32 = 32;
/// A name that sorts after every name that this SDK gives to the nodes in a lock's wait queue (`lock-`
/// followed by digits).
pub(super) const AFTER_ALL: &str = "lock-:";

/// Queues an atomic read that lists a few short ranges of the lock's wait queue under `parent`.
/// `predecessors_in` uses the result to find the nodes just ahead of the node with sequence number `own`.
pub(super) fn list_pages(client: &Client, parent: &str, own: u32, count: u32) -> Pending<Vec<Children>> {
    lists(client, &pages(own, count).map(|(after, limit)| client.list(parent).after(after).limit(limit)))
}

/// Returns the three ranges of a lock's wait queue that must be listed to find the nodes just ahead of
/// sequence number `own`. Each range is a name to start after, and a limit. The ranges cover:
/// - the front of the queue;
/// - names that sort after all of this SDK's names, which reveal nodes from other client libraries;
/// - the nodes just before `own`.
fn pages(own: u32, count: u32) -> [(String, u32); 3] {
    let span = NEAR.max(count.saturating_mul(2));
    let near = format!("{CONTENDER}{:010}", own.saturating_sub(span).saturating_sub(1));
    [(String::new(), count.saturating_add(1)), (AFTER_ALL.to_owned(), 1), (near, span)]
}

/// Returns the names of the `count` nodes just ahead of sequence number `own` in a lock's wait queue, or fewer if
/// fewer are ahead. `lists` holds the responses to `list_pages`. Returns `None` if they are not enough to
/// find them, in which case the caller must read the whole queue.
pub(super) fn predecessors_in(lists: &[Children], own: u32, count: u32) -> Option<Vec<String>> {
    let [first, foreign, near] = lists else { return None };
    if !first.children.first().is_some_and(|child| is_sdk_name(&child.name)) || !foreign.children.is_empty() {
        return None;
    }
    let before = |list: &Children| -> Vec<String> {
        let names = list.children.iter().map(|child| &child.name);
        names.filter(|name| queue_number(name).is_some_and(|number| number < own)).cloned().collect()
    };
    let at_front = before(first);
    if at_front.len() < first.children.len() {
        return Some(at_front);
    }
    let mut near = before(near);
    let surplus = near.len().checked_sub(count as usize)?;
    Some(near.split_off(surplus))
}

pub(super) fn is_sdk_name(name: &str) -> bool {
    let number = name.strip_prefix(CONTENDER);
    number.is_some_and(|number| number.len() == 10 && number.bytes().all(|byte| byte.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use quorate_core::id::Zxid;
    use quorate_core::operations::reply::Child;
    use quorate_core::tree::znode::Stat;

    use super::*;

    /// Runs the predecessor search for contender `own` on a simulated queue whose children are `names`.
    fn predecessors(mut names: Vec<String>, own: u32) -> Option<Vec<String>> {
        names.sort_unstable();
        let page = |(after, limit): (String, u32)| {
            let names = names.iter().filter(|name| **name > after).take(limit as usize);
            let children = names.map(|name| Child { name: name.clone(), stat: None, data: None }).collect();
            Children { children, stat: Stat::default(), more: false, zxid: Zxid(1) }
        };
        predecessors_in(&pages(own, 2).map(page), own, 2)
    }

    fn sdk_names(numbers: impl IntoIterator<Item = u32>) -> Vec<String> {
        numbers.into_iter().map(|number| format!("lock-{number:010}")).collect()
    }

    #[test]
    fn three_lists_find_the_two_nearest_predecessors() {
        assert_eq!(predecessors(sdk_names(7..4000), 7), Some(vec![]));
        assert_eq!(predecessors(sdk_names(7..4000), 8), Some(sdk_names([7])));
        assert_eq!(predecessors(sdk_names(7..4000), 9), Some(sdk_names([7, 8])));
        assert_eq!(predecessors(sdk_names(0..4000), 3999), Some(sdk_names([3997, 3998])));
        assert_eq!(predecessors(sdk_names([0, 1, 2, 9]), 9), Some(sdk_names([1, 2])));
        assert_eq!(
            predecessors(sdk_names([5, 900]), 900),
            Some(sdk_names([5])),
            "the only predecessor is at the front"
        );
        assert_eq!(
            predecessors(sdk_names([5, 6, 7, 900]), 900),
            None,
            "the predecessors are outside the search window"
        );
    }

    #[test]
    fn with_a_contender_of_another_client_the_whole_queue_is_read() {
        for foreign in
            ["_c_5f-lock-0000000001", "5f0a__lock__0000000001", "x-lock-0000000001", "lock--2147483647"]
        {
            let mut names = sdk_names(2..9);
            names.push(foreign.to_owned());
            assert_eq!(predecessors(names, 2), None, "{foreign}");
        }
    }
}
