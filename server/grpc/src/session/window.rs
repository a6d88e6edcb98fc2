//! Limits the bytes of events that are on their way to a client.
//!
//! HTTP/2's window and the sockets' buffers hide a slow link for megabytes, and whatever is sent later waits behind
//! them. So the client confirms what it has received, and the window follows how long that takes.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// The size of a new window, and its floor.
const BYTES_MIN: usize = 64 << 10;
/// The ceiling, which allows 40 MB/s at a round trip of 100 ms.
const BYTES_MAX: usize = 4 << 20;
/// The window is halved if its transfer takes longer, and doubled if that takes less than half.
const TRANSFER_MAX: Duration = Duration::from_millis(400);
/// The fastest receipt counts as the round trip up to this limit, because it may include the transfer of a large value.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(500);
/// A receipt can be stuck behind the client's own large requests.
const RECEIPT_TIMEOUT: Duration = Duration::from_secs(5);

/// The flow control of one stream.
pub(super) struct Window {
    receipts: watch::Receiver<Arrival>,
    bytes: usize,
    unconfirmed_bytes: usize,
    awaited: Option<Receipt>,
    round_trip: Duration,
}

/// The arrival of the client's latest receipt.
#[derive(Clone, Copy)]
pub(super) struct Arrival {
    pub at: Instant,
    /// The bytes of the requests that have arrived since the previous receipt.
    pub request_bytes: usize,
}

impl Arrival {
    pub fn now(request_bytes: usize) -> Arrival {
        Arrival { at: Instant::now(), request_bytes }
    }
}

/// A receipt that the member has asked for.
#[derive(Clone, Copy)]
struct Receipt {
    requested_at: Instant,
    bytes: usize,
}

impl Window {
    pub fn new(receipts: watch::Receiver<Arrival>) -> Window {
        Window { receipts, bytes: BYTES_MIN, unconfirmed_bytes: 0, awaited: None, round_trip: ROUND_TRIP_MAX }
    }

    pub fn is_full(&self) -> bool {
        self.unconfirmed_bytes >= self.bytes
    }

    pub fn record_sent(&mut self, bytes: usize) {
        self.unconfirmed_bytes += bytes;
    }

    /// Returns whether the next frame must ask for a receipt. Asking early lets a steady flow go on without a wait.
    pub fn needs_receipt(&self) -> bool {
        self.awaited.is_none() && self.unconfirmed_bytes >= self.bytes / 2
    }

    /// Returns whether the frame that is about to be sent asks for a receipt.
    pub fn request_receipt(&mut self) -> bool {
        if !self.needs_receipt() {
            return false;
        }
        self.receipts.mark_unchanged();
        self.awaited = Some(Receipt { requested_at: Instant::now(), bytes: self.unconfirmed_bytes });
        true
    }

    /// Takes note of the awaited receipt, and waits for it if the window is full. Cancel safe.
    pub async fn update(&mut self) {
        let Some(awaited) = self.awaited else { return };
        let was_full = self.is_full();
        if !was_full && !self.receipts.has_changed().unwrap_or(true) {
            return;
        }
        let deadline = awaited.requested_at + RECEIPT_TIMEOUT;
        let arrival = match Box::pin(timeout_at(deadline, self.receipts.changed())).await {
            Ok(Ok(())) => *self.receipts.borrow(),
            Ok(Err(_)) | Err(_) => Arrival { at: deadline, request_bytes: 0 },
        };
        self.awaited = None;
        self.unconfirmed_bytes -= awaited.bytes;
        let delay = arrival.at.saturating_duration_since(awaited.requested_at);
        self.round_trip = self.round_trip.min(delay);
        // A receipt that has waited behind a larger upload says nothing about the link to the client.
        let is_behind_upload = arrival.request_bytes > awaited.bytes;
        let transfer = if is_behind_upload { Duration::ZERO } else { delay - self.round_trip };
        if transfer > TRANSFER_MAX {
            self.bytes = (self.bytes / 2).max(BYTES_MIN);
        } else if was_full && transfer < TRANSFER_MAX / 2 {
            // A flow that leaves room in the window shows nothing about a larger one.
            self.bytes = (self.bytes * 2).min(BYTES_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends values over a link, and returns the bytes per second and the longest transfer of one window.
    async fn flood(value_bytes: usize, bytes_per_second: f64, round_trip: Duration) -> (f64, Duration) {
        let began = Instant::now();
        let (client, receipts) = watch::channel(Arrival::now(0));
        let mut window = Window::new(receipts);
        let mut total = 0;
        let mut longest = Duration::ZERO;
        for _ in 0..100 {
            let mut bytes = 0;
            while !window.is_full() {
                window.record_sent(value_bytes);
                bytes += value_bytes;
            }
            assert!(window.request_receipt());
            let transfer = Duration::from_secs_f64(bytes as f64 / bytes_per_second);
            tokio::time::advance(round_trip + transfer).await;
            client.send_replace(Arrival::now(0));
            window.update().await;
            total += bytes;
            longest = longest.max(transfer);
        }
        (total as f64 / began.elapsed().as_secs_f64(), longest)
    }

    #[tokio::test(start_paused = true)]
    async fn receipts_that_wait_behind_an_upload_do_not_throttle_events() {
        let (client, receipts) = watch::channel(Arrival::now(0));
        let mut window = Window::new(receipts);
        for _ in 0..6 {
            window.record_sent(window.bytes);
            assert!(window.request_receipt());
            tokio::time::advance(Duration::from_secs(3)).await;
            client.send_replace(Arrival::now(4 << 20));
            window.update().await;
        }
        assert_eq!(window.bytes, BYTES_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn a_window_uses_its_link_and_takes_less_than_a_second() {
        for bytes_per_second in [250e3, 1.25e6, 10e6] {
            for round_trip in [1, 100, 300].map(Duration::from_millis) {
                for value_bytes in [200, 50_000] {
                    let (rate, longest) = flood(value_bytes, bytes_per_second, round_trip).await;
                    let link = format!("{bytes_per_second} B/s, {round_trip:?}, values of {value_bytes} B");
                    assert!(rate > bytes_per_second / 3.0, "{link}: {rate} B/s");
                    assert!(longest < Duration::from_secs(1), "{link}: {longest:?}");
                }
            }
        }
    }
}
