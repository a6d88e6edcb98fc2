//! Pauses a member until the others have purged the log entries that it needs. Its clients have writes in
//! flight and watches of every kind. The member must install a snapshot without losing a reply or an event.

use std::time::{Duration, Instant};

use quorate::failover::{classify, is_transient};
use quorate::proto::znodes_client::ZnodesClient;
use quorate::{Client, CreateMode, WatchEvent, proto};

use super::load::number_of;
use super::{Failure, Measured, ensure, with_timeout};
use crate::cluster::{Cluster, Options, admin};

/// The member that is paused.
const LAGGING_MEMBER: u64 = 3;
/// The timeout of the session on the paused member. It must exceed the pause, even on a busy machine.
const SESSION_TIMEOUT: Duration = Duration::from_secs(300);
/// The size in bytes of each value written during the pause.
const VALUE: usize = 20_000;
/// The number of values written during the pause. Their total size far exceeds the retained log.
const VALUES: usize = 600;
/// The number of values that are in flight at once.
const PIPELINED: usize = 25;
/// Filler writes made while a member is paused, as (bytes per write, number of writes). They exceed the
/// HTTP/2 windows and kernel buffers between the leader and that member. Otherwise the member could catch up
/// from those buffers when it resumes, and would need no snapshot.
const BULK: (usize, usize) = (500_000, 80);
/// The number of writes that a client of the paused member has in flight during the pause.
const PENDING: u64 = 50;
/// After a longer pause, the member may close a connection as idle, without a status for its streams.
const IDLE_PAUSE: Duration = Duration::from_secs(18);

/// Runs the scenario.
///
/// # Errors
/// Returns a [`Failure`] that describes the first failed check.
pub async fn run() -> Result<Measured, Failure> {
    let options = Options::members(3)
        .flag("--checkpoint-log-mb", 1)
        .flag("--checkpoint-seconds", 1)
        .flag("--session-timeout-max-ms", SESSION_TIMEOUT.as_millis());
    let mut cluster = Cluster::start(options).await?;
    if cluster.leader().await? == LAGGING_MEMBER {
        let moved = cluster.quorate(&["cluster", "transfer", "1"]).await?;
        ensure(moved.status.success(), || String::from_utf8_lossy(&moved.stderr).into_owned())?;
    }
    let far = [cluster.member(1).client.clone(), cluster.member(2).client.clone()];
    let near = [cluster.member(LAGGING_MEMBER).client.clone()];
    let others = Client::builder().endpoints(far).connect().await?;
    let session =
        Client::builder().endpoints(near.clone()).session_timeout(SESSION_TIMEOUT).connect().await?;
    others.create("/events", "").await?;
    others.create("/bulk", "").await?;
    others.create("/once", "").await?;
    session.create("/mine", "").mode(CreateMode::Ephemeral).await?;

    // Register every kind of watch, and one watch without a session.
    let mut recursive = session.watch("/events").recursive().capacity(10 * VALUES).await?;
    let mut persistent = session.watch("/events").capacity(10 * VALUES).await?;
    let (_, data) = session.get("/once").and_watch().await?;
    let (_, child) = session.list("/once").and_watch().await?;
    let (_, exists) = session.exists("/later").and_watch().await?;
    let channel = admin::channel(&cluster.member(LAGGING_MEMBER).client).await.map_err(Failure::Broken)?;
    let request = proto::WatchRequest {
        path: "/events".into(),
        kind: proto::WatchKind::Recursive as i32,
        ..proto::WatchRequest::default()
    };
    let watching = ZnodesClient::new(channel).watch(request).await;
    let mut unary = watching.map_err(|status| Failure::Broken(status.to_string()))?.into_inner();
    let before = admin::status(&cluster.member(LAGGING_MEMBER).client).await.map_err(Failure::Broken)?;

    cluster.pause(LAGGING_MEMBER)?;
    let paused_at = Instant::now();
    // These writes block until the member resumes. Each must then take effect once and get a reply.
    let pending: Vec<_> = (0..PENDING)
        .map(|_| session.create("/mine-", "").mode(CreateMode::EphemeralSequential).send())
        .collect();
    others.set("/once", "changed").await?;
    others.create("/once/child", "").await?;
    others.create("/later", "").await?;
    let expected: Vec<String> = (0..VALUES).map(|number| format!("/events/{number:04}")).collect();
    for paths in expected.chunks(PIPELINED) {
        let creates = Vec::from_iter(paths.iter().map(|path| others.create(path, vec![b'x'; VALUE]).send()));
        for create in creates {
            create.await?;
        }
    }
    for _ in 0..BULK.1 {
        others.set("/bulk", vec![b'z'; BULK.0]).await?;
    }
    wait_for_purge(&cluster, before.applied_index).await?;
    let lag = paused_at.elapsed();
    cluster.resume(LAGGING_MEMBER)?;

    let mut numbers = Vec::new();
    for create in pending {
        let created = with_timeout("a reply to a pending write", create).await??;
        numbers.extend(number_of(&created.path));
    }
    let mut unique = numbers.clone();
    unique.sort_unstable();
    unique.dedup();
    ensure(unique.len() as u64 == PENDING, || {
        format!("{PENDING} writes produced the sequence numbers {numbers:?}")
    })?;
    let mine = session.ephemerals().await?;
    ensure(mine.len() as u64 == PENDING + 1, || {
        format!("unexpected number of ephemeral nodes: {}", mine.len())
    })?;

    let mut received = Vec::new();
    for _ in 0..VALUES {
        match with_timeout("an event of the recursive watch", recursive.next()).await? {
            Some(Ok(WatchEvent::Node(event))) => received.push(event.path),
            other => return Err(Failure::Broken(format!("after {} events: {other:?}", received.len()))),
        }
    }
    ensure(received == expected, || format!("the recursive watch received unexpected events: {received:?}"))?;
    for number in 0..VALUES {
        match with_timeout("an event of the persistent watch", persistent.next()).await? {
            Some(Ok(WatchEvent::Node(event))) if event.path == "/events" => {}
            other => return Err(Failure::Broken(format!("after {number} events: {other:?}"))),
        }
    }
    with_timeout("the data watch", data).await??;
    with_timeout("the child watch", child).await??;
    with_timeout("the exists watch", exists).await??;

    // A watch stream without a session cannot resume, so it must end with a retryable error.
    let ended = with_timeout("the sessionless watch stream to end", async {
        loop {
            match unary.message().await {
                Ok(Some(_)) => {}
                Ok(None) => return None,
                Err(status) => return Some(status),
            }
        }
    });
    let ended = ended.await?;
    let is_expected = |status: &tonic::Status| {
        status.message().starts_with("Unavailable") || lag > IDLE_PAUSE && is_transient(&classify(status))
    };
    ensure(ended.as_ref().is_some_and(is_expected), || {
        format!("the stream did not end with Unavailable: {ended:?}")
    })?;
    cluster.wait_digests_agree(Duration::from_secs(30)).await?;
    let log = std::fs::read_to_string(&cluster.member(LAGGING_MEMBER).log)?;
    ensure(log.contains("received a snapshot"), || format!("no snapshot was installed: {log}"))?;
    session.close().await?;
    others.close().await?;

    let mut measured = Measured::default();
    measured.note(format!(
        "after {} s and {} MB a snapshot was installed; {PENDING} replies, {} events and three one-shot watches arrived, each once",
        lag.as_secs(),
        (VALUE * VALUES + BULK.0 * BULK.1) / 1_000_000,
        2 * VALUES
    ));
    ensure(cluster.panics().is_empty(), || format!("{:?}", cluster.panics()))?;
    Ok(measured)
}

/// Waits until the running members have purged the log entry after `index`. Keeps writing meanwhile, because
/// the log is purged only after a checkpoint of new writes.
///
/// A leader retains the entries that it is sending to a peer, so this also waits until replication to the
/// paused member has timed out.
async fn wait_for_purge(cluster: &Cluster, index: u64) -> Result<(), Failure> {
    let client = Client::builder().endpoints([cluster.member(1).client.clone()]).connect().await?;
    let purged = with_timeout("the log to be purged", async {
        loop {
            client.set("/bulk", vec![b'y'; VALUE]).await?;
            let mut purged = u64::MAX;
            for id in cluster.running() {
                let status = admin::status(&cluster.member(id).client).await.map_err(Failure::Broken)?;
                purged = purged.min(status.purged_index);
            }
            if purged > index {
                return Ok::<(), Failure>(());
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    purged.await??;
    client.close().await?;
    Ok(())
}
