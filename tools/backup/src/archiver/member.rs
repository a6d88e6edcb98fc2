//! The archiver's requests to the cluster: for a member's status, its log and a snapshot.

use futures_util::future::ready;
use futures_util::stream::{LocalBoxStream, once};
use futures_util::{StreamExt, TryStreamExt};
use quorate::admin::Admin;
use quorate::failover::Connection;
use quorate_core::error::ErrorKind;
use quorate_proto::v1;

use super::continuity::check_ids;
use crate::cluster::{read_error, respond};
use crate::objects::{ClusterIds, Object};
use crate::store::{Store, StoredObject};
use crate::{Error, Result, Silent, download};

/// The parts of a member's log. The last item is an error.
pub type Log = LocalBoxStream<'static, Result<v1::LogPart>>;

/// Returns a member that has just confirmed a quorum, and its status.
pub async fn current_status(cluster: &mut Admin) -> Result<(Connection, v1::StatusResponse)> {
    let mut retries = cluster.endpoints().len();
    loop {
        let (member, _) = cluster.current_member().await?;
        let mut client = cluster.member_client(&member);
        let failure = match respond(&member, cluster.timeout(), client.status(v1::StatusRequest {})).await {
            Ok(status) => return Ok((member, status)),
            // The status needs only the role `reader`, which the member's error names, but a backup needs more.
            Err(failure) if failure.is(ErrorKind::NoAuth) => {
                let detail = "a backup needs the role operator; to grant it, run: quorate role grant operator SCHEME:ID";
                return Err(Error::rejected(ErrorKind::NoAuth, detail));
            }
            Err(failure) => failure,
        };
        if !failure.is_unavailable() || retries == 0 {
            return Err(failure);
        }
        retries -= 1;
        cluster.abandon(&member);
    }
}

/// Streams the log of `member`. That needs no timeout: a stale member ends the stream, and a frozen one fails the
/// connection's keepalive.
pub fn log(cluster: &Admin, member: Connection, from_index: u64) -> Log {
    let mut client = cluster.member_client(&member);
    let timeout = cluster.timeout();
    let opening = async move {
        let parts = respond(&member, timeout, client.log(v1::LogRequest { from_index })).await?;
        Ok::<_, Error>(parts.map_err(|status| read_error(&status)))
    };
    let end = once(ready(Err(Error::unavailable("the member closed the log stream"))));
    once(opening).try_flatten().chain(end).boxed_local()
}

/// Downloads a snapshot, checks that it is intact and of the backup's cluster, and stores it.
pub async fn store_snapshot(store: &Store, cluster: &mut Admin) -> Result<StoredObject> {
    // The upload needs this check too. Failing now spares the cluster a snapshot.
    store.check_format().await?;
    let mut partial = store.begin()?;
    let saved = download::current(cluster, &mut partial, &store.public_keys, &Silent).await?;
    let (time, record) = saved.summary?;
    check_ids(&store.cluster(), &ClusterIds::of_record(&record).unwrap_or_default())?;
    let object = Object::Snapshot { index: saved.applied_index, zxid: saved.zxid, time_ms: time.0.max(0) };
    let bytes = partial.file.metadata().map_err(|error| Error::in_file(partial.path(), error))?.len();
    store.finish(partial, &object).await?;
    Ok(StoredObject { object, bytes })
}
