//! Each method that is called cancel safe makes progress, even if it is dropped after each poll.

use std::time::Duration;

use futures_util::FutureExt;
use quorate::recipes::{Barrier, Election, Group, Lock, Queue, ReadWriteLock, Semaphore, TreeCache};
use quorate::registry::{Instance, ShardEvent};
use quorate::{Error, ErrorKind, Result};

use crate::support::Fake;

/// Polls a new future once in each round, as `select!` does beside a channel that is always ready.
macro_rules! in_busy_loop {
    ($future:expr) => {{
        let rounds = async {
            loop {
                match $future.now_or_never() {
                    Some(output) => break output,
                    None => tokio::time::sleep(Duration::from_millis(1)).await,
                }
            }
        };
        tokio::time::timeout(Duration::from_secs(20), rounds).await.expect(stringify!($future))
    }};
}

#[tokio::test]
async fn each_guard_reports_its_loss() -> Result<()> {
    let fake = Fake::start().await;
    let client = fake.client().await;
    let lock = Lock::new(&client, "/held/lock").acquire().await?;
    let monitored = Lock::new(&client, "/held/monitored").acquire().await?.monitored();
    let leadership = Election::new(&client, "/held/election").campaign("a").await?;
    let membership = Group::new(&client, "/held/group").join("a").await?;
    let permit = Semaphore::new(&client, "/held/semaphore", 1).acquire().await?;
    let reader = ReadWriteLock::new(&client, "/held/read").read().await?;
    let writer = ReadWriteLock::new(&client, "/held/write").write().await?;
    assert!(lock.lost().now_or_never().is_none());
    client.delete_recursive("/held").await?;
    let losses = [
        in_busy_loop!(lock.lost()),
        in_busy_loop!(monitored.lost()),
        in_busy_loop!(leadership.lost()),
        in_busy_loop!(membership.lost()),
        in_busy_loop!(permit.lost()),
        in_busy_loop!(reader.lost()),
        in_busy_loop!(writer.lost()),
    ];
    assert!(losses.iter().all(|loss| loss.kind() == ErrorKind::GuardFailed), "{losses:?}");
    assert!(lock.lost().now_or_never().is_some(), "a loss is final");
    Ok(())
}

#[tokio::test]
async fn each_observer_reports_a_change_and_writes_nothing() -> Result<()> {
    let fake = Fake::start().await;
    let client = fake.client().await;
    let election = Election::new(&client, "/election");
    let group = Group::new(&client, "/group");
    let mut leaders = election.observe().await?;
    let mut members = group.observe().await?;
    let mut cache = TreeCache::start(&client, "/group").await?;
    let mut watch = client.watch("/group").await?;
    let mut service = client.registry().follow("orders").await?;
    assert_eq!(in_busy_loop!(leaders.changed())?, None);
    assert_eq!(in_busy_loop!(members.changed())?, []);
    assert_eq!(Queue::new(&client, "/queue").peek_within(Duration::ZERO).await?, None);
    assert!(fake.member.received_writes().is_empty());

    let _leadership = election.campaign("a").await?;
    let _membership = group.join("a").await?;
    let _registration = client.registry().register("orders", Instance::new("a", "127.0.0.1", 80)).await?;
    assert!(in_busy_loop!(leaders.changed())?.is_some());
    assert_eq!(in_busy_loop!(members.changed())?.len(), 1);
    in_busy_loop!(cache.changed())?;
    in_busy_loop!(watch.next()).transpose()?;
    in_busy_loop!(service.changed())?;
    Ok(())
}

#[tokio::test]
async fn a_barrier_and_a_queue_return_only_what_still_holds() -> Result<()> {
    let fake = Fake::start().await;
    let client = fake.client().await;
    let barrier = Barrier::new(&client, "/barrier");
    let queue = Queue::new(&client, "/queue");
    queue.put("first").await?;
    queue.put("second").await?;
    // These reads find the barrier open and the first item, but are dropped before their responses.
    assert!(barrier.wait().now_or_never().is_none());
    assert!(queue.peek().now_or_never().is_none());
    barrier.close().await?;
    queue.take().await?;
    assert_eq!(in_busy_loop!(queue.peek())?.data, "second");
    assert!(tokio::time::timeout(Duration::from_millis(60), barrier.wait()).await.is_err());
    barrier.open().await?;
    in_busy_loop!(barrier.wait())
}

#[tokio::test]
async fn a_wait_that_follows_a_timeout_sees_a_brief_opening() -> Result<()> {
    let fake = Fake::start().await;
    let client = fake.client().await;
    let barrier = Barrier::new(&client, "/barrier");
    barrier.close().await?;
    assert!(tokio::time::timeout(Duration::from_millis(60), barrier.wait()).await.is_err());
    let mut wait = std::pin::pin!(barrier.wait());
    assert!(tokio::time::timeout(Duration::from_millis(60), &mut wait).await.is_err());
    barrier.open().await?;
    barrier.close().await?;
    tokio::time::timeout(Duration::from_secs(20), wait).await.expect("the barrier was open during the call")
}

#[tokio::test]
async fn shards_report_their_events() -> Result<()> {
    let fake = Fake::start().await;
    let client = fake.client().await;
    let registration =
        client.registry().keep_registered("orders", Instance::new("a", "127.0.0.1", 80)).await?;
    let shards = registration.shards(1).await?;
    let Some(ShardEvent::Acquired(lease)) = in_busy_loop!(shards.next()).transpose()? else {
        panic!("the only instance gets the shard");
    };
    lease.release();
    in_busy_loop!(lease.released());
    Ok(())
}

#[tokio::test]
async fn an_expired_session_is_reported_and_replaced() -> Result<()> {
    let fake = Fake::start().await;
    let client = fake.client().await.pinned();
    fake.member.expire(client.session_id());
    assert_eq!(in_busy_loop!(client.ended()), Error::SessionExpired);
    assert_ne!(in_busy_loop!(client.ensure_session())?.session_id(), client.session_id());
    Ok(())
}
