//! Keeps large writes in flight, beside which the runner times small ones.

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::{Load, ensure};
use crate::failure::Outcome;

/// Size of a large value. ZooKeeper's protocol rejects requests above 1,048,575 bytes.
const LARGE_BYTES: usize = 1_000_000;
const WRITES_PER_SESSION: usize = 4;

/// Starts `count` large writes, each of which is followed by the next.
pub async fn start(load: &mut Load, count: usize) -> Outcome<()> {
    let value = Bytes::from(vec![b'x'; LARGE_BYTES]);
    for (index, first) in (0..count).step_by(WRITES_PER_SESSION).enumerate() {
        let session = load.target.connect(index).await?;
        let path = format!("/bench/large/{index}");
        ensure(&*session, &path).await;
        let value = value.clone();
        load.tasks.push(Box::pin(async move {
            let writes = (first..count).take(WRITES_PER_SESSION);
            let mut pending: FuturesUnordered<_> = writes.map(|_| session.set(&path, &value)).collect();
            while let Some(response) = pending.next().await {
                response?;
                pending.push(session.set(&path, &value));
            }
            Ok(())
        }));
    }
    Ok(())
}
