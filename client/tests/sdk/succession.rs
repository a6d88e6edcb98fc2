//! Tests of what continues after a session has expired, and of what must not.

use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate::recipes::{Election, Group, Lock, TreeCache};
use quorate::registry::Instance;
use quorate::{Client, CreateMode, Error, ErrorKind, SessionState, WatchEvent};
use tokio::sync::mpsc;

use crate::support::Fake;

async fn expire(fake: &Fake, client: &Client) {
    let ended = client.pinned().ended();
    fake.member.expire(client.session_id());
    assert_eq!(ended.await, Error::SessionExpired);
}

#[tokio::test]
async fn calls_watches_caches_and_followers_continue_in_the_next_session() {
    let fake = Fake::start().await;
    let (client, other) = (fake.client().await, fake.client().await);
    let (pinned, first) = (client.pinned(), client.session_id());
    client.create("/a", "0").await.expect("created");
    let registration =
        other.registry().register("web", Instance::new("a", "10.0.0.1", 80)).await.expect("registered");
    let mut watch = client.watch("/a").await.expect("watched");
    let mut cache = TreeCache::start(&client, "/a").await.expect("started");
    let mut follower = client.registry().follow("web").await.expect("followed");

    fake.member.faults.reject_connects.store(true, Ordering::SeqCst);
    expire(&fake, &client).await;
    assert!(cache.is_stale() && follower.is_stale());
    let missed = other.set("/a", "1").await.expect("set").mzxid;
    registration.deregister().await.expect("deregistered");
    let write = client.create("/b", "").send();
    fake.member.faults.reject_connects.store(false, Ordering::SeqCst);

    write.await.expect("it succeeds");
    assert_ne!(client.session_id(), first);
    assert!(matches!(watch.next().await, Some(Ok(WatchEvent::Node(event))) if event.position.zxid == missed));
    while cache.changed().await.expect("a change") < missed {}
    assert_eq!(follower.changed().await.expect("a change").entries().len(), 0);
    assert!(!cache.is_stale() && !follower.is_stale());
    assert_eq!(pinned.get("/a").await, Err(Error::SessionExpired));
}

#[tokio::test]
async fn writes_fail_while_the_program_holds_a_lost_guard() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    let guard = Lock::new(&client, "/lock").acquire().await.expect("acquired").monitored();
    expire(&fake, &client).await;

    client.exists("/").await.expect("read");
    assert_eq!(client.create("/a", "").await, Err(Error::SessionExpired));
    assert_eq!(*client.state().borrow(), SessionState::Expired);
    client.ensure_session().await.expect("a session").create("/b", "").await.expect("created");
    assert_eq!(client.create("/a", "").await, Err(Error::SessionExpired), "another clone has recovered");
    drop(guard);
    client.create("/a", "").await.expect("created");
}

#[tokio::test]
async fn a_write_that_was_queued_under_a_lock_stays_in_its_session() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    let guard = Lock::new(&client, "/lock").acquire().await.expect("acquired");
    fake.member.faults.reject_connects.store(true, Ordering::SeqCst);
    fake.member.cut();
    client.state().wait_for(|state| *state == SessionState::Suspended).await.expect("the state arrives");
    let (write, read) = (client.create("/a", "").send(), client.exists("/a").into_future());
    drop(guard);
    fake.member.expire(client.session_id());
    fake.member.faults.reject_connects.store(false, Ordering::SeqCst);
    assert_eq!((write.await, read.await), (Err(Error::SessionExpired), Ok(None)));
}

#[tokio::test]
async fn the_loss_of_a_node_without_a_guard_stops_the_client() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    client.create("/gone", "").mode(CreateMode::Ephemeral).await.expect("created");
    client.transaction().delete("/gone").await.expect("deleted");
    expire(&fake, &client).await;
    client.create("/mine", "").mode(CreateMode::Ephemeral).await.expect("created");
    let mut watch = client.watch("/other").await.expect("watched");
    expire(&fake, &client).await;

    assert_eq!(watch.next().await, Some(Err(Error::SessionExpired)));
    let recovered = client.ensure_session().await.expect("a session");
    assert_eq!(client.exists("/mine").await, Err(Error::SessionExpired));

    let registration =
        recovered.registry().register("web", Instance::new("a", "10.0.0.1", 80)).await.expect("registered");
    expire(&fake, &recovered).await;
    assert_eq!(recovered.exists("/mine").await, Err(Error::SessionExpired));
    drop(registration);
    assert_eq!(recovered.exists("/mine").await, Ok(None));
}

#[tokio::test]
async fn a_leader_s_job_is_dropped_at_a_loss_and_starts_again() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    let (started, mut terms) = mpsc::unbounded_channel();
    let election = Election::new(&client, "/leader");
    let leading = tokio::spawn(async move {
        let job = |token| {
            let (finish, finished) = tokio::sync::oneshot::channel();
            started.send((token, finish)).expect("it succeeds");
            async { finished.await.expect("it succeeds") }
        };
        election.lead("a", job).await
    });
    let (first, mut finish) = terms.recv().await.expect("received");
    expire(&fake, &client).await;
    finish.closed().await;

    let (second, finish) = terms.recv().await.expect("received");
    assert!(second > first);
    let failure = Err::<(), _>(Error::BadArguments("the job has failed".into()));
    finish.send(failure.clone()).expect("it succeeds");
    assert_eq!(leading.await.expect("it succeeds"), failure);
    assert_eq!(Election::new(&client, "/leader").leader().await, Ok(None));
}

#[tokio::test]
async fn a_candidate_waits_a_while_for_a_lost_guard_to_be_dropped() {
    let fake = Fake::start_on_simulated_time().await;
    let client = fake.client().await;
    let guard = Lock::new(&client, "/lock").acquire().await.expect("acquired");
    expire(&fake, &client).await;
    let election = Election::new(&client, "/leader");
    let lead = || election.lead("a", |_| client.set("/", "").into_future());
    assert_eq!(lead().await, Err(Error::SessionExpired));
    assert_eq!(client.exists("/leader").await, Ok(None), "it has not campaigned");
    let stop = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        drop(guard);
    };
    tokio::join!(lead(), stop).0.expect("it succeeds");
}

#[tokio::test]
async fn only_a_member_s_watch_of_its_group_ends_with_the_session() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    let group = Group::new(&client, "/workers");
    let mut before = group.observe().await.expect("observed");
    let _membership = group.join("a").await.expect("joined");
    let mut within = group.observe().await.expect("observed");
    assert_eq!(within.changed().await.expect("a change").len(), 1);
    assert_eq!(before.changed().await.expect("a change").len(), 1);
    expire(&fake, &client).await;
    while within.changed().await.is_ok_and(|members| members.len() == 1) {}
    assert_eq!(within.changed().await, Err(Error::SessionExpired));
    while !before.changed().await.expect("a change").is_empty() {}
}

#[tokio::test]
async fn a_kept_node_returns_with_its_latest_data() {
    let fake = Fake::start_on_simulated_time().await;
    let (client, other) = (fake.client().await, fake.client().await);
    let missing = client.keep_ephemeral("/missing/a", "").await.expect_err("rejected");
    assert_eq!(missing.kind(), ErrorKind::NoNode);
    let node = client.keep_ephemeral("/a", "old").await.expect("kept");
    node.set("new").await.expect("set");
    let returned = async || {
        while other.exists("/a").await.expect("read").is_none() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(other.get("/a").await.expect("read").data, Some("new".into()));
    };
    expire(&fake, &client).await;
    returned().await;
    client.create("/b", "").await.expect("created");
    other.delete("/a").await.expect("deleted");
    returned().await;

    assert_eq!(other.keep_ephemeral("/a", "").await.expect_err("rejected").kind(), ErrorKind::NodeExists);
    node.close().await.expect("closed");
    assert_eq!(other.exists("/a").await, Ok(None));
}

#[tokio::test]
async fn a_call_waits_for_the_next_session_only_for_the_connect_timeout() {
    let fake = Fake::start_on_simulated_time().await;
    let client = fake.client().await;
    fake.member.faults.reject_connects.store(true, Ordering::SeqCst);
    expire(&fake, &client).await;
    assert_eq!(client.create("/a", "").await, Err(Error::SessionExpired));
    fake.member.faults.reject_connects.store(false, Ordering::SeqCst);
    assert_eq!(client.exists("/a").await, Ok(None));
}
