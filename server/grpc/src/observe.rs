//! Streams the holder of a lock or the leader of an election: first the current one, then every change. Used
//! by the `Locks` and `Elections` services.

use quorate_coordination::Coordinator;
use quorate_coordination::watcher::Watcher;
use quorate_core::access::acl::Identity;
use quorate_core::error::Error;
use quorate_core::id::Zxid;
use quorate_core::operations::request::WatchId;
use quorate_proto::v1;
use tonic::Status;

use super::caller::to_status;
use super::large_responses::Streamed;
use super::leases::holder;

/// Maximum number of watch events per batch. The holder is read once per batch.
const EVENT_BATCH_MAX: usize = 1024;

/// Streams the current holder of the lock or election at `path`, and then every change of holder. `show`
/// converts each update to a response message.
pub async fn observe<M: Send + 'static>(
    coordinator: Coordinator,
    path: String,
    identities: Vec<Identity>,
    show: fn(Option<v1::Holder>, Zxid) -> M,
) -> Result<Streamed<M>, Error> {
    coordinator.limits().check_path(&path)?;
    let watcher = Watcher::new(&coordinator, identities.clone());
    let observer = Observer { coordinator, path, identities, watcher, last: None };
    // Register the watch before the first read, so that no change is missed.
    observer.watcher.add_subtree(WatchId(0), &observer.path)?;
    Ok(Box::pin(futures_util::stream::try_unfold(observer, move |mut observer| async move {
        let (holder, zxid) = observer.next().await.map_err(to_status)?;
        Ok::<_, Status>(Some((show(holder, zxid), observer)))
    })))
}

/// The state of one `Observe` stream. Dropping it removes its watch.
struct Observer {
    coordinator: Coordinator,
    path: String,
    identities: Vec<Identity>,
    watcher: Watcher,
    last: Option<Option<v1::Holder>>,
}

impl Observer {
    async fn next(&mut self) -> Result<(Option<v1::Holder>, Zxid), Error> {
        loop {
            if self.last.is_some() {
                self.watcher.take(EVENT_BATCH_MAX).await?;
            }
            let (holder, zxid) = holder(&self.coordinator, &self.path, &self.identities).await?;
            if self.last.as_ref() != Some(&holder) {
                self.last = Some(holder.clone());
                return Ok((holder, zxid));
            }
        }
    }
}
