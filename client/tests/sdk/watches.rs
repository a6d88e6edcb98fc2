//! Tests that watches neither lose nor repeat events, across reconnects and with slow listeners.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::support::Fake;
use quorate::{CreateMode, Error, ErrorKind, EventKind, NodeEvent, Position, Value, Watch, WatchEvent, Zxid};
use quorate_core::access::acl::AclEntry;
use quorate_core::cluster::settings::Setting;
use quorate_core::operations::command::{Create, Operation};

async fn next(watch: &mut Watch) -> NodeEvent {
    let item = tokio::time::timeout(Duration::from_secs(5), watch.next())
        .await
        .expect("an event should arrive in time");
    match item.expect("the watch should be open").expect("no error is expected") {
        WatchEvent::Node(event) => event,
        WatchEvent::Gap(position) => panic!("unexpected watch gap at {position:?}"),
    }
}

fn set(path: &str, data: &str) -> Operation {
    Operation::SetData { path: path.into(), data: Some(data.to_string().into()), version: -1 }
}

fn create(path: &str) -> Operation {
    Operation::Create(Create {
        path: path.into(),
        data: None,
        acl: AclEntry::open(),
        mode: CreateMode::Persistent,
    })
}

fn text(event: &NodeEvent) -> &str {
    let Some(Value::Kept(Some(data))) = &event.value else { panic!("no value: {event:?}") };
    std::str::from_utf8(data).expect("the value is UTF-8")
}

async fn wait_for_no_watches(fake: &Fake) {
    let gone = async {
        while fake.member.watches() > 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(5), gone).await.expect("the watches should be removed in time");
}

#[tokio::test]
async fn a_watch_overtaken_by_a_later_write_is_not_registered() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    client.create("/w", "0").await.expect("create should succeed");
    let start = Position::after(fake.member.zxid());
    fake.member.faults.drop_responses.store(true, Ordering::SeqCst);
    let once = client.get("/w").and_watch().send();
    let persistent = client.watch("/w").send();
    let positioned = client.watch("/w").since(start).send();
    let set = client.set("/w", "1").send();
    while fake.member.received_writes().len() < 2 {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    fake.member.faults.drop_responses.store(false, Ordering::SeqCst);
    fake.member.cut();

    // Both watches must fail: registering them after the reconnect would miss the write that was sent after
    // them.
    assert_eq!(once.await.expect_err("a later write was applied"), Error::Overtaken);
    assert_eq!(persistent.await.expect_err("a later write was applied"), Error::Overtaken);
    set.await.expect("set should succeed");
    // The watch with an explicit start position can be retried safely.
    let mut positioned = positioned.await.expect("watch should succeed");
    let item =
        positioned.next().await.expect("the watch should be open").expect("the session should be alive");
    assert!(matches!(item, WatchEvent::Node(event) if event.kind == EventKind::NodeDataChanged));
    assert_eq!(fake.member.watches(), 1, "the failed watches must not stay registered");
    drop(positioned);
    wait_for_no_watches(&fake).await;
}

#[tokio::test]
async fn a_persistent_watch_reports_all_four_event_kinds() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    let mut watch = client.watch("/w").await.expect("watch should succeed");
    client.create("/w", "").await.expect("create should succeed");
    client.create("/w/c", "").await.expect("create should succeed");
    client.set("/w", "x").await.expect("set should succeed");
    client.delete_recursive("/w").await.expect("delete should succeed");
    let mut kinds = Vec::new();
    for _ in 0..5 {
        let event = next(&mut watch).await;
        assert_eq!((event.path.as_str(), &event.value), ("/w", &None));
        kinds.push(event.kind);
    }
    use EventKind::*;
    assert_eq!(kinds, [NodeCreated, NodeChildrenChanged, NodeDataChanged, NodeChildrenChanged, NodeDeleted]);
}

#[tokio::test]
async fn an_event_comes_before_the_reply_that_shows_its_change() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    client.create("/w", "").await.expect("create should succeed");
    let (_, mut changed) = client.get("/w").and_watch().await.expect("read should succeed");
    client.set("/w", "x").await.expect("set should succeed");
    let ready = futures_util::FutureExt::now_or_never(&mut changed);
    assert_eq!(
        ready.expect("the event should precede the response").expect("an update should arrive").kind,
        EventKind::NodeDataChanged
    );
}

#[tokio::test]
async fn a_watch_resumes_without_loss_or_duplicates() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    client.create("/w", "").await.expect("create should succeed");
    let mut watch = client.watch("/w").with_value().await.expect("watch should succeed");
    let mut expected = 0;
    for round in 0..10 {
        // Write before, during and after a disconnect.
        for phase in 0..3 {
            if phase == 1 {
                fake.member.cut();
            }
            for _ in 0..round {
                fake.member.write(set("/w", &expected.to_string()));
                expected += 1;
            }
        }
        client.exists("/w").await.expect("the client should reconnect");
    }
    let mut last = Position::default();
    for number in 0..expected {
        let event = next(&mut watch).await;
        assert_eq!(text(&event), number.to_string());
        assert!(event.position > last);
        last = event.position;
    }
    client.set("/w", "end").await.expect("set should succeed");
    assert_eq!(text(&next(&mut watch).await), "end", "no event is delivered twice");
}

#[tokio::test]
async fn a_quiet_watch_advances_with_the_heartbeats() {
    let fake = Fake::start_on_simulated_time().await;
    let client = fake.client_with_timeout(Duration::from_millis(600)).await;
    client.create("/quiet", "").await.expect("create should succeed");
    let mut watch = client.watch("/quiet").await.expect("watch should succeed");
    client.create("/busy", "").await.expect("create should succeed");
    for number in 0..50 {
        fake.member.write(set("/busy", &format!("{number:01000}")));
    }
    // Heartbeats advance the idle watch's position, so truncating the change log afterwards causes no gap.
    tokio::time::sleep(Duration::from_millis(700)).await;
    fake.member.write(Operation::Set(Setting::ChangeLogBytes(1)));
    fake.member.cut();
    client.exists("/").await.expect("the client should reconnect");
    fake.member.write(set("/quiet", "x"));
    assert_eq!(next(&mut watch).await.kind, EventKind::NodeDataChanged);
}

#[tokio::test]
async fn a_gap_is_reported_and_later_events_are_delivered() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    client.create("/w", "").await.expect("create should succeed");
    let mut watch = client.watch("/w").with_value().await.expect("watch should succeed");
    fake.member.write(Operation::Set(Setting::ChangeLogBytes(1)));
    fake.member.cut();
    for number in 0..10 {
        fake.member.write(set("/w", &number.to_string()));
    }
    let item = watch.next().await.expect("the watch should be open").expect("the session should be alive");
    let WatchEvent::Gap(position) = item else { panic!("not a gap: {item:?}") };
    let node = client.get("/w").await.expect("read should succeed");
    assert_eq!(node.data.as_deref(), Some(&b"9"[..]));
    assert!(Position::after(node.zxid) >= position);
    client.set("/w", "after").await.expect("set should succeed");
    assert_eq!(text(&next(&mut watch).await), "after");
}

#[tokio::test]
async fn a_watch_can_start_at_any_position_in_the_change_log() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    client.create("/w", "").await.expect("create should succeed");
    let node = client.get("/w").await.expect("read should succeed");
    client.set("/w", "1").await.expect("set should succeed");
    client.set("/w", "2").await.expect("set should succeed");
    let since = Position::after(node.zxid);
    let mut watch = client.watch("/w").since(since).with_value().await.expect("watch should succeed");
    assert_eq!(text(&next(&mut watch).await), "1");
    assert_eq!(text(&next(&mut watch).await), "2");

    fake.member.write(Operation::Set(Setting::ChangeLogBytes(1)));
    fake.member.write(set("/w", "3"));
    fake.member.write(set("/w", "4"));
    let rejected =
        client.watch("/w").since(Position::after(Zxid(1))).await.expect_err("the change log was truncated");
    assert_eq!(rejected.kind(), ErrorKind::WatchGap);
}

#[tokio::test]
async fn a_slow_listener_catches_up_without_loss() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    client.create("/w", "").await.expect("create should succeed");
    let mut watch = client.watch("/w").with_value().capacity(3).await.expect("watch should succeed");
    for number in 0..100 {
        client.set("/w", number.to_string()).await.expect("set should succeed");
    }
    for number in 0..100 {
        assert_eq!(text(&next(&mut watch).await), number.to_string());
    }
    client.set("/w", "end").await.expect("set should succeed");
    assert_eq!(text(&next(&mut watch).await), "end");
}

#[tokio::test]
async fn a_long_replay_passes_through_a_small_queue() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    let created = client.create("/w", "").await.expect("create should succeed");
    for number in 0..50 {
        client.set("/w", number.to_string()).await.expect("set should succeed");
    }
    let since = Position::after(created.stat.czxid);
    let mut watch =
        client.watch("/w").since(since).with_value().capacity(4).await.expect("watch should succeed");
    for number in 0..50 {
        assert_eq!(text(&next(&mut watch).await), number.to_string());
    }
    client.set("/w", "end").await.expect("set should succeed");
    assert_eq!(text(&next(&mut watch).await), "end");
    assert_eq!(fake.member.watches(), 1);
}

#[tokio::test]
async fn a_slow_listener_catches_up_across_a_lost_connection() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    client.create("/w", "").await.expect("create should succeed");
    let mut watch = client.watch("/w").with_value().capacity(2).await.expect("watch should succeed");
    for number in 0..20 {
        if number % 7 == 3 {
            fake.member.cut();
        }
        client.set("/w", number.to_string()).await.expect("set should succeed");
    }
    for number in 0..20 {
        assert_eq!(text(&next(&mut watch).await), number.to_string());
    }
}

#[tokio::test]
async fn one_shot_watches_fire_once_even_if_the_connection_was_down() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    client.create("/w", "").await.expect("create should succeed");
    let (_, data) = client.get("/w").and_watch().await.expect("read should succeed");
    let (stat, missing) = client.exists("/new").and_watch().await.expect("request should succeed");
    assert!(stat.is_none());
    let (_, children) = client.list("/w").and_watch().await.expect("list should succeed");
    fake.member.cut();
    fake.member.write(set("/w", "x"));
    fake.member.write(create("/new"));
    fake.member.write(create("/w/child"));
    assert_eq!(data.await.expect("an update should arrive").kind, EventKind::NodeDataChanged);
    assert_eq!(missing.await.expect("an update should arrive").kind, EventKind::NodeCreated);
    assert_eq!(children.await.expect("an update should arrive").kind, EventKind::NodeChildrenChanged);
}

#[tokio::test]
async fn a_dropped_watch_is_removed_at_the_member() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    client.create("/w", "").await.expect("create should succeed");
    let watch = client.watch("/w").await.expect("watch should succeed");
    let (_, changed) = client.get("/w").and_watch().await.expect("read should succeed");
    assert_eq!(fake.member.watches(), 2);
    drop(watch);
    drop(changed);
    wait_for_no_watches(&fake).await;
    // Drop a watch while it is being re-registered after a disconnect.
    let watch = client.watch("/w").await.expect("watch should succeed");
    fake.member.cut();
    drop(watch);
    client.exists("/").await.expect("the client should reconnect");
    wait_for_no_watches(&fake).await;
    // Drop a watch before its registration completes. It must be removed too.
    drop(client.watch("/w").send());
    client.exists("/").await.expect("exists should succeed");
    wait_for_no_watches(&fake).await;
}

#[tokio::test]
async fn a_pinned_watch_ends_with_its_session() {
    let fake = Fake::start().await;
    let client = fake.client().await.pinned();
    let mut watch = client.watch("/").recursive().await.expect("watch should succeed");
    fake.member.expire(client.session_id());
    assert_eq!(watch.next().await, Some(Err(quorate::Error::SessionExpired)));
    assert_eq!(watch.next().await, None);
}

#[tokio::test]
async fn each_of_many_watches_receives_an_event_once() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    client.create("/w", "").await.expect("create should succeed");
    let mut watches = Vec::new();
    for number in 0..10 {
        let call = client.watch("/w");
        watches.push(
            if number % 2 == 0 { call.recursive().await } else { call.await }.expect("watch should succeed"),
        );
    }
    client.set("/w", "1").await.expect("set should succeed");
    fake.member.cut();
    client.set("/w", "2").await.expect("set should succeed");
    for watch in &mut watches {
        assert_eq!(next(watch).await.stat.version, 1);
        assert_eq!(next(watch).await.stat.version, 2);
        assert!(futures_util::FutureExt::now_or_never(watch.next()).is_none());
    }
}
