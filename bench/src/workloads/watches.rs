//! Opens watches: many on one node that changes, or many on nodes that never do.

use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use quorate_proto::v1::znodes_client::ZnodesClient;
use quorate_proto::v1::{WatchKind, WatchRequest};

use super::{CONNECTS_MAX, Load, ensure};
use crate::failure::Outcome;
use crate::targets::Freshness;

/// The node that the operation `notify` sets.
pub const WATCHED: &str = "/bench/watched";
/// Half of a member's limit for one connection.
const WATCHES_PER_SESSION: usize = 50_000;
const WATCHES_IN_FLIGHT: usize = 500;
const STREAMS_PER_CONNECTION: usize = 100;

/// Opens sessions that watch one node, each on a connection of its own.
pub async fn open_watchers(load: &mut Load, count: usize) -> Outcome<()> {
    ensure(&**load.sessions.first().ok_or("no session is open")?, WATCHED).await;
    let target = &load.target;
    let opening = stream::iter(0..count).map(|index| async move {
        let session = target.connect(index).await?;
        // A member that lags would otherwise report the node's creation.
        session.get(WATCHED, Freshness::Linearizable).await?;
        let changes = session.watch(WATCHED).await?;
        Outcome::Ok((session, changes))
    });
    let watchers: Vec<_> = opening.buffer_unordered(CONNECTS_MAX).try_collect().await?;
    for (session, mut changes) in watchers {
        let deliveries = load.deliveries.clone();
        load.receivers += 1;
        load.tasks.push(Box::pin(async move {
            while changes.try_next().await?.is_some() {
                deliveries.add_permits(1);
            }
            session.close().await
        }));
    }
    Ok(())
}

/// Adds watches at the first member.
pub async fn add_idle_watches(load: &mut Load, count: usize) -> Outcome<()> {
    for first in (0..count).step_by(WATCHES_PER_SESSION) {
        let session = load.target.connect(0).await?;
        let numbers = stream::iter((first..count).take(WATCHES_PER_SESSION));
        let adding = numbers.map(|number| session.watch(&format!("/watched/{number}")));
        let watches: Vec<_> = adding.buffered(WATCHES_IN_FLIGHT).try_collect().await?;
        load.tasks.push(Box::pin(stream::select_all(watches).try_collect()));
        load.sessions.push(session);
    }
    Ok(())
}

/// Opens streams of Quorate's `Znodes.Watch`, at the members in turn.
pub async fn open_idle_streams(load: &mut Load, count: usize) -> Outcome<()> {
    for (index, first) in (0..count).step_by(STREAMS_PER_CONNECTION).enumerate() {
        let znodes = ZnodesClient::new(load.target.channel(index).await?);
        let watch = async |number| {
            let path = format!("/watched/{number}");
            let request =
                WatchRequest { path, kind: WatchKind::Persistent.into(), ..WatchRequest::default() };
            znodes.clone().watch(request).await.map(tonic::Response::into_inner)
        };
        let streams = try_join_all((first..count).take(STREAMS_PER_CONNECTION).map(watch)).await?;
        load.tasks.push(Box::pin(stream::select_all(streams).map_ok(drop).err_into().try_collect()));
    }
    Ok(())
}
