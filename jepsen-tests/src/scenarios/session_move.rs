//! Opens a session through member 1 and kills that member. The session must continue on member 2 with its
//! ephemeral nodes, and its recursive watch must receive every change of a numbered sequence exactly once.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate::{Client, CreateMode, Position, SessionState, Value, WatchEvent};

use super::load::parse;
use super::{Failure, Measured, ensure, with_timeout};
use crate::cluster::{Cluster, Options};

/// The number of changes written before the session's member is killed, and again afterwards.
const CHANGES: u64 = 100;

/// Runs the scenario.
///
/// # Errors
/// Returns a [`Failure`] that describes the first failed check.
pub async fn run() -> Result<Measured, Failure> {
    let mut cluster = Cluster::start(Options::members(3)).await?;
    let session = open_through(&cluster, 1, 2).await?;
    let id = session.session_id();
    session.create("/sequence", "").await?;
    session.create("/mine", "").await?;
    let mut mine = Vec::new();
    for name in ["/mine/a", "/mine/b", "/mine/c"] {
        mine.push(session.create(name, "mine").mode(CreateMode::Ephemeral).await?.path);
    }
    let mut watch = session.watch("/sequence").recursive().with_value().await?;

    // A second client makes the changes through member 3, which stays up.
    let writer = Client::builder().endpoints([cluster.member(3).client.clone()]).connect().await?;
    let writing = tokio::task::spawn_local(async move {
        let mut zxids = BTreeMap::new();
        for number in 1..=2 * CHANGES {
            // Alternate creates and sets, so that both event kinds occur during the reconnect.
            let path = format!("/sequence/{:03}", number.div_ceil(2));
            let zxid = match number % 2 {
                1 => writer.create(&path, number.to_string()).await?.stat.czxid,
                _ => writer.set(&path, number.to_string()).await?.mzxid,
            };
            zxids.insert(number, zxid.0);
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        writer.close().await?;
        Ok::<_, quorate::Error>(zxids)
    });

    let mut received: Vec<(u64, Position)> = Vec::new();
    let mut killed = false;
    let listening = async {
        while received.last().is_none_or(|(number, _)| *number < 2 * CHANGES) {
            let event = match watch.next().await {
                Some(event) => event?,
                None => return Err(Failure::Broken("the watch ended".into())),
            };
            let WatchEvent::Node(event) = event else {
                return Err(Failure::Broken(format!("a gap after {} events: {event:?}", received.len())));
            };
            let Some(Value::Kept(Some(data))) = &event.value else {
                return Err(Failure::Broken(format!("an event without its value: {event:?}")));
            };
            let number = parse(data).ok_or_else(|| Failure::Broken(format!("{event:?}")))?;
            received.push((number, event.position));
            if number >= CHANGES && !killed {
                killed = true;
                cluster.kill(1)?;
            }
        }
        Ok::<(), Failure>(())
    };
    // A failed writer must not look like a watch that has lost its events.
    let written = async {
        Ok(writing.await.map_err(|error| Failure::Broken(format!("the writer panicked: {error}")))??)
    };
    let both = async { tokio::try_join!(listening, written) };
    let ((), zxids) = with_timeout("the watch to receive the whole sequence", both).await??;

    let expected: Vec<u64> = (1..=2 * CHANGES).collect();
    let numbers: Vec<u64> = received.iter().map(|(number, _)| *number).collect();
    ensure(numbers == expected, || format!("the watch received an unexpected sequence: {numbers:?}"))?;
    for (number, position) in &received {
        ensure(zxids[number] == position.zxid.0, || {
            format!("change {number} has zxid {}, but its event has zxid {}", zxids[number], position.zxid)
        })?;
    }
    ensure(session.session_id() == id && session.member_id().0 == 2, || {
        format!(
            "session {} is on member {}, expected session {id} on member 2",
            session.session_id(),
            session.member_id()
        )
    })?;
    ensure(*session.state().borrow() == SessionState::Connected, || "the session is not connected".into())?;
    let mut kept = session.ephemerals().await?;
    kept.sort();
    ensure(kept == mine, || format!("the ephemeral nodes are {kept:?}, expected {mine:?}"))?;
    let other = Client::builder().endpoints([cluster.member(3).client.clone()]).connect().await?;
    for path in &mine {
        let stat = other.exists(path).await?;
        ensure(stat.is_some_and(|stat| stat.ephemeral_owner == id), || format!("{path}: {stat:?}"))?;
    }
    session.close().await?;
    for path in &mine {
        ensure(other.exists(path).await?.is_none(), || format!("{path} outlived its session"))?;
    }
    let mut measured = Measured::default();
    measured.note(format!(
        "{} events, each once, in order, across the crash of the session's member",
        received.len()
    ));
    ensure(cluster.panics().is_empty(), || format!("{:?}", cluster.panics()))?;
    Ok(measured)
}

/// Opens a session on member `first` that can fail over to member `second`.
async fn open_through(cluster: &Cluster, first: u64, second: u64) -> Result<Client, Failure> {
    let endpoints = [cluster.member(first).client.clone(), cluster.member(second).client.clone()];
    let opening = async {
        loop {
            // The client picks a random endpoint, so retry until it picks `first`.
            let client = Client::builder().endpoints(endpoints.clone()).connect().await?;
            if client.member_id().0 == first {
                return Ok::<Client, quorate::Error>(client);
            }
            client.close().await?;
        }
    };
    Ok(with_timeout("a session through the first member", opening).await??)
}
