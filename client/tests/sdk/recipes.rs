//! Tests of the recipes' guarantees with several clients, dropped connections and expired sessions.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use crate::support::Fake;
use futures_util::FutureExt;
use quorate::recipes::{
    Barrier, Counter, DoubleBarrier, Election, Group, Lock, LockGuard, Queue, ReadWriteLock, Semaphore,
    TreeCache,
};
use quorate::{Client, CreateMode, Error, ErrorKind, Zxid};
use quorate_core::access::acl::{AclEntry, Permissions};
use quorate_core::cluster::settings::Setting;
use quorate_core::operations::command::Operation;
use tokio::task::JoinHandle;

/// How long a future must stay pending to count as blocked.
const BLOCKED_FOR: Duration = Duration::from_millis(60);
const TIMEOUT: Duration = Duration::from_secs(5);

async fn with_timeout<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, future).await.expect("the operation timed out")
}

async fn assert_blocks<T>(future: impl Future<Output = T>) {
    assert!(tokio::time::timeout(BLOCKED_FOR, future).await.is_err(), "the future should have blocked");
}

/// Yields to the other tasks until `condition` holds.
async fn wait_until(condition: impl Fn() -> bool) {
    with_timeout(async {
        while !condition() {
            tokio::task::yield_now().await;
        }
    })
    .await;
}

async fn children(client: &Client, path: &str) -> usize {
    client.list(path).await.expect("list should succeed").children.len()
}

#[tokio::test]
async fn a_lock_excludes_and_its_tokens_grow() {
    let fake = Fake::start().await;
    let inside = Arc::new(AtomicI64::new(0));
    let mut tasks = Vec::new();
    for _ in 0..5 {
        let (client, inside) = (fake.client().await, inside.clone());
        tasks.push(tokio::spawn(async move {
            let lock = Lock::new(&client, "/locks/l");
            let mut tokens = Vec::new();
            for _ in 0..5 {
                let guard = lock.acquire().await.expect("acquire should succeed");
                assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "two clients hold the lock");
                tokio::task::yield_now().await;
                inside.fetch_sub(1, Ordering::SeqCst);
                tokens.push(guard.token());
                guard.release().await.expect("release should succeed");
            }
            tokens
        }));
    }
    // The 25 acquire and release pairs take at least 50 writes. Disconnect after every fourth write, up to
    // write 40.
    for round in 1..=10 {
        wait_until(|| fake.member.received_writes().len() >= 4 * round).await;
        fake.member.cut();
    }
    for task in tasks {
        let tokens = with_timeout(task).await.expect("the task should not panic");
        assert!(tokens.is_sorted_by(|a, b| a < b));
    }
    assert_eq!(children(&fake.client().await, "/locks/l").await, 0, "no contender node remains");
}

#[tokio::test]
async fn a_lock_s_token_guards_a_transaction_until_the_lock_is_lost() {
    let fake = Fake::start().await;
    let (one, two) = (fake.client().await, fake.client().await);
    one.create("/data", "").await.expect("create should succeed");
    let guard = Lock::new(&one, "/l").acquire().await.expect("acquire should succeed");
    let token = guard.token();
    one.transaction().guard_lock("/l", token).set("/data", "mine").await.expect("the lock is still held");

    let lock = Lock::new(&two, "/l");
    assert!(lock.try_acquire().await.expect("acquire should succeed").is_none());
    assert_blocks(lock.acquire()).await;
    assert!(lock.acquire_within(BLOCKED_FOR).await.expect("acquire should succeed").is_none());

    fake.member.expire(one.session_id());
    assert_eq!(with_timeout(guard.lost()).await, Error::SessionExpired);
    let next = with_timeout(lock.acquire()).await.expect("acquire should succeed");
    assert!(next.token() > token);
    let stale = two.transaction().guard_lock("/l", token).set("/data", "stale").await;
    assert_eq!(stale.expect_err("the token is stale").kind(), ErrorKind::GuardFailed);
}

#[tokio::test]
async fn a_dropped_guard_and_a_dropped_wait_release_the_lock() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    let lock = Lock::new(&client, "/l");
    let guard = lock.acquire().await.expect("acquire should succeed");
    // Cancel an acquire at every stage: before the first poll, with the create in flight, and while queued.
    drop(lock.acquire());
    assert!(lock.acquire().now_or_never().is_none());
    assert_blocks(lock.acquire()).await;
    drop(guard);
    let guard = with_timeout(lock.acquire()).await.expect("acquire should succeed");
    assert_eq!(children(&client, "/l").await, 1);
    guard.release().await.expect("release should succeed");
}

#[tokio::test]
async fn a_dropped_guard_releases_even_if_the_request_queue_is_full() {
    let fake = Fake::start().await;
    let builder = Client::builder().endpoints([fake.address.clone()]).outstanding_max(4);
    let client = builder.connect().await.expect("connect should succeed");
    let guard = Lock::new(&client, "/l").acquire().await.expect("acquire should succeed");
    // While the client is disconnected, requests accumulate until the queue is full.
    fake.member.faults.reject_connects.store(true, Ordering::SeqCst);
    fake.member.cut();
    let mut waiting = Vec::new();
    let rejected = loop {
        let mut pending = client.create("/l/other", "").send();
        if let Some(response) = (&mut pending).now_or_never() {
            break response;
        }
        waiting.push(pending);
        tokio::task::yield_now().await;
    };
    assert!(matches!(rejected, Err(Error::TooManyRequests { .. })), "{rejected:?}");
    drop(guard);
    fake.member.faults.reject_connects.store(false, Ordering::SeqCst);
    let other = fake.client().await;
    drop(with_timeout(Lock::new(&other, "/l").acquire()).await.expect("acquire should succeed"));
}

#[tokio::test]
async fn the_limit_of_a_queue_holds_while_the_client_is_disconnected() -> Result<(), Error> {
    let fake = Fake::start().await;
    let queue = Queue::new(&fake.client_with_timeout(Duration::from_secs(40)).await, "/q");
    queue.put("job").await?;
    assert!(queue.peek_within(Duration::ZERO).await?.is_some());
    fake.member.faults.reject_connects.store(true, Ordering::SeqCst);
    fake.member.cut();
    assert_eq!(with_timeout(queue.take_within(BLOCKED_FOR)).await?, None);
    fake.member.faults.reject_connects.store(false, Ordering::SeqCst);
    assert_eq!(queue.take().await?.data, "job");
    Ok(())
}

/// Drops all connections and discards the server's log of recent changes. A watch that resumes afterwards
/// cannot receive the events that it missed.
async fn truncate_change_log(fake: &Fake) {
    fake.member.cut();
    fake.member.write(Operation::Set(Setting::ChangeLogBytes(0)));
    let other = fake.client().await;
    for _ in 0..3 {
        other.create("/other", "").await.expect("create should succeed");
        other.delete("/other").await.expect("delete should succeed");
    }
}

#[tokio::test]
async fn waiters_read_again_after_a_watch_gap() {
    let fake = Fake::start().await;
    let (one, two) = (fake.client().await, fake.client().await);
    let guard = Lock::new(&one, "/l").acquire().await.expect("acquire should succeed");
    let second = tokio::spawn({
        let two = two.clone();
        async move { Lock::new(&two, "/l").acquire().await.map(|guard| guard.token()) }
    });
    while children(&one, "/l").await < 2 {
        tokio::task::yield_now().await;
    }
    assert_blocks(guard.lost()).await;
    let lost = tokio::spawn({
        let permit = Semaphore::new(&one, "/s", 1).acquire().await.expect("acquire should succeed");
        async move { permit.lost().await }
    });
    let barrier = Barrier::new(&one, "/b");
    barrier.close().await.expect("close should succeed");
    let passed = tokio::spawn({
        let barrier = Barrier::new(&two, "/b");
        async move { barrier.wait().await }
    });
    // Each of the three tasks holds one watch while it waits, and registers it again after a gap. Until the first
    // gap, the lock's waiter also watches its own node.
    wait_until(|| fake.member.watches() == 4).await;
    for _ in 0..3 {
        truncate_change_log(&fake).await;
        wait_until(|| fake.member.watches() == 3).await;
    }
    assert!(!lost.is_finished(), "the permit is still held");
    assert!(!second.is_finished() && !passed.is_finished());
    guard.release().await.expect("release should succeed");
    with_timeout(second).await.expect("the task should not panic").expect("acquire should succeed");
    barrier.open().await.expect("open should succeed");
    with_timeout(passed).await.expect("the task should not panic").expect("wait should succeed");
}

/// Starts `count` tasks that queue for the lock `/l` in order, each in its own session. When a task's
/// `acquire` call completes, the task reports its index and the result. It then keeps the lock until it is
/// aborted.
async fn contenders(fake: &Fake, count: usize) -> (Vec<(Client, JoinHandle<()>)>, Acquired) {
    let (sender, acquired) = tokio::sync::mpsc::unbounded_channel();
    let observer = fake.client().await;
    let mut tasks = Vec::new();
    for index in 0..count {
        let (client, sender) = (fake.client().await, sender.clone());
        let lock = Lock::new(&client, "/l");
        let task = tokio::spawn(async move {
            let guard = lock.acquire().await;
            sender
                .send((index, guard.as_ref().map(LockGuard::token).map_err(Error::kind)))
                .expect("the receiver is alive");
            if let Ok(guard) = guard {
                guard.lost().await;
            }
        });
        while observer.exists("/l").await.expect("request should succeed").is_none()
            || children(&observer, "/l").await <= index
        {
            tokio::task::yield_now().await;
        }
        tasks.push((client, task));
    }
    (tasks, acquired)
}

type Acquired = tokio::sync::mpsc::UnboundedReceiver<(usize, Result<Zxid, ErrorKind>)>;

#[tokio::test]
async fn cancelled_contenders_do_not_reorder_the_queue() {
    let fake = Fake::start().await;
    let (tasks, mut acquired) = contenders(&fake, 6).await;
    assert_eq!(with_timeout(acquired.recv()).await.expect("an update should arrive").0, 0);
    // Cancel three contenders. Contenders 2 and 1 are watched by later contenders, and contender 4 is not.
    for given_up in [2, 1, 4] {
        tasks[given_up].1.abort();
        assert_blocks(acquired.recv()).await;
    }
    for (holder, next) in [(0, 3), (3, 5)] {
        tasks[holder].1.abort();
        assert_eq!(with_timeout(acquired.recv()).await.expect("an update should arrive").0, next);
        assert_blocks(acquired.recv()).await;
    }
    tasks[5].1.abort();
    let nothing_left = async {
        let client = fake.client().await;
        while children(&client, "/l").await > 0 || fake.member.watches() > 0 {
            tokio::task::yield_now().await;
        }
    };
    with_timeout(nothing_left).await;
}

#[tokio::test]
async fn a_waiter_that_was_taken_out_of_the_queue_does_not_get_the_lock() {
    let fake = Fake::start().await;
    let (tasks, mut acquired) = contenders(&fake, 3).await;
    assert_eq!(with_timeout(acquired.recv()).await.expect("an update should arrive").0, 0);
    let client = fake.client().await;
    let mut queue = client.list("/l").await.expect("list should succeed").children;
    client.delete(&format!("/l/{}", queue.remove(1).name)).await.expect("delete should succeed");
    tasks[0].1.abort();
    let mut results = [
        with_timeout(acquired.recv()).await.expect("an update should arrive"),
        with_timeout(acquired.recv()).await.expect("an update should arrive"),
    ];
    results.sort_by_key(|(index, _)| *index);
    assert_eq!(results[0], (1, Err(ErrorKind::GuardFailed)));
    assert!(matches!(results[1], (2, Ok(_))));
}

#[tokio::test]
async fn a_lock_is_lost_when_its_node_is_deleted() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    let guard = Lock::new(&client, "/l").data("here").acquire().await.expect("acquire should succeed");
    assert_eq!(
        client.get(guard.path()).await.expect("read should succeed").data.as_deref(),
        Some(&b"here"[..])
    );
    client.set(guard.path(), "a change is no loss").await.expect("set should succeed");
    assert_blocks(guard.lost()).await;
    client.delete(guard.path()).await.expect("delete should succeed");
    assert_eq!(with_timeout(guard.lost()).await.kind(), ErrorKind::GuardFailed);
}

#[tokio::test]
async fn a_waiter_whose_whole_queue_is_deleted_gets_no_node() {
    let fake = Fake::start().await;
    let (_tasks, mut acquired) = contenders(&fake, 2).await;
    assert_eq!(with_timeout(acquired.recv()).await.expect("an update should arrive").0, 0);
    assert_blocks(acquired.recv()).await;
    fake.client().await.delete_recursive("/l").await.expect("delete should succeed");
    assert_eq!(with_timeout(acquired.recv()).await, Some((1, Err(ErrorKind::NoNode))));
}

/// Checks that releasing a lost lock does not delete the new holder's node. The two nodes can have the same
/// path, because a lock that is deleted and recreated restarts its sequence numbers.
#[tokio::test]
async fn a_lost_guard_does_not_release_a_new_lock_with_the_same_path() {
    let fake = Fake::start().await;
    let (one, two) = (fake.client().await, fake.client().await);
    let lost = Lock::new(&one, "/l").acquire().await.expect("acquire should succeed");
    one.delete_recursive("/l").await.expect("delete should succeed");
    let held = with_timeout(Lock::new(&two, "/l").acquire()).await.expect("acquire should succeed");
    assert_eq!(lost.path(), held.path());
    assert_eq!(with_timeout(lost.lost()).await.kind(), ErrorKind::GuardFailed);
    lost.release().await.expect("releasing a lost lock succeeds");
    assert_blocks(held.lost()).await;
    held.release().await.expect("release should succeed");
}

/// Atomically deletes and recreates the lock node `/l` and its children, which form the lock's wait queue.
/// The new children have the same names as the old ones. Returns their paths.
async fn recreate_queue(client: &Client) -> Vec<String> {
    let queue = client.list("/l").await.expect("list should succeed");
    let old = queue.names().map(|name| format!("/l/{name}"));
    let mut transaction = old.fold(client.transaction(), |transaction, path| transaction.delete(&path));
    transaction = transaction.delete("/l").create("/l", "");
    for _ in queue.names() {
        transaction =
            transaction.create_with("/l/lock-", "", CreateMode::EphemeralSequential, AclEntry::open());
    }
    transaction.await.expect("commit should succeed");
    let recreated = client.list("/l").await.expect("list should succeed");
    assert_eq!(recreated.names().collect::<Vec<_>>(), queue.names().collect::<Vec<_>>());
    recreated.names().map(|name| format!("/l/{name}")).collect()
}

#[tokio::test]
async fn a_waiter_fails_if_its_queue_is_recreated() {
    type Acquire = fn(Client) -> Pin<Box<dyn Future<Output = Option<Error>> + Send>>;
    let kinds: [(&str, Acquire); 4] = [
        ("lock", |client| Box::pin(async move { Lock::new(&client, "/l").acquire().await.err() })),
        ("semaphore", |client| {
            Box::pin(async move { Semaphore::new(&client, "/l", 1).acquire().await.err() })
        }),
        ("reader", |client| Box::pin(async move { ReadWriteLock::new(&client, "/l").read().await.err() })),
        ("writer", |client| Box::pin(async move { ReadWriteLock::new(&client, "/l").write().await.err() })),
    ];
    for (kind, acquire) in kinds {
        let fake = Fake::start().await;
        let (holder, waiter, other) = (fake.client().await, fake.client().await, fake.client().await);
        let held = Lock::new(&holder, "/l").acquire().await.expect("acquire should succeed");
        let waiting = tokio::spawn(acquire(waiter));
        wait_until(|| fake.member.watches() > 0).await;
        let recreated = recreate_queue(&other).await;
        // The waiter should fail. If it mistakes the recreated node for its own, it registers a watch
        // instead, so wait for either outcome.
        wait_until(|| waiting.is_finished() || fake.member.watches() > 0).await;
        other.delete(&recreated[0]).await.expect("delete should succeed");
        let lost = with_timeout(waiting).await.expect("the task should not panic");
        assert_eq!(lost.map(|error| error.kind()), Some(ErrorKind::GuardFailed), "{kind}");
        drop(held);
    }
}

/// Returns a held lock at `/l`, and the task of another client that waits for it.
async fn holder_and_waiter(fake: &Fake) -> (LockGuard, JoinHandle<Result<LockGuard, Error>>) {
    let held = Lock::new(&fake.client().await, "/l").acquire().await.expect("acquire should succeed");
    let lock = Lock::new(&fake.client().await, "/l");
    let waiting = tokio::spawn(async move { lock.acquire().await });
    wait_until(|| fake.member.watches() > 0).await;
    (held, waiting)
}

#[tokio::test]
async fn a_waiter_whose_node_was_deleted_never_gets_the_lock() {
    let fake = Fake::start().await;
    let (held, waiting) = holder_and_waiter(&fake).await;
    for path in ["/l/lock-0000000001", held.path()] {
        let deleted = fake.member.write(Operation::Delete { path: path.into(), version: -1 });
        assert!(deleted.result.is_ok(), "{deleted:?}");
    }
    let acquired = with_timeout(waiting).await.expect("the task should not panic");
    assert_eq!(acquired.err().map(|error| error.kind()), Some(ErrorKind::GuardFailed));
}

#[tokio::test]
async fn the_next_waiter_takes_the_lock_without_a_request() {
    let fake = Fake::start().await;
    let (held, mut waiting) = holder_and_waiter(&fake).await;
    assert_blocks(&mut waiting).await;
    fake.member.faults.drop_responses.store(true, Ordering::SeqCst);
    fake.member.write(Operation::Delete { path: held.path().into(), version: -1 });
    let next =
        with_timeout(waiting).await.expect("the task should not panic").expect("acquire should succeed");
    assert!(next.token() > held.token());
}

#[tokio::test]
async fn an_empty_path_does_not_stand_for_the_root() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    let outcomes = [
        Lock::new(&client, "").acquire().await.map(drop),
        Queue::new(&client, "").put("x").await.map(drop),
        DoubleBarrier::new(&client, "", 1).enter().await.map(drop),
    ];
    assert!(outcomes.iter().all(|outcome| matches!(outcome, Err(Error::BadArguments(_)))), "{outcomes:?}");
}

/// Creates a node with data `x` whose ACL denies reading.
async fn create_unreadable(client: &Client, path: &str) {
    let delete_only = AclEntry { permissions: Permissions::DELETE, ..AclEntry::open()[0].clone() };
    client.create(path, "x").acl(vec![delete_only]).await.expect("create should succeed");
}

#[tokio::test]
async fn recipes_skip_or_report_unreadable_nodes() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    for path in ["/q", "/g", "/e", "/t"] {
        client.create(path, "").await.expect("create should succeed");
    }
    // There are more unreadable items than the queue reads at once.
    for number in 0..20 {
        create_unreadable(&client, &format!("/q/item-{number:010}")).await;
    }
    let queue = Queue::new(&client, "/q");
    queue.put("y").await.expect("put should succeed");
    assert_eq!(with_timeout(queue.take()).await.expect("take should succeed").data, "y");

    create_unreadable(&client, "/g/member-0000000000").await;
    assert_eq!(
        Group::new(&client, "/g").members().await.expect_err("a member is unreadable").kind(),
        ErrorKind::NoAuth
    );
    create_unreadable(&client, "/e/lock-0000000000").await;
    let leader = Election::new(&client, "/e").leader().await;
    assert_eq!(leader.expect_err("the leader is unreadable").kind(), ErrorKind::NoAuth);

    create_unreadable(&client, "/t/a").await;
    client.create("/t/b", "").await.expect("create should succeed");
    let cache = TreeCache::start(&client, "/t").await.expect("start should succeed");
    assert_eq!(cache.snapshot().into_keys().collect::<Vec<_>>(), ["/t", "/t/b"]);
}

#[tokio::test]
async fn readers_share_and_writers_exclude_in_fifo_order() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    let lock = ReadWriteLock::new(&client, "/rw");
    let one = lock.read().await.expect("read should succeed");
    let two = with_timeout(lock.read()).await.expect("readers share the lock");
    let writer = tokio::spawn({
        let lock = lock.clone();
        async move { lock.write().await }
    });
    while children(&client, "/rw").await < 3 {
        tokio::task::yield_now().await;
    }
    assert_blocks(lock.read()).await;
    one.release().await.expect("release should succeed");
    assert!(!writer.is_finished());
    two.release().await.expect("release should succeed");
    let writer =
        with_timeout(writer).await.expect("the task should not panic").expect("acquire should succeed");
    assert_blocks(lock.read()).await;
    client
        .transaction()
        .guard_created(writer.path(), writer.token())
        .guard_lock("/rw", writer.token())
        .await
        .expect("the lock is held");
    drop(writer);
    drop(with_timeout(lock.read()).await.expect("read should succeed"));
}

#[tokio::test]
async fn a_semaphore_admits_at_most_its_permits() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    let semaphore = Semaphore::new(&client, "/s", 2);
    let one = semaphore.acquire().await.expect("acquire should succeed");
    let _two = semaphore.acquire().await.expect("acquire should succeed");
    assert!(semaphore.try_acquire().await.expect("acquire should succeed").is_none());
    assert_blocks(semaphore.acquire()).await;
    let third = semaphore.acquire();
    tokio::pin!(third);
    assert!(tokio::time::timeout(BLOCKED_FOR, &mut third).await.is_err());
    one.release().await.expect("release should succeed");
    drop(with_timeout(third).await.expect("acquire should succeed"));
    assert!(matches!(Semaphore::new(&client, "/s", 0).acquire().await, Err(Error::BadArguments(_))));
}

#[tokio::test]
async fn an_election_has_one_leader_whose_value_is_followed() {
    let fake = Fake::start().await;
    let (one, two) = (fake.client().await, fake.client().await);
    let election = Election::new(&two, "/e");
    assert_eq!(election.leader().await.expect("request should succeed"), None);
    let mut observer = election.observe().await.expect("observe should succeed");
    assert_eq!(observer.changed().await.expect("an update should arrive"), None);

    let first = Election::new(&one, "/e").campaign("one").await.expect("campaign should succeed");
    let leader =
        with_timeout(observer.changed()).await.expect("an update should arrive").expect("there is a leader");
    assert_eq!((leader.token, leader.value.as_deref()), (first.token(), Some(&b"one"[..])));
    first.proclaim("one, again").await.expect("proclaim should succeed");
    let leader =
        with_timeout(observer.changed()).await.expect("an update should arrive").expect("there is a leader");
    assert_eq!(leader.value.as_deref(), Some(&b"one, again"[..]));

    let second = tokio::spawn(async move { election.campaign("two").await });
    fake.member.cut();
    fake.member.expire(one.session_id());
    with_timeout(first.lost()).await;
    let second =
        with_timeout(second).await.expect("the task should not panic").expect("campaign should succeed");
    assert!(second.token() > first.token());
    loop {
        match with_timeout(observer.changed()).await.expect("an update should arrive") {
            Some(leader) if leader.token == second.token() => break,
            _ => {}
        }
    }
    assert!(first.proclaim("late").await.is_err());
    second.resign().await.expect("resign should succeed");
    assert_eq!(with_timeout(observer.changed()).await.expect("an update should arrive"), None);
}

#[tokio::test]
async fn a_barrier_holds_until_it_is_opened() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    let barrier = Barrier::new(&client, "/barriers/b");
    with_timeout(barrier.wait()).await.expect("the barrier is open");
    assert!(barrier.close().await.expect("close should succeed"));
    assert!(!barrier.close().await.expect("a second close should succeed"));
    assert_blocks(barrier.wait()).await;
    let waiting = barrier.wait();
    tokio::pin!(waiting);
    assert!(tokio::time::timeout(BLOCKED_FOR, &mut waiting).await.is_err());
    fake.member.cut();
    assert!(barrier.open().await.expect("open should succeed"));
    with_timeout(waiting).await.expect("the barrier is open");
    assert!(!barrier.open().await.expect("a second open should succeed"));
}

#[tokio::test]
async fn a_double_barrier_keeps_rounds_apart() {
    let fake = Fake::start().await;
    let count = Arc::new(AtomicI64::new(0));
    let mut tasks = Vec::new();
    for _ in 0..3 {
        let (client, count) = (fake.client().await, count.clone());
        tasks.push(tokio::spawn(async move {
            let barrier = DoubleBarrier::new(&client, "/d", 3);
            for round in 1..=4 {
                count.fetch_add(1, Ordering::SeqCst);
                let inside = barrier.enter().await.expect("enter should succeed");
                assert!(
                    count.load(Ordering::SeqCst) >= round * 3,
                    "a participant started before all had entered"
                );
                inside.leave().await.expect("leave should succeed");
            }
        }));
    }
    for task in tasks {
        with_timeout(task).await.expect("the task should not panic");
    }
    assert_eq!(count.load(Ordering::SeqCst), 12);
}

#[tokio::test]
async fn a_double_barrier_begins_no_round_before_the_one_before_has_ended() {
    let fake = Fake::start().await;
    let (one, two) = (fake.client().await, fake.client().await);
    let (first, second) = (DoubleBarrier::new(&one, "/d", 2), DoubleBarrier::new(&two, "/d", 2));
    let (inside, other) = tokio::join!(first.enter(), second.enter());
    // The first participant drops its guard and re-enters while the second is still in the round.
    drop(inside.expect("enter should succeed"));
    assert_blocks(first.enter()).await;
    // The second participant's session expires, so no participant is left to end the round.
    let other = other.expect("enter should succeed");
    fake.member.expire(two.session_id());
    with_timeout(two.ended()).await;
    drop(other);
    assert_blocks(first.enter()).await;
    let three = fake.client().await;
    let third = DoubleBarrier::new(&three, "/d", 2);
    let (one, three) = with_timeout(async { tokio::join!(first.enter(), third.enter()) }).await;
    let (one, three) = (one.expect("enter should succeed"), three.expect("enter should succeed"));
    let (one, three) = with_timeout(async { tokio::join!(one.leave(), three.leave()) }).await;
    one.and(three).expect("leave should succeed");
}

#[tokio::test]
async fn a_queue_gives_each_item_to_one_consumer_in_order() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    let queue = Queue::new(&client, "/q");
    assert_blocks(queue.take()).await;
    for number in 0..40 {
        queue.put(number.to_string()).await.expect("put should succeed");
    }
    assert_eq!(queue.peek().await.expect("peek should succeed").data, "0");
    let mut consumers = Vec::new();
    for _ in 0..4 {
        let queue = Queue::new(&fake.client().await, "/q");
        consumers.push(tokio::spawn(async move {
            let mut taken = Vec::new();
            for _ in 0..10 {
                let item = queue.take().await.expect("take should succeed");
                taken.push((item.token, item.data));
            }
            taken
        }));
    }
    fake.member.cut();
    let mut all = Vec::new();
    for consumer in consumers {
        let taken = with_timeout(consumer).await.expect("the task should not panic");
        assert!(taken.is_sorted());
        all.extend(taken);
    }
    all.sort();
    let numbers: Vec<String> =
        all.into_iter().map(|(_, data)| String::from_utf8_lossy(&data).into_owned()).collect();
    assert_eq!(numbers, (0..40).map(|number| number.to_string()).collect::<Vec<_>>());

    // Another item takes over the name between the consumer's read and its deletion.
    queue.put("old").await.expect("put should succeed");
    let path = queue.peek().await.expect("peek should succeed").path;
    let recreate = async { client.transaction().delete(&path).create(&path, "new").await };
    let (item, _) = tokio::try_join!(queue.take(), recreate).expect("both should succeed");
    assert_eq!(item.data, "new");
}

#[tokio::test]
async fn a_counter_counts_every_addition_once() {
    let fake = Fake::start().await;
    let clients = futures_util::future::join_all((0..4).map(|_| fake.client())).await;
    let mut tasks = Vec::new();
    for client in clients {
        tasks.push(tokio::spawn(async move {
            let counter = Counter::new(&client, "/counters/c");
            for _ in 0..10 {
                counter.add(1).await.expect("add should succeed");
            }
        }));
    }
    for _ in 0..5 {
        fake.member.cut_after(3);
        // The fake member disconnects on the fourth write. That write may never come once a client has
        // finished, so stop waiting in that case too.
        let is_cut = || fake.member.faults.writes_until_cut.load(Ordering::SeqCst) == u64::MAX;
        wait_until(|| is_cut() || tasks.iter().any(JoinHandle::is_finished)).await;
    }
    // Disable the fault, and reconnect any client that is waiting for a withheld response.
    fake.member.cut_after(u64::MAX);
    fake.member.cut();
    for task in tasks {
        with_timeout(task).await.expect("the task should not panic");
    }
    let client = fake.client().await;
    let counter = Counter::new(&client, "/counters/c");
    assert_eq!(counter.value().await.expect("read should succeed"), 40);
    assert_eq!(counter.add(-50).await.expect("add should succeed"), -10);
    assert!(matches!(counter.add(i64::MIN).await, Err(Error::BadArguments(_))));
    client.set("/counters/c", "a word").await.expect("set should succeed");
    assert!(matches!(counter.value().await, Err(Error::Protocol(_))));

    client.create("/reset", "5").await.expect("create should succeed");
    let counter = Counter::new(&client, "/reset");
    let recreate = async {
        // Let the counter's task queue its read first.
        tokio::task::yield_now().await;
        client.transaction().delete("/reset").create("/reset", "100").await
    };
    let (sum, _) = tokio::try_join!(counter.add(1), recreate).expect("both should succeed");
    assert_eq!(sum, 101);
}

#[tokio::test]
async fn a_group_tracks_its_members() {
    let fake = Fake::start().await;
    let (one, two) = (fake.client().await, fake.client().await);
    let group = Group::new(&two, "/g");
    assert_eq!(group.members().await.expect("list should succeed"), []);
    let mut observer = group.observe().await.expect("observe should succeed");
    assert_eq!(observer.changed().await.expect("an update should arrive"), []);
    let first = Group::new(&one, "/g").join("one").await.expect("join should succeed");
    assert_eq!(with_timeout(observer.changed()).await.expect("an update should arrive").len(), 1);
    let second = group.join("two").await.expect("join should succeed");
    first.set("uno").await.expect("set should succeed");
    loop {
        let members = with_timeout(observer.changed()).await.expect("an update should arrive");
        let data: Vec<_> =
            members.iter().map(|member| member.data.clone().expect("each member has data")).collect();
        if data == ["uno", "two"] {
            break;
        }
    }
    fake.member.expire(one.session_id());
    with_timeout(first.lost()).await;
    while with_timeout(observer.changed()).await.expect("an update should arrive").len() != 1 {}
    second.leave().await.expect("leave should succeed");
    assert_eq!(with_timeout(observer.changed()).await.expect("an update should arrive"), []);
}

#[tokio::test]
async fn a_removed_group_member_does_not_change_a_new_member_with_the_same_path() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    let group = Group::new(&client, "/g");
    let removed = group.join("old").await.expect("join should succeed");
    client.transaction().delete(removed.path()).delete("/g").await.expect("delete should succeed");
    let new = group.join("new").await.expect("join should succeed");
    assert_eq!(new.path(), removed.path());
    assert_eq!(removed.set("old").await.map_err(|error| error.kind()), Err(ErrorKind::NoNode));
    assert_eq!(client.get(new.path()).await.expect("read should succeed").data.as_deref(), Some(&b"new"[..]));
}

#[tokio::test]
async fn a_tree_cache_follows_its_subtree() {
    let fake = Fake::start().await;
    let client = fake.client().await.pinned();
    for path in ["/t", "/t/a", "/t/a/b", "/t/c", "/tx"] {
        client.create(path, path).await.expect("create should succeed");
    }
    let mut cache = TreeCache::start(&client, "/t").await.expect("start should succeed");
    assert_eq!(cache.snapshot().into_keys().collect::<Vec<_>>(), ["/t", "/t/a", "/t/a/b", "/t/c"]);
    assert_eq!(cache.children("/t"), ["a", "c"]);
    assert_eq!(cache.get("/t/a/b").expect("the node is cached").data.as_deref(), Some(&b"/t/a/b"[..]));

    let other = fake.client().await;
    fake.member.cut();
    other.set("/t/c", "new").await.expect("set should succeed");
    other.create("/t/big", vec![b'x'; 10_000]).await.expect("create should succeed");
    other.delete_recursive("/t/a").await.expect("delete should succeed");
    other.create("/t/a", "again").await.expect("create should succeed");
    let last = other.create("/t/last", "").await.expect("create should succeed").stat.czxid;
    while with_timeout(cache.changed()).await.expect("an update should arrive") < last {}
    assert_eq!(cache.children("/t"), ["a", "big", "c", "last"]);
    assert_eq!(cache.children("/t/a"), [""; 0]);
    assert_eq!(cache.get("/t/c").expect("the node is cached").data.as_deref(), Some(&b"new"[..]));
    assert_eq!(
        cache.get("/t/big").expect("the node is cached").data.expect("the node has data").len(),
        10_000
    );
    assert_eq!(cache.get("/t/a/b"), None);

    fake.member.expire(client.session_id());
    while with_timeout(cache.changed()).await.is_ok() {}
}

#[tokio::test]
async fn a_tree_cache_keeps_its_nodes_while_reloading_after_a_gap() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    for path in ["/t", "/t/a", "/t/a/b", "/t/c"] {
        client.create(path, path).await.expect("create should succeed");
    }
    let mut cache = TreeCache::start(&client, "/t").await.expect("start should succeed");
    let other = fake.client().await;
    fake.member.cut();
    other.delete_recursive("/t/a").await.expect("delete should succeed");
    truncate_change_log(&fake).await;
    let last = other.set("/t/c", "last").await.expect("set should succeed").mzxid;
    while with_timeout(cache.changed()).await.expect("an update should arrive") < last {
        assert!(cache.get("/t/c").is_some(), "an existing node must stay cached during a reload");
    }
    assert_eq!(cache.snapshot().into_keys().collect::<Vec<_>>(), ["/t", "/t/c"]);
}

#[tokio::test]
async fn ensure_path_works_below_a_read_only_ancestor() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    client.create("/app", "").await.expect("create should succeed");
    client
        .set_acl("/", vec![AclEntry { permissions: Permissions::READ, ..AclEntry::open().remove(0) }])
        .await
        .expect("set should succeed");
    client.ensure_path("/app/locks/l").await.expect("/app exists and is writable");
    let rejected = client.ensure_path("/other/l").await.expect_err("the root is read-only");
    assert_eq!(rejected.kind(), ErrorKind::NoAuth);
}

#[tokio::test]
async fn a_rejected_release_is_retried_until_it_succeeds_or_the_session_ends() -> Result<(), Error> {
    let fake = Fake::start_on_simulated_time().await;
    let client = fake.client().await;
    let lock = Lock::new(&client, "/l");
    let acquire_then_reject = async |writes| {
        let guard = lock.acquire().await;
        fake.member.faults.reject_writes.store(writes, Ordering::SeqCst);
        guard
    };
    acquire_then_reject(3).await?.monitored().release().await?;
    assert_eq!(children(&client, "/l").await, 0);
    acquire_then_reject(3).await?.release().await?;
    assert_eq!(children(&client, "/l").await, 0);

    let guard = acquire_then_reject(3).await?;
    let (_, deleted) = client.exists(guard.path()).and_watch().await?;
    drop(guard);
    with_timeout(deleted).await?;

    let mut release = Box::pin(acquire_then_reject(u64::MAX).await?.release());
    assert_blocks(&mut release).await;
    fake.member.expire(client.session_id());
    assert!(matches!(with_timeout(release).await, Err(Error::SessionExpired | Error::OutcomeUnknown)));
    Ok(())
}

#[tokio::test]
async fn only_the_node_that_a_lock_creates_for_itself_can_expire() -> Result<(), Error> {
    let fake = Fake::start().await;
    let client = fake.client().await;
    client.create("/existing", "").await?;
    for path in ["/existing", "/locks/orders/1"] {
        Lock::new(&client, path).acquire().await?.release().await?;
    }
    Election::new(&client, "/locks/election").campaign("").await?.resign().await?;
    let mut expirable = fake.member.expirable_nodes();
    expirable.sort();
    assert_eq!(expirable, ["/locks/election", "/locks/orders/1"]);
    Ok(())
}

#[tokio::test]
async fn an_election_survives_the_deletion_of_its_node() -> Result<(), Error> {
    let fake = Fake::start().await;
    let client = fake.client().await;
    let election = Election::new(&client, "/e");
    let mut observer = election.observe().await?;
    let first = election.campaign("one").await?;
    let deletion = async {
        wait_until(|| fake.member.watches() == 2).await;
        client.delete_recursive("/e").await
    };
    let (second, _) = with_timeout(async { tokio::try_join!(election.campaign("two"), deletion) }).await?;
    assert_eq!(first.lost().await.kind(), ErrorKind::GuardFailed);
    assert_eq!(observer.changed().await?.map(|leader| leader.token), Some(second.token()));
    Ok(())
}

#[tokio::test]
async fn contended_counters_and_queues_take_a_few_writes_for_each_operation() -> quorate::Result<()> {
    use futures_util::future::{join_all, try_join_all};
    let fake = Fake::start().await;
    let clients = join_all((0..20).map(|_| fake.client())).await;
    let tasks = || clients.iter().cycle().take(60);
    let mut sums =
        try_join_all(tasks().map(async |client| Counter::new(client, "/counter").add(1).await)).await?;
    sums.sort_unstable();
    assert!(sums.into_iter().eq(1..=60));
    try_join_all(tasks().map(async |client| Queue::new(client, "/queue").put("").await)).await?;
    let items = try_join_all(tasks().map(async |client| Queue::new(client, "/queue").take().await)).await?;
    assert_eq!(items.iter().map(|item| item.token).collect::<std::collections::BTreeSet<_>>().len(), 60);
    let writes = fake.member.received_writes().len();
    assert!(writes <= 60 * 14, "{writes}");
    Ok(())
}

#[tokio::test]
async fn the_turn_of_a_crashed_client_does_not_block_a_counter() -> quorate::Result<()> {
    let fake = Fake::start().await;
    let clients = [fake.client().await, fake.client().await];
    clients[0].create("/counter", "").await?;
    let dead = clients[0]
        .create("/counter/quorate-turn-", "")
        .mode(quorate::CreateMode::EphemeralSequential)
        .await?;
    let [one, other] = clients.each_ref().map(|client| Counter::new(client, "/counter"));
    let race = async {
        while clients[0].exists(&dead.path).await?.is_some() {
            tokio::try_join!(one.add(1), other.add(1))?;
        }
        Ok(())
    };
    tokio::time::timeout(Duration::from_secs(60), race).await.expect("the loser overtakes")
}

#[tokio::test]
async fn waiters_notice_a_holder_that_is_far_ahead_in_the_queue() -> quorate::Result<()> {
    use futures_util::future::try_join_all;
    let fake = Fake::start().await;
    let client = fake.client().await;
    // One permit serves all waiters while the others stay taken.
    for permits in [3, 130] {
        let semaphore = Semaphore::new(&client, format!("/semaphore-{permits}"), permits);
        let _kept = try_join_all((1..permits).map(|_| semaphore.acquire())).await?;
        let inside = std::cell::Cell::new(false);
        let pass = async |_| {
            let permit = semaphore.acquire().await?;
            assert!(!inside.replace(true));
            client.sync("/").await?;
            inside.set(false);
            permit.release().await
        };
        try_join_all((0..40).map(pass)).await?;
    }

    client.create("/lock", "").await?;
    let join =
        |data| client.create("/lock/lock-", data).mode(quorate::CreateMode::EphemeralSequential).send();
    let queue = try_join_all((0..50).map(|place| join(if place == 1 { "w" } else { "r" }))).await?;
    let lock = ReadWriteLock::new(&client, "/lock");
    assert!(lock.try_read().await?.is_none());
    client.delete(&queue[1].path).await?;
    assert!(lock.try_read().await?.is_some());
    Ok(())
}

#[tokio::test]
async fn many_dead_turns_do_not_block_a_queue() -> quorate::Result<()> {
    let fake = Fake::start().await;
    let clients = [fake.client().await, fake.client().await];
    clients[0].create("/queue", "").await?;
    for _ in 0..12 {
        clients[0].create("/queue/quorate-turn-", "").mode(quorate::CreateMode::EphemeralSequential).await?;
    }
    let [one, other] = clients.each_ref().map(|client| Queue::new(client, "/queue"));
    let race = async {
        while !clients[0].list("/queue").await?.children.is_empty() {
            tokio::try_join!(one.put(""), one.put(""))?;
            tokio::try_join!(one.take(), other.take())?;
        }
        Ok(())
    };
    tokio::time::timeout(Duration::from_secs(60), race).await.expect("the loser overtakes")
}

#[tokio::test]
async fn a_barrier_that_opens_and_closes_at_once_releases_its_waiters() -> quorate::Result<()> {
    let fake = Fake::start_on_simulated_time().await;
    let client = fake.client().await;
    let barrier = Barrier::new(&client, "/b");
    barrier.close().await?;
    let mut waiting = std::pin::pin!(barrier.wait());
    assert!(tokio::time::timeout(BLOCKED_FOR, &mut waiting).await.is_err());
    client.transaction().delete("/b").create("/b", "").await?;
    with_timeout(waiting).await
}

#[tokio::test]
async fn a_consumer_of_an_empty_queue_does_not_answer_a_turn_with_a_write() -> quorate::Result<()> {
    let fake = Fake::start_on_simulated_time().await;
    let client = fake.client().await;
    let queue = Queue::new(&client, "/q");
    let mut waiting = std::pin::pin!(queue.take_within(BLOCKED_FOR * 4));
    assert!(tokio::time::timeout(BLOCKED_FOR, &mut waiting).await.is_err());
    let turn = client.create("/q/quorate-turn-0000000000", "").await?;
    assert_eq!(waiting.await?, None);
    assert_eq!(client.sync("/").await?, turn.stat.czxid);
    Ok(())
}

#[tokio::test]
async fn consumers_that_do_not_wait_get_each_item_once_and_stop_only_at_the_end() -> quorate::Result<()> {
    const ITEMS: usize = 120;
    let fake = Fake::start().await;
    let queue = Queue::new(&fake.client().await, "/q");
    for _ in 0..ITEMS {
        queue.put("").await?;
    }
    let consume = async |_| {
        let queue = Queue::new(&fake.client().await, "/q");
        let mut taken = Vec::new();
        while let Some(item) = queue.take_within(Duration::ZERO).await? {
            taken.push(item.token);
        }
        assert_eq!(queue.peek_within(Duration::ZERO).await?, None, "the queue only looked empty");
        assert!(taken.is_sorted() && !taken.is_empty(), "a consumer that loses races must get items too");
        Ok::<_, Error>(taken)
    };
    let mut taken = futures_util::future::try_join_all((0..6).map(consume)).await?.concat();
    taken.sort();
    assert!(taken.len() == ITEMS && taken.is_sorted_by(|one, next| one < next), "{taken:?}");
    Ok(())
}
