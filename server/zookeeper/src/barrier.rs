//! Delays a session's responses unless the leader has recently confirmed one of the session's heartbeats.
//!
//! The leader expires a session one timeout after its last heartbeat. A ZooKeeper client, however, takes
//! every response or event as proof that its session will last another two thirds of the timeout. That
//! assumption is safe only during the first third of the timeout after a confirmed heartbeat, so responses
//! are withheld outside that period. This protects even a client that never learns that its connection was
//! closed.
//!
//! A watch event does not wait for an idle client's next ping: the barrier sends a heartbeat on the client's
//! behalf. It stops doing so once that ping is overdue. Otherwise the end of one dead client's session
//! would renew those of all other dead clients that watch it.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// Decides whether one connection may send responses.
pub(super) struct ResponseBarrier {
    confirmed_at: watch::Receiver<Instant>,
    session_timeout: Duration,
    send_heartbeat: Box<dyn Fn() + Send + Sync>,
    /// The connection's reader updates a clone of this.
    pub(super) last_packet: LastPacket,
}

/// When the client has sent its packets.
#[derive(Clone)]
pub(super) struct LastPacket(Arc<Mutex<PacketTimes>>);

struct PacketTimes {
    last: Instant,
    longest_pause: Duration,
    last_ping: Option<Instant>,
    /// The shortest time between two pings. Other packets can postpone a ping, but never bring it forward.
    ping_interval: Duration,
}

impl LastPacket {
    pub(super) fn record(&self) {
        let now = Instant::now();
        let mut times = self.0.lock();
        times.longest_pause = times.longest_pause.max(now - times.last);
        times.last = now;
    }

    /// Records that the latest packet was a ping.
    pub(super) fn record_ping(&self) {
        let mut times = self.0.lock();
        let now = times.last;
        // Pings that were read together do not show when they were sent.
        if let Some(previous) = times.last_ping.replace(now).filter(|previous| *previous < now) {
            times.ping_interval = times.ping_interval.min(now - previous);
        }
    }
}

impl ResponseBarrier {
    pub(super) fn new(
        confirmed_at: watch::Receiver<Instant>,
        session_timeout: Duration,
        send_heartbeat: impl Fn() + Send + Sync + 'static,
    ) -> ResponseBarrier {
        let times = PacketTimes {
            last: Instant::now(),
            longest_pause: Duration::ZERO,
            last_ping: None,
            // Known clients ping after at most two thirds of the timeout.
            ping_interval: session_timeout * 2 / 3,
        };
        let last_packet = LastPacket(Arc::new(Mutex::new(times)));
        ResponseBarrier {
            confirmed_at,
            session_timeout,
            send_heartbeat: Box::new(send_heartbeat),
            last_packet,
        }
    }

    /// Returns whether a response may be sent now.
    fn is_open(&mut self) -> bool {
        self.confirmed_at.borrow_and_update().elapsed() < self.session_timeout / 3
    }

    fn is_ping_overdue(&self, is_requested: bool) -> bool {
        let times = self.last_packet.0.lock();
        // The barrier shuts after a third of the timeout, when most clients' pings are only just due.
        let interval = times.ping_interval.max(times.longest_pause).max(self.session_timeout / 3);
        // While responses are pending, the client's pings may be left unread.
        let silence_max =
            if is_requested { self.session_timeout } else { self.session_timeout.min(interval * 9 / 8) };
        times.last.elapsed() >= silence_max
    }

    /// Waits until a response may be sent, for at most a third of the session timeout. That limit leaves the
    /// client time to reconnect. Returns false if the wait times out or the session has detached; the
    /// connection must then close.
    pub(super) async fn wait_open(&mut self, is_requested: bool) -> bool {
        let mut deadline = None;
        while !self.is_open() {
            if !self.is_ping_overdue(is_requested) {
                (self.send_heartbeat)();
            }
            let deadline = *deadline.get_or_insert_with(|| Instant::now() + self.session_timeout / 3);
            if !matches!(timeout_at(deadline, self.confirmed_at.changed()).await, Ok(Ok(()))) {
                return false;
            }
        }
        true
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
        let mut barrier = ResponseBarrier::new(confirmed_at, 6 * second, || {});
        advance(second).await;
        assert!(barrier.wait_open(false).await);
        advance(second).await;
        assert!(!barrier.is_open());
        let confirm_after_a_second = |age| {
            let confirm = &confirm;
            async move {
                sleep(second).await;
                confirm.send_replace(Instant::now() - age);
            }
        };
        assert!(!tokio::join!(barrier.wait_open(false), confirm_after_a_second(2 * second)).0);
        assert!(tokio::join!(barrier.wait_open(false), confirm_after_a_second(second)).0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_busy_client_is_judged_by_the_interval_of_its_pings() {
        let second = Duration::from_secs(1);
        // With a timeout of 30 s: that interval, the client's silence before an event, and whether it gets the event.
        for (interval, silence, expected) in
            [(10, 11, true), (10, 12, false), (20, 21, true), (40, 21, true), (40, 23, false)]
        {
            let (confirm, confirmed_at) = watch::channel(Instant::now());
            let mut barrier = ResponseBarrier::new(confirmed_at, 30 * second, move || {
                _ = confirm.send_replace(Instant::now())
            });
            for time in 0..=interval + 1 {
                advance(second).await;
                barrier.last_packet.record();
                if time % interval == 0 {
                    barrier.last_packet.record_ping();
                }
            }
            advance(silence * second).await;
            assert_eq!(barrier.wait_open(false).await, expected, "{interval} s, then {silence} s");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_event_renews_a_session_only_until_the_clients_ping_is_overdue() {
        let second = Duration::from_secs(1);
        // With a timeout of 30 s: the client's earlier pause, its silence before the event, and whether it gets that.
        for (pause, silence, expected) in
            [(0, 19, true), (10, 21, true), (10, 23, false), (27, 28, true), (29, 30, false)]
        {
            let (confirm, confirmed_at) = watch::channel(Instant::now());
            let mut barrier = ResponseBarrier::new(confirmed_at, 30 * second, move || {
                _ = confirm.send_replace(Instant::now())
            });
            advance(pause * second).await;
            barrier.last_packet.record();
            advance(silence * second).await;
            assert_eq!(barrier.wait_open(false).await, expected, "{pause} s, then {silence} s");
            barrier.last_packet.record();
            assert!(barrier.wait_open(false).await);
        }
    }
}
