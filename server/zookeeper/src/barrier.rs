//! Delays a session's responses unless the leader has recently confirmed one of the session's heartbeats.
//!
//! The leader expires a session one timeout after its last heartbeat. A ZooKeeper client, however, takes
//! every response or event as proof that its session will last another two thirds of the timeout. That
//! assumption is safe only during the first third of the timeout after a confirmed heartbeat, so responses
//! are withheld outside that period. This protects even a client that never learns that its connection was
//! closed.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// Decides whether one connection may send responses.
#[derive(Debug)]
pub(super) struct ResponseBarrier {
    confirmed_at: watch::Receiver<Instant>,
    third: Duration,
}

impl ResponseBarrier {
    pub(super) fn new(confirmed_at: watch::Receiver<Instant>, session_timeout: Duration) -> ResponseBarrier {
        ResponseBarrier { confirmed_at, third: session_timeout / 3 }
    }

    /// Returns whether a response may be sent now.
    pub(super) fn is_open(&self) -> bool {
        self.confirmed_at.borrow().elapsed() < self.third
    }

    /// Waits until a response may be sent, for at most a third of the session timeout. That limit leaves the
    /// client time to reconnect. Returns false if the wait times out or the session has detached; the
    /// connection must then close.
    pub(super) async fn wait_open(&mut self) -> bool {
        let third = self.third;
        self.is_open()
            || matches!(
                timeout(third, self.confirmed_at.wait_for(|at| at.elapsed() < third)).await,
                Ok(Ok(_))
            )
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{advance, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn responses_wait_for_a_recently_sent_heartbeat() {
        let second = Duration::from_secs(1);
        let (confirm, confirmed_at) = watch::channel(Instant::now());
        let mut barrier = ResponseBarrier::new(confirmed_at, 6 * second);
        advance(second).await;
        assert!(barrier.wait_open().await);
        advance(second).await;
        assert!(!barrier.is_open());
        let confirm_after_a_second = |age| {
            let confirm = &confirm;
            async move {
                sleep(second).await;
                confirm.send_replace(Instant::now() - age);
            }
        };
        assert!(!tokio::join!(barrier.wait_open(), confirm_after_a_second(2 * second)).0);
        assert!(tokio::join!(barrier.wait_open(), confirm_after_a_second(second)).0);
    }
}
