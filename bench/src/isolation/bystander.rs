//! The bystander: a client that measures how much other clients' load delays it. It writes one small node
//! every 10 ms and records the highest write latency.
//!
//! It has its own thread and runtime, so that the load generator's work does not inflate that latency.

use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use super::SESSION_TIMEOUT;
use crate::failure::Outcome;
use crate::targets::{Protocol, within};
use crate::workloads::ensure;

const PATH: &str = "/bystander";
pub(super) const INTERVAL: Duration = Duration::from_millis(10);
/// Maximum time for one write to succeed, including retries. Exceeding it fails the measurement.
const WRITE_TIMEOUT: Duration = Duration::from_secs(120);

/// A handle to a thread that writes a small node every 10 ms and records the highest write latency. Dropping
/// the handle stops the thread after its current write.
pub(super) struct Bystander {
    stop: oneshot::Sender<()>,
    thread: JoinHandle<Outcome<Duration>>,
}

impl Bystander {
    /// Spawns the thread that periodically writes a small node through `endpoint`. Returns once its session
    /// is open.
    pub(super) async fn start(protocol: Protocol, endpoint: String) -> Outcome<Bystander> {
        let (stop, stopped) = oneshot::channel();
        let (ready, is_ready) = oneshot::channel();
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(write(protocol, endpoint, ready, stopped))
        });
        let bystander = Bystander { stop, thread };
        match is_ready.await {
            Ok(()) => Ok(bystander),
            Err(_) => {
                Err(bystander.finish().await.err().unwrap_or_else(|| "the bystander did not start".into()))
            }
        }
    }

    /// Stops writing once the write in flight completes, and returns the highest write latency observed.
    pub(super) async fn finish(self) -> Outcome<Duration> {
        let Bystander { stop, thread } = self;
        drop(stop);
        let joined = tokio::task::spawn_blocking(move || thread.join()).await?;
        Ok(joined.map_err(|_| "the bystander panicked")?.map_err(|error| format!("bystander: {error}"))?)
    }
}

async fn write(
    protocol: Protocol,
    endpoint: String,
    ready: oneshot::Sender<()>,
    mut stopped: oneshot::Receiver<()>,
) -> Outcome<Duration> {
    let connection = protocol.connect_with(&[endpoint], Some(SESSION_TIMEOUT)).await?;
    let value = Bytes::from_static(b"small");
    ensure(&*connection, PATH).await;
    connection.set(PATH, &value).await?;
    let _ = ready.send(());
    let mut longest = Duration::ZERO;
    while stopped.try_recv() == Err(TryRecvError::Empty) {
        let sent = Instant::now();
        // A failed set is retried, and the wait lasts until it succeeds.
        within(WRITE_TIMEOUT, "a set to succeed", async {
            while connection.set(PATH, &value).await.is_err() {
                tokio::time::sleep(INTERVAL).await;
            }
            Ok(())
        })
        .await?;
        longest = longest.max(sent.elapsed());
        tokio::time::sleep_until((sent + INTERVAL).into()).await;
    }
    connection.close().await?;
    Ok(longest)
}
