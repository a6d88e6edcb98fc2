//! Polling and child processes, for all tests of clusters.

use std::process::Child;
use std::time::Duration;

use tokio::time::{sleep, timeout};

/// The longest that a test waits for a condition.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// Polls until `poll` returns a value.
pub async fn until<T>(what: &str, mut poll: impl AsyncFnMut() -> Option<T>) -> T {
    let polling = async {
        loop {
            if let Some(value) = poll().await {
                return value;
            }
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(TIMEOUT, polling).await.unwrap_or_else(|_| panic!("timed out waiting until {what}"))
}

/// Polls until `holds` returns true.
pub async fn wait_until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    until(what, async || holds().await.then_some(())).await;
}

/// A process that is killed on drop.
pub struct Process(pub Child);

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
