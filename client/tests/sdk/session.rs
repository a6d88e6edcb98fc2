//! Tests of sessions: request order, exactly-once writes across reconnects, and expiry.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::support::Fake;
use quorate::{Client, Consistency, CreateMode, Error, ErrorKind, SessionState, WriteResult};
use tokio::time::Instant;

/// The session timeout in tests of heartbeats and deadlines.
const SESSION_TIMEOUT: Duration = Duration::from_millis(1200);
/// Timers round up to the next millisecond, and so does each exchange with the fake.
const ROUNDING: Duration = Duration::from_millis(10);

#[tokio::test]
async fn a_client_creates_reads_sets_lists_and_deletes() {
    let fake = Fake::start().await;
    let client = fake.client().await;

    let created = client.create("/a", "one").await.expect("create should succeed");
    assert_eq!(created.path, "/a");
    assert_eq!(client.get("/a").await.expect("read should succeed").data.as_deref(), Some(&b"one"[..]));
    let stat = client.set("/a", "two").version(0).await.expect("set should succeed");
    assert_eq!(stat.version, 1);
    let rejected = client.set("/a", "three").version(0).await.expect_err("the version is stale");
    assert_eq!(rejected.kind(), ErrorKind::BadVersion);
    assert!(client.exists("/b").await.expect("request should succeed").is_none());
    for name in ["x", "y", "z"] {
        client.create(&format!("/a/{name}"), name).await.expect("create should succeed");
    }
    let list = client.list("/a").with_data().after("x").limit(1).await.expect("list should succeed");
    assert_eq!(list.names().collect::<Vec<_>>(), ["y"]);
    assert_eq!(list.children[0].data.as_deref(), Some(&b"y"[..]));
    assert!(list.more);
    assert_eq!(client.delete("/a").await.expect_err("the node has children").kind(), ErrorKind::NotEmpty);
    assert_eq!(client.delete_recursive("/a").await.expect("delete should succeed"), 4);
    assert_eq!(client.get("/a").await.expect_err("the node was deleted").kind(), ErrorKind::NoNode);
}

#[tokio::test]
async fn null_is_not_empty() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    client.create("/null", "").without_data().await.expect("create should succeed");
    client.create("/empty", "").await.expect("create should succeed");
    assert_eq!(client.get("/null").await.expect("read should succeed").data, None);
    assert_eq!(client.get("/empty").await.expect("read should succeed").data.as_deref(), Some(&b""[..]));
}

#[tokio::test]
async fn pipelined_requests_take_effect_in_the_order_of_their_calls() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    client.create("/log", "").await.expect("create should succeed");

    // Pipeline writes and one read, then await them in reverse order.
    let mut calls = Vec::new();
    for number in 0..500 {
        calls.push(client.set("/log", number.to_string()).send());
    }
    let read = client.get("/log").consistency(Consistency::Session).send();
    let last = client.set("/log", "last").send();
    assert_eq!(last.await.expect("set should succeed").version, 501);
    assert_eq!(read.await.expect("read should succeed").data.as_deref(), Some(&b"499"[..]));
    for (number, call) in calls.into_iter().enumerate().rev() {
        assert_eq!(call.await.expect("set should succeed").version as usize, number + 1);
    }
}

#[tokio::test]
async fn a_write_takes_effect_though_its_future_was_dropped() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    drop(client.create("/dropped", "").send());
    assert!(client.exists("/dropped").await.expect("request should succeed").is_some());
}

#[tokio::test]
async fn a_transaction_is_all_or_nothing_and_names_the_failing_operation() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    let committed = client
        .transaction()
        .create("/t", "1")
        .set("/t", "2")
        .check("/t", 1)
        .await
        .expect("commit should succeed");
    assert_eq!(committed.results.len(), 3);
    assert!(matches!(&committed.results[0], WriteResult::Created { path, .. } if path == "/t"));

    let rejected = client.transaction().set("/t", "3").guard_absent("/t").await.expect_err("the node exists");
    assert_eq!(rejected.kind(), ErrorKind::GuardFailed);
    let Error::Refused { error, .. } = rejected else { panic!("expected a rejection: {rejected}") };
    assert_eq!(error.operation, Some(1));
    assert_eq!(client.get("/t").await.expect("read should succeed").data.as_deref(), Some(&b"2"[..]));
}

#[tokio::test]
async fn writes_survive_lost_connections_and_take_effect_once() {
    let fake = Fake::start_on_simulated_time().await;
    let client = fake.client().await;
    client.create("/seq", "").await.expect("create should succeed");

    // In each round the connection fails after some writes were applied but before their responses were sent.
    let mut created = Vec::new();
    for round in 0..20 {
        fake.member.cut_after(round % 4);
        let calls: Vec<_> = (0..10)
            .map(|_| client.create("/seq/n-", "").mode(CreateMode::PersistentSequential).send())
            .collect();
        for call in calls {
            created.push(call.await.expect("create should succeed").path);
        }
    }
    let expected: Vec<String> = (0..200).map(|number| format!("/seq/n-{number:010}")).collect();
    assert_eq!(created, expected, "sequence numbers follow call order without gaps");
    assert_eq!(client.list("/seq").await.expect("list should succeed").children.len(), 200);
    assert_eq!(fake.member.sessions(), 1, "reconnects must resume the same session");
}

#[tokio::test]
async fn applied_writes_are_not_sent_again() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    fake.member.cut_after(3);
    let calls: Vec<_> = (0..6).map(|number| client.create(&format!("/n{number}"), "").send()).collect();
    for call in calls {
        call.await.expect("create should succeed");
    }
    assert_eq!(
        fake.member.received_writes(),
        [1, 2, 3, 4, 5, 6],
        "writes 1 to 3 were applied before the disconnect and must not be resent"
    );
}

#[tokio::test]
async fn reads_are_retried_after_a_lost_connection() {
    let fake = Fake::start_on_simulated_time().await;
    let client = fake.client().await;
    client.create("/r", "value").await.expect("create should succeed");
    fake.member.faults.drop_responses.store(true, Ordering::SeqCst);
    let read = client.get("/r").send();
    client.state().borrow_and_update();
    tokio::time::sleep(Duration::from_millis(50)).await;
    fake.member.faults.drop_responses.store(false, Ordering::SeqCst);
    fake.member.cut();
    assert_eq!(read.await.expect("read should succeed").data.as_deref(), Some(&b"value"[..]));
}

/// Waits until the fake server has received `writes` writes in total. Then makes the server stop
/// discarding its responses, and drops all connections.
async fn cut_after_writes(fake: &Fake, writes: usize) {
    while fake.member.received_writes().len() < writes {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    fake.member.faults.drop_responses.store(false, Ordering::SeqCst);
    fake.member.cut();
}

#[tokio::test]
async fn a_read_that_was_sent_before_writes_never_sees_them() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    client.create("/r", "0").await.expect("create should succeed");
    fake.member.faults.drop_responses.store(true, Ordering::SeqCst);
    let before = client.get("/r").send();
    let one = client.set("/r", "1").send();
    let between = client.get("/r").send();
    let deletion = client.delete("/r").send();
    let trailing = client.exists("/r").send();
    cut_after_writes(&fake, 3).await;

    // A retry of either `get` would see the later deletion, so both must fail.
    let late = before.await.expect_err("a later write was applied");
    assert_eq!((&late, late.kind(), late.is_retryable()), (&Error::Overtaken, ErrorKind::Unavailable, true));
    assert_eq!(between.await, Err(Error::Overtaken));
    assert_eq!(one.await.expect("set should succeed").version, 1);
    deletion.await.expect("delete should succeed");
    assert_eq!(trailing.await, Ok(None), "no write follows this read, so it is retried");
    assert_eq!(client.get("/r").await.expect_err("the node was deleted").kind(), ErrorKind::NoNode);
}

#[tokio::test]
async fn an_awaited_read_is_retried_despite_concurrent_writes() {
    let fake = Fake::start_on_simulated_time().await;
    let client = fake.client().await;
    client.create("/r", "0").await.expect("create should succeed");
    fake.member.faults.drop_responses.store(true, Ordering::SeqCst);
    let reader = client.clone();
    let read = tokio::spawn(async move { reader.get("/r").await });
    tokio::time::sleep(Duration::from_millis(50)).await;
    let write = client.set("/r", "1").send();
    cut_after_writes(&fake, 2).await;
    assert_eq!(
        read.await.expect("the task should not panic").expect("read should succeed").data.as_deref(),
        Some(&b"1"[..])
    );
    write.await.expect("set should succeed");
}

#[tokio::test]
async fn the_state_reports_a_disconnect_and_a_reconnect() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    let session = client.session_id();
    let mut state = client.state();
    assert_eq!(*state.borrow_and_update(), SessionState::Connected);
    fake.member.faults.reject_connects.store(true, Ordering::SeqCst);
    fake.member.cut();
    state.wait_for(|state| *state == SessionState::Suspended).await.expect("an update should arrive");
    fake.member.faults.reject_connects.store(false, Ordering::SeqCst);
    state.wait_for(|state| *state == SessionState::Connected).await.expect("an update should arrive");
    assert_eq!(client.session_id(), session);
}

#[tokio::test]
async fn a_session_without_a_member_ends_at_its_deadline() {
    let fake = Fake::start_on_simulated_time().await;
    let timeout = SESSION_TIMEOUT;
    let client = fake.client_with_timeout(timeout).await.pinned();
    client.create("/before", "").await.expect("create should succeed");
    fake.member.faults.reject_connects.store(true, Ordering::SeqCst);
    fake.member.cut_after(0);
    let sent = client.create("/sent", "").send();
    let mut state = client.state();
    state.wait_for(|state| *state == SessionState::Suspended).await.expect("an update should arrive");
    let unsent = client.create("/unsent", "").send();
    let read = client.get("/before").send();

    let waited = Instant::now();
    assert_eq!(sent.await, Err(Error::OutcomeUnknown), "the write was sent but got no response");
    assert!(waited.elapsed() <= timeout + ROUNDING, "waited {:?}", waited.elapsed());
    assert_eq!(unsent.await, Err(Error::SessionExpired), "the write was never sent");
    assert_eq!(read.await, Err(Error::SessionExpired));
    assert_eq!(client.ended().await, Error::SessionExpired);
    assert_eq!(*client.state().borrow(), SessionState::Expired);

    // The member accepts connections again, but the expired session must not resume or send anything.
    fake.member.faults.reject_connects.store(false, Ordering::SeqCst);
    assert_eq!(client.create("/after", "").await, Err(Error::SessionExpired));
    let other = fake.client().await;
    for path in ["/sent", "/unsent", "/after"] {
        assert!(other.exists(path).await.expect("request should succeed").is_none(), "{path}");
    }
}

#[tokio::test]
async fn the_deadline_counts_from_the_last_acknowledged_heartbeat() {
    let fake = Fake::start_on_simulated_time().await;
    let timeout = SESSION_TIMEOUT;
    let client = fake.client_with_timeout(timeout).await.pinned();
    // Acknowledged heartbeats keep the session alive for longer than one timeout.
    tokio::time::sleep(timeout * 2).await;
    assert_eq!(*client.state().borrow(), SessionState::Connected);
    // The member serves requests but ignores heartbeats, and reconnects are rejected.
    fake.member.faults.ignore_heartbeats.store(true, Ordering::SeqCst);
    let ignored_since = Instant::now();
    fake.member.faults.reject_connects.store(true, Ordering::SeqCst);
    while client.exists("/").await.is_ok() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(client.ended().await, Error::SessionExpired);
    let lasted = ignored_since.elapsed();
    assert!(lasted <= timeout + ROUNDING, "{lasted:?}");
    assert!(
        lasted >= timeout / 2,
        "{lasted:?}: the last acknowledged heartbeat was at most a third of the timeout old"
    );
}

#[tokio::test]
async fn probes_renew_the_session_while_its_member_responds_only_to_requests() {
    let fake = Fake::start_on_simulated_time().await;
    let client = fake.client_with_timeout(SESSION_TIMEOUT).await.pinned();
    let state = client.state();
    fake.member.faults.ignore_heartbeats.store(true, Ordering::SeqCst);
    let began = Instant::now();
    while began.elapsed() < 3 * SESSION_TIMEOUT {
        client.exists("/").await.expect("the session should be alive");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(!state.has_changed().expect("the session task is running"), "a move discards work in progress");
}

#[tokio::test]
async fn the_client_fails_over_in_time_if_heartbeats_are_ignored() {
    let fake = Fake::start_on_simulated_time().await;
    // The shortest timeout that members grant by default.
    let timeout = Duration::from_secs(4);
    let client = fake.client_with_timeout(timeout).await.pinned();
    let (session, mut state) = (client.session_id(), client.state());
    tokio::time::sleep(timeout / 4).await;
    // First case: the reconnect succeeds, and the session survives.
    fake.member.faults.ignore_heartbeats.store(true, Ordering::SeqCst);
    state.wait_for(|state| *state != SessionState::Connected).await.expect("an update should arrive");
    assert_eq!(*state.borrow(), SessionState::Suspended);
    fake.member.faults.ignore_heartbeats.store(false, Ordering::SeqCst);
    state.wait_for(|state| *state == SessionState::Connected).await.expect("an update should arrive");
    assert_eq!(client.session_id(), session);
    // Second case: reconnects are rejected, and the session expires.
    tokio::time::sleep(timeout / 2).await;
    fake.member.faults.ignore_heartbeats.store(true, Ordering::SeqCst);
    fake.member.faults.reject_connects.store(true, Ordering::SeqCst);
    state.wait_for(|state| *state != SessionState::Connected).await.expect("an update should arrive");
    let left = Instant::now();
    assert_eq!(client.ended().await, Error::SessionExpired);
    assert!(left.elapsed() >= timeout / 5, "only {:?} was left for failover", left.elapsed());
}

#[tokio::test]
async fn a_client_side_stall_causes_no_failover() {
    let fake = Fake::start_on_simulated_time().await;
    let timeout = SESSION_TIMEOUT;
    let client = fake.client_with_timeout(timeout).await;
    let state = client.state();
    tokio::time::sleep(timeout / 4).await;
    // Skip more time than the heartbeat timeout, to simulate a process pause.
    tokio::time::advance(timeout / 2).await;
    tokio::time::sleep(timeout).await;
    assert!(!state.has_changed().expect("the session task is running"), "{:?}", *state.borrow());
}

#[tokio::test]
async fn the_client_fails_over_in_time_if_the_member_stops_reading() {
    let fake = Fake::start_on_simulated_time().await;
    let timeout = SESSION_TIMEOUT;
    let client = fake.client_with_timeout(timeout).await;
    let (session, mut state) = (client.session_id(), client.state());
    client.create("/bulk", "").await.expect("create should succeed");
    // Send more than the flow control window holds, so that no heartbeat can be sent.
    fake.member.faults.stop_reading.store(true, Ordering::SeqCst);
    let data = vec![0; 256 << 10];
    let writes: Vec<_> = (0..16).map(|_| client.set("/bulk", data.clone()).send()).collect();
    state.wait_for(|state| *state != SessionState::Connected).await.expect("an update should arrive");
    assert_eq!(*state.borrow(), SessionState::Suspended);
    fake.member.faults.stop_reading.store(false, Ordering::SeqCst);
    for (number, write) in writes.into_iter().enumerate() {
        assert_eq!(write.await.expect("set should succeed").version as usize, number + 1);
    }
    assert_eq!(client.session_id(), session);
}

#[tokio::test]
async fn a_session_that_the_cluster_ended_is_expired() {
    let fake = Fake::start().await;
    let client = fake.client().await.pinned();
    fake.member.expire(client.session_id());
    assert_eq!(client.ended().await, Error::SessionExpired);
    assert_eq!(client.get("/").await, Err(Error::SessionExpired));
}

#[tokio::test]
async fn clones_share_one_replacement_session_with_all_credentials() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    assert_eq!(
        client.ensure_session().await.expect("the session should be alive").session_id(),
        client.session_id()
    );
    client.auth("digest", "alice:secret").await.expect("auth should succeed");
    let known = client.identities().await.expect("request should succeed");
    client.create("/mine", "").mode(CreateMode::Ephemeral).await.expect("create should succeed");
    fake.member.expire(client.session_id());
    client.ended().await;
    let clone = client.clone();
    let (one, two) = tokio::join!(client.ensure_session(), clone.ensure_session());
    let (one, two) = (one.expect("open should succeed"), two.expect("open should succeed"));
    assert_eq!(one.session_id(), two.session_id());
    assert_ne!(one.session_id(), client.session_id());
    assert_eq!(one.identities().await.expect("request should succeed"), known);
    assert!(
        one.exists("/mine").await.expect("request should succeed").is_none(),
        "the ephemeral node ended with the old session"
    );
    assert!(!format!("{one:?}").contains("secret"));
    // A handler that calls `ensure_session` for each request must not open a session each time.
    let second = one.session_id();
    drop((one, two));
    assert_eq!(client.ensure_session().await.expect("the session should be alive").session_id(), second);
}

#[tokio::test]
async fn concurrent_callers_share_one_attempt_to_open_a_session() {
    let fake = Fake::start().await;
    let client = fake.client().await.pinned();
    fake.member.expire(client.session_id());
    client.ended().await;
    fake.member.faults.connect_delay_ms.store(100, Ordering::SeqCst);
    let calls = futures_util::future::try_join_all((0..20).map(|_| client.ensure_session()));
    calls.await.expect("open should succeed");
    assert_eq!(fake.client().await.session_id().0, client.session_id().0 + 2);
}

#[tokio::test]
async fn closing_an_expired_client_closes_its_clones() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    fake.member.expire(client.session_id());
    client.ended().await;
    let successor = client.ensure_session().await.expect("open should succeed");
    client.clone().close().await.expect("close should succeed");
    assert_eq!(successor.ended().await, Error::Closed);
    assert_eq!(client.ensure_session().await.expect_err("the client was closed"), Error::Closed);
    assert_eq!(fake.member.sessions(), 0);
}

#[tokio::test]
async fn close_takes_effect_after_all_queued_requests() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    let last = client.create("/last", "").send();
    client.create("/mine", "").mode(CreateMode::Ephemeral).await.expect("create should succeed");
    let clone = client.clone();
    client.close().await.expect("close should succeed");
    last.await.expect("the write was queued before the close");
    assert_eq!(clone.get("/last").await, Err(Error::Closed));
    assert_eq!(fake.member.sessions(), 0);
    let other = fake.client().await;
    assert!(other.exists("/mine").await.expect("request should succeed").is_none());
}

#[tokio::test]
async fn dropping_the_last_handle_closes_the_session() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    let mut state = client.state();
    drop(client.create("/last", "").send());
    drop(client);
    state.wait_for(|state| *state == SessionState::Closed).await.expect("an update should arrive");
    assert_eq!(fake.member.sessions(), 0);
    assert!(fake.client().await.exists("/last").await.expect("request should succeed").is_some());
}

#[tokio::test]
async fn a_chroot_maps_paths_both_ways() {
    let fake = Fake::start().await;
    let whole = fake.client().await;
    whole.create("/app", "root").await.expect("create should succeed");
    let client = whole.chroot("/app").expect("the chroot is valid");
    let created =
        client.create("/x-", "").mode(CreateMode::EphemeralSequential).await.expect("create should succeed");
    assert_eq!(created.path, "/x-0000000000");
    assert_eq!(client.get("/").await.expect("read should succeed").data.as_deref(), Some(&b"root"[..]));
    whole.create("/application", "").mode(CreateMode::Ephemeral).await.expect("create should succeed");
    assert_eq!(
        client.ephemerals().await.expect("list should succeed"),
        ["/x-0000000000"],
        "/application is outside the chroot"
    );
    let committed = client.transaction().create("/t", "").await.expect("commit should succeed");
    assert!(matches!(&committed.results[0], WriteResult::Created { path, .. } if path == "/t"));
    let mut watch = client.watch("/").recursive().await.expect("watch should succeed");
    client.set("/t", "1").await.expect("set should succeed");
    let event = watch.next().await.expect("the watch should be open").expect("the session should be alive");
    assert!(matches!(event, quorate::WatchEvent::Node(event) if event.path == "/t"));
    assert_eq!(whole.list("/app").await.expect("list should succeed").children.len(), 2);
}

#[tokio::test]
async fn credentials_are_resent_on_a_new_connection() {
    let fake = Fake::start().await;
    let client = Client::builder()
        .endpoints([fake.address.clone()])
        .auth("digest", "alice:a")
        .connect()
        .await
        .expect("connect should succeed");
    client.auth("digest", "bob:b").await.expect("auth should succeed");
    fake.member.cut();
    let ids: Vec<String> =
        client.identities().await.expect("request should succeed").into_iter().map(|who| who.id).collect();
    assert_eq!(ids, ["alice:a", "bob:b"]);
}

#[tokio::test]
async fn only_requests_beyond_the_queue_limit_are_rejected() {
    let fake = Fake::start().await;
    let builder = Client::builder().endpoints([fake.address.clone()]).outstanding_max(8);
    let client = builder.connect().await.expect("connect should succeed");
    // The session task cannot drain the queue here: the runtime has one thread, and this loop never yields.
    let calls: Vec<_> = (0..20).map(|number| client.create(&format!("/n{number}"), "").send()).collect();
    for (number, call) in calls.into_iter().enumerate() {
        match call.await {
            Ok(_) => assert!(number < 8),
            Err(error) => {
                assert!(number >= 8);
                assert_eq!(error, Error::TooManyRequests { limit: 8 });
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_cluster_that_cannot_be_reached_is_an_error_in_time() {
    let started = Instant::now();
    let builder = Client::builder().endpoints(["127.0.0.1:1"]).connect_timeout(Duration::from_millis(300));
    assert!(matches!(builder.connect().await, Err(Error::Connect(_))));
    assert!(started.elapsed() < Duration::from_secs(2));
    assert!(matches!(Client::builder().connect().await, Err(Error::BadArguments(_))));
    let relative = Client::builder().endpoints(["127.0.0.1:1"]).chroot("app");
    assert!(matches!(relative.connect().await, Err(Error::BadArguments(_))));
}

#[tokio::test]
async fn an_unreachable_endpoint_is_skipped() {
    let fake = Fake::start().await;
    let endpoints = ["127.0.0.1:1".to_string(), fake.address.clone()];
    for _ in 0..5 {
        let client =
            Client::builder().endpoints(endpoints.clone()).connect().await.expect("connect should succeed");
        client.exists("/").await.expect("request should succeed");
    }
}

#[tokio::test]
async fn missing_parents_are_created() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    client.ensure_path("/a/b/c").await.expect("create should succeed");
    client.ensure_path("/a/b/c").await.expect("an existing path is not an error");
    client.ensure_path("/").await.expect("the root always exists");
    assert!(client.exists("/a/b/c").await.expect("request should succeed").is_some());
}

#[tokio::test]
async fn maximum_option_values_are_accepted() {
    let fake = Fake::start().await;
    let builder = Client::builder().endpoints([fake.address.clone()]);
    let builder = builder.connect_timeout(Duration::MAX).outstanding_max(usize::MAX);
    let client = builder.session_timeout(Duration::MAX).connect().await.expect("connect should succeed");
    client.create("/a", "").await.expect("create should succeed");
    let mut watch = client.watch("/a").capacity(usize::MAX).await.expect("watch should succeed");
    client.set("/a", "1").await.expect("set should succeed");
    assert!(watch.next().await.expect("the watch should be open").is_ok());
}

#[tokio::test]
async fn an_oversized_request_is_rejected_by_the_client() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    client.create("/a", "").await.expect("create should succeed");
    let rejected = client.set("/a", vec![0; 80 << 20]).await.expect_err("the request exceeds the size limit");
    assert_eq!(rejected.kind(), ErrorKind::TooLarge);
    client.set("/a", "small").await.expect("the session is still usable");
}
