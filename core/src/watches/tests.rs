//! Tests the watch registry in isolation. Each test checks one rule of docs/reference/semantics.md, "Watches".

use std::sync::Arc;

use bytes::Bytes;

use super::*;
use crate::access::acl::{AclEntry, Permissions};
use crate::id::{Position, Zxid};
use crate::tree::znode::Stat;
use crate::watches::change::{Change, ChangeKind, EventBody, EventKind, Value, WatchEvent};

const ONE: WatcherId = WatcherId(1);
const TWO: WatcherId = WatcherId(2);

fn id(number: u64) -> WatchId {
    WatchId(number)
}

fn list(scheme_id: &str) -> Arc<[AclEntry]> {
    vec![AclEntry { permissions: Permissions::READ, scheme: "digest".into(), id: scheme_id.into() }].into()
}

fn change(kind: ChangeKind, path: &str) -> Change {
    Change {
        position: Position { zxid: Zxid(7), ordinal: 3 },
        kind,
        path: path.into(),
        stat: Stat { version: 5, ..Stat::default() },
        value: Value::Kept(Some(Bytes::from_static(b"secret"))),
        acl: list("node:x"),
        parent_acl: list("parent:x"),
    }
}

/// Returns the events of a change, each with its connection and the ACL that must grant READ.
fn events_of(watches: &mut Watches, change: &Change) -> Vec<(WatcherId, WatchEvent, Arc<[AclEntry]>)> {
    let mut events = Vec::new();
    watches.match_change(change, &mut |body, matched, acl| {
        events
            .extend(events_by_watcher(&body, matched).map(|(watcher, event)| (watcher, event, acl.clone())));
    });
    events
}

/// Triggers a change and returns the delivered events, each formatted as "watcher event path [watch ids]".
fn fire(watches: &mut Watches, kind: ChangeKind, path: &str) -> Vec<String> {
    let mut events = Vec::new();
    for (watcher, event, _) in events_of(watches, &change(kind, path)) {
        let ids: Vec<u64> = event.watches.iter().map(|id| id.0).collect();
        events.push(format!("{} {:?} {} {ids:?}", watcher.0, event.body.kind, event.body.path));
    }
    check(watches);
    events
}

/// Asserts that both indexes hold the same watches, and that the counts are correct.
fn check(watches: &Watches) {
    let mut by_path = Vec::new();
    for (path, entry) in &watches.paths {
        assert!(!entry.is_empty() && *path == entry.path);
        for kind in LISTS {
            by_path.extend(entry.list(kind).keys().map(|(watcher, id)| (*watcher, path.clone(), kind, *id)));
        }
    }
    let mut by_watcher = Vec::new();
    for (watcher, entry) in &watches.watchers {
        assert!(!entry.is_empty());
        by_watcher.extend(entry.iter().map(|watch| (*watcher, watch.path.clone(), watch.kind, watch.id)));
    }
    by_path.sort();
    by_watcher.sort();
    assert_eq!(by_path, by_watcher);
    assert_eq!(watches.count, by_path.len());
    assert_eq!(
        watches.recursive_by_length.values().sum::<usize>(),
        by_path.iter().filter(|watch| watch.2 == WatchKind::Recursive).count()
    );
}

#[test]
fn data_and_exists_watches_share_one_list() {
    let mut watches = Watches::default();
    assert!(watches.add(ONE, id(0), "/a", WatchKind::Data, false));
    assert!(!watches.add(ONE, id(0), "/a", WatchKind::Exists, false));
    assert!(watches.add(ONE, id(4), "/a", WatchKind::Exists, false));
    assert!(watches.contains(ONE, "/a", Some(WatchKind::Exists)));
    assert_eq!(fire(&mut watches, ChangeKind::DataChanged, "/a"), ["1 NodeDataChanged /a [0, 4]"]);
    assert!(fire(&mut watches, ChangeKind::DataChanged, "/a").is_empty());
    assert_eq!(watches.counts(), WatchCounts::default());
}

#[test]
fn a_delete_fires_one_event_for_a_data_and_a_child_watch() {
    let mut watches = Watches::default();
    watches.add(ONE, id(1), "/a", WatchKind::Data, false);
    watches.add(ONE, id(2), "/a", WatchKind::Child, false);
    watches.add(TWO, id(3), "/a", WatchKind::Child, false);
    watches.add(TWO, id(3), "/", WatchKind::Child, false);
    assert_eq!(
        fire(&mut watches, ChangeKind::Deleted, "/a"),
        ["1 NodeDeleted /a [1, 2]", "2 NodeDeleted /a [3]", "2 NodeChildrenChanged / [3]"]
    );
    assert_eq!(watches.counts(), WatchCounts::default());
}

#[test]
fn a_child_watch_fires_on_creations_and_deletions_only() {
    let mut watches = Watches::default();
    watches.add(ONE, id(1), "/a", WatchKind::Child, false);
    assert!(fire(&mut watches, ChangeKind::DataChanged, "/a").is_empty());
    assert!(fire(&mut watches, ChangeKind::DataChanged, "/a/b").is_empty());
    assert!(fire(&mut watches, ChangeKind::Created, "/a/b/c").is_empty());
    assert!(fire(&mut watches, ChangeKind::Created, "/ab").is_empty());
    assert_eq!(fire(&mut watches, ChangeKind::Created, "/a/b"), ["1 NodeChildrenChanged /a [1]"]);
    assert!(fire(&mut watches, ChangeKind::Deleted, "/a/b").is_empty());
}

#[test]
fn a_persistent_watch_fires_repeatedly_on_all_event_types() {
    let mut watches = Watches::default();
    watches.add(ONE, id(1), "/a", WatchKind::Persistent, false);
    assert_eq!(fire(&mut watches, ChangeKind::Created, "/a"), ["1 NodeCreated /a [1]"]);
    assert_eq!(fire(&mut watches, ChangeKind::DataChanged, "/a"), ["1 NodeDataChanged /a [1]"]);
    assert_eq!(fire(&mut watches, ChangeKind::Created, "/a/b"), ["1 NodeChildrenChanged /a [1]"]);
    assert!(fire(&mut watches, ChangeKind::DataChanged, "/a/b").is_empty());
    assert_eq!(fire(&mut watches, ChangeKind::Deleted, "/a"), ["1 NodeDeleted /a [1]"]);
    assert_eq!(watches.counts().watches, 1);
}

#[test]
fn a_recursive_watch_covers_the_subtree_without_children_changed() {
    for top in ["/", "/a"] {
        let mut watches = Watches::default();
        watches.add(ONE, id(1), top, WatchKind::Recursive, false);
        for path in ["/a", "/a/b", "/a/b/c"] {
            assert_eq!(fire(&mut watches, ChangeKind::Created, path), [format!("1 NodeCreated {path} [1]")]);
            let events = fire(&mut watches, ChangeKind::DataChanged, path);
            assert_eq!(events, [format!("1 NodeDataChanged {path} [1]")]);
            assert_eq!(fire(&mut watches, ChangeKind::Deleted, path), [format!("1 NodeDeleted {path} [1]")]);
        }
        assert_eq!(fire(&mut watches, ChangeKind::Created, "/ab").len(), usize::from(top == "/"));
    }
}

#[test]
fn overlapping_watches_of_one_connection_get_each_event_once() {
    let mut watches = Watches::default();
    watches.add(ONE, id(5), "/", WatchKind::Recursive, false);
    watches.add(ONE, id(4), "/a", WatchKind::Recursive, true);
    watches.add(ONE, id(3), "/a", WatchKind::Persistent, false);
    watches.add(ONE, id(3), "/a", WatchKind::Data, false);
    watches.add(TWO, id(9), "/a", WatchKind::Data, false);
    watches.add(ONE, id(2), "/", WatchKind::Persistent, false);
    assert_eq!(
        fire(&mut watches, ChangeKind::Deleted, "/a"),
        ["1 NodeDeleted /a [3, 4, 5]", "2 NodeDeleted /a [9]", "1 NodeChildrenChanged / [2]"]
    );
    assert_eq!(fire(&mut watches, ChangeKind::Created, "/a")[0], "1 NodeCreated /a [3, 4, 5]");
}

#[test]
fn removing_a_persistent_watch_leaves_one_shot_ones() {
    let mut watches = Watches::default();
    watches.add(ONE, id(0), "/a", WatchKind::Data, false);
    watches.add(ONE, id(0), "/a", WatchKind::Child, false);
    watches.add(ONE, id(0), "/a", WatchKind::Persistent, false);
    assert_eq!(watches.remove(ONE, None, "/a", Some(WatchKind::Persistent)), Ok(()));
    assert!(!watches.contains(ONE, "/a", Some(WatchKind::Persistent)));
    assert!(watches.contains(ONE, "/a", Some(WatchKind::Data)));
    assert!(watches.contains(ONE, "/a", Some(WatchKind::Child)));
    assert!(!watches.contains(ONE, "/a", Some(WatchKind::Recursive)));
    assert_eq!(watches.remove(ONE, None, "/a", None), Ok(()));
    assert!(!watches.contains(ONE, "/a", None));
    check(&watches);
}

#[test]
fn removing_a_missing_watch_is_rejected() {
    let mut watches = Watches::default();
    watches.add(ONE, id(1), "/a", WatchKind::Data, false);
    let rejections = [
        watches.remove(TWO, None, "/a", None),
        watches.remove(ONE, None, "/b", None),
        watches.remove(ONE, Some(id(2)), "/a", None),
        watches.remove(ONE, Some(id(1)), "/a", Some(WatchKind::Child)),
    ];
    for rejection in rejections {
        assert_eq!(rejection.map_err(|error| error.kind), Err(ErrorKind::NoWatcher));
    }
    assert_eq!(watches.remove(ONE, Some(id(1)), "/a", Some(WatchKind::Exists)), Ok(()));
    check(&watches);
}

#[test]
fn removing_a_connection_removes_its_watches() {
    let mut watches = Watches::default();
    for watcher in [ONE, TWO] {
        watches.add(watcher, id(1), "/a", WatchKind::Recursive, false);
        watches.add(watcher, id(2), "/a/b", WatchKind::Data, false);
    }
    watches.remove_watcher(ONE);
    watches.remove_watcher(ONE);
    check(&watches);
    assert_eq!(watches.counts(), WatchCounts { watches: 2, paths: 2, watchers: 1 });
    assert_eq!(fire(&mut watches, ChangeKind::Created, "/a/b"), ["2 NodeCreated /a/b [1, 2]"]);
}

#[test]
fn children_changed_uses_the_parent_acl_and_other_events_the_node_acl() {
    let mut watches = Watches::default();
    watches.add(ONE, id(1), "/a/b", WatchKind::Persistent, true);
    watches.add(ONE, id(2), "/a", WatchKind::Persistent, true);
    let mut events = Vec::new();
    let mut change = change(ChangeKind::Created, "/a/b");
    for _ in 0..2 {
        for (_, event, acl) in events_of(&mut watches, &change) {
            assert!(event.with_value);
            let EventBody { kind, stat, value, .. } = &*event.body;
            events.push((*kind, acl[0].id.clone(), stat.version, value.clone()));
        }
        change.acl = list("parent:x");
    }
    let secret = Value::Kept(Some(Bytes::from_static(b"secret")));
    let (created, children) = (EventKind::NodeCreated, EventKind::NodeChildrenChanged);
    assert_eq!(
        events,
        [
            (created, "node:x".to_owned(), 5, secret.clone()),
            (children, "parent:x".to_owned(), 0, Value::NotKept),
            (created, "parent:x".to_owned(), 5, secret),
            (children, "parent:x".to_owned(), 5, Value::NotKept),
        ]
    );
}

#[test]
fn a_fan_out_shares_one_body_and_is_ordered_by_watcher() {
    let mut watches = Watches::default();
    for watcher in (0..1000).rev() {
        watches.add(WatcherId(watcher), id(0), "/a", WatchKind::Data, false);
    }
    let events = events_of(&mut watches, &change(ChangeKind::DataChanged, "/a"));
    assert!(events.iter().map(|(watcher, ..)| watcher.0).eq(0..1000));
    assert!(events.iter().all(|(_, event, _)| Arc::ptr_eq(&event.body, &events[0].1.body)));
    check(&watches);
}

#[test]
fn replay_returns_the_same_events_as_a_live_watch() {
    let kinds = [ChangeKind::Created, ChangeKind::Deleted, ChangeKind::DataChanged];
    let watched =
        [WatchKind::Data, WatchKind::Exists, WatchKind::Child, WatchKind::Persistent, WatchKind::Recursive];
    for (kind, path, watch_kind, watch_path) in kinds.into_iter().flat_map(|kind| {
        let watched = ["/", "/a", "/a/b", "/a/b/c", "/ab"].into_iter().flat_map(move |path| {
            watched.into_iter().map(move |watch_kind| (kind, "/a/b", watch_kind, path))
        });
        watched.chain([(kind, "/a", WatchKind::Persistent, "/"), (kind, "/a", WatchKind::Child, "/")])
    }) {
        let change = change(kind, path);
        let mut watches = Watches::default();
        watches.add(ONE, id(8), watch_path, watch_kind, true);
        let live: Vec<_> =
            events_of(&mut watches, &change).into_iter().map(|(_, event, acl)| (event, acl)).collect();
        let replayed = Watches::replay(id(8), watch_path, watch_kind, true, &change);
        assert_eq!(live, replayed, "{kind:?} {path} {watch_kind:?} {watch_path}");
        assert!(live.len() <= 1);
    }
}

#[test]
fn rearming_derives_the_event_from_the_stat() {
    let stat = Stat { mzxid: Zxid(5), pzxid: Zxid(8), ..Stat::default() };
    let table = [
        (WatchKind::Data, None, 9, Some(EventKind::NodeDeleted)),
        (WatchKind::Data, Some(&stat), 4, Some(EventKind::NodeDataChanged)),
        (WatchKind::Data, Some(&stat), 5, None),
        (WatchKind::Exists, None, 0, None),
        (WatchKind::Exists, Some(&stat), 9, Some(EventKind::NodeCreated)),
        (WatchKind::Child, None, 9, Some(EventKind::NodeDeleted)),
        (WatchKind::Child, Some(&stat), 7, Some(EventKind::NodeChildrenChanged)),
        (WatchKind::Child, Some(&stat), 8, None),
        (WatchKind::Persistent, None, 0, None),
        (WatchKind::Recursive, Some(&stat), 0, None),
    ];
    for (kind, stat, since, expected) in table {
        assert_eq!(rearm(kind, stat, Zxid(since)), expected, "{kind:?} {stat:?} since {since}");
    }
}

#[test]
fn listings_are_sorted_and_have_no_duplicates() {
    let mut watches = Watches::default();
    watches.add(TWO, id(1), "/b", WatchKind::Data, false);
    watches.add(TWO, id(1), "/a", WatchKind::Data, false);
    watches.add(TWO, id(2), "/a", WatchKind::Child, false);
    watches.add(ONE, id(1), "/b", WatchKind::Recursive, false);
    assert_eq!(watches.counts(), WatchCounts { watches: 4, paths: 2, watchers: 2 });
    assert_eq!(watches.count_of(TWO), 3);
    assert_eq!(
        watches.by_watcher(),
        [(ONE, vec![Arc::from("/b")]), (TWO, vec![Arc::from("/a"), Arc::from("/b")])]
    );
    assert_eq!(watches.by_path(), [(Arc::from("/a"), vec![TWO]), (Arc::from("/b"), vec![ONE, TWO])]);
    assert_eq!(
        watches.paths_of(TWO),
        [
            ("/a".to_owned(), WatchKind::Data, id(1)),
            ("/a".to_owned(), WatchKind::Child, id(2)),
            ("/b".to_owned(), WatchKind::Data, id(1)),
        ]
    );
}

#[test]
fn watches_are_limited_per_connection() {
    let mut watches = Watches::default();
    let (greedy, other) = (WatcherId(1), WatcherId(2));
    for number in 0..WATCHES_MAX {
        watches.check_watch_limit(greedy, 1).expect("the connection is below the limit");
        watches.add(greedy, WatchId(0), &format!("/{number}"), WatchKind::Exists, false);
    }
    let rejected = watches.check_watch_limit(greedy, 1).expect_err("the connection is at the limit");
    assert_eq!(rejected.kind, ErrorKind::TooLarge);
    watches.check_watch_limit(other, WATCHES_MAX).expect("the limit is per connection");
    watches.remove(greedy, None, "/0", None).expect("the watch exists");
    watches.check_watch_limit(greedy, 1).expect("the connection is below the limit again");
}

#[test]
fn removing_watches_shrinks_the_maps() {
    let mut watches = Watches::default();
    for number in 0..50_000 {
        watches.add(ONE, id(0), &format!("/{number}"), WatchKind::Data, false);
    }
    for number in 10..50_000 {
        watches.remove(ONE, None, &format!("/{number}"), None).expect("the watch exists");
    }
    assert!(watches.paths.capacity() < 2 * SHRINK_CAPACITY_MIN, "{}", watches.paths.capacity());
    assert!(
        watches.watchers[&ONE].capacity() < 2 * SHRINK_CAPACITY_MIN,
        "{}",
        watches.watchers[&ONE].capacity()
    );
    check(&watches);
}

#[test]
fn watch_memory_is_limited_per_client_and_in_total() {
    let (three, own) = (WatcherId(3), WatcherId(4));
    let mut watches = Watches::default();
    watches.limit_memory(3_000, 2_000);
    for (watcher, host) in [(ONE, 1), (TWO, 1), (three, 2)] {
        watches.set_payer(watcher, std::net::IpAddr::from([10, 0, 0, host]).into());
    }
    let path = format!("/{}", "x".repeat(1_000));
    let rejection = |watches: &Watches, watcher| {
        watches.check_memory(watcher, [path.as_str()]).err().map(|error| error.kind)
    };
    watches.add(ONE, id(1), &path, WatchKind::Exists, false);
    assert_eq!(rejection(&watches, TWO), Some(ErrorKind::TooLarge), "connections share their client's limit");
    assert_eq!(rejection(&watches, three), Some(ErrorKind::Overloaded));
    assert_eq!(rejection(&watches, own), None);
    fire(&mut watches, ChangeKind::Created, &path);
    assert_eq!(rejection(&watches, TWO), None, "a watch that has fired is released");
    watches.add(TWO, id(1), &path, WatchKind::Persistent, false);
    watches.remove_watcher(TWO);
    assert_eq!(rejection(&watches, ONE), None, "a connection's watches are released with it");
}
