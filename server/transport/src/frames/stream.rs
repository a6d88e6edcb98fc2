//! Sends and receives the frames of one stream between two members, with keepalives.
//!
//! Each side sends a keepalive twice a second, which reports how many message bytes that side has received. A
//! side fails the stream only when no byte at all arrives within its timeout. A dropped connection is
//! therefore detected, while a large message on a slow link may take as long as it needs.
//!
//! The timeout is measured in ticks of a timer that skips missed ticks. Time during which this process was
//! paused, or did not read because of backpressure, therefore does not count towards the timeout.
//!
//! The receiver of a snapshot also sends a keepalive whenever bytes arrive, so that the sender can
//! [pace](super::pacer) the stream. It announces that with a keepalive before its first message.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::task::AtomicWaker;
use futures_util::{SinkExt, Stream, StreamExt};
use quorate_core::automatic_actions::AutomaticAction;
use quorate_core::injected_bugs::{InjectedBug, is_injected};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::time::{Instant, Sleep, sleep};
use tokio_util::codec::{FramedRead, FramedWrite};

use super::pacer::Pacer;
use super::{Codec, Frame, MESSAGE, closed, head, unreachable};
use crate::peer::{PeerError, StreamProgress};

/// The interval between keepalives.
const KEEPALIVE: Duration = Duration::from_millis(500);
/// Messages up to this many bytes are copied into the connection's write buffer. Larger messages are written
/// directly, to avoid the copy.
const BUFFERED_MAX: usize = 64 << 10;

/// Counts message bytes across the successive streams of one kind to one peer.
#[derive(Debug, Default)]
pub(super) struct Counters {
    sent: AtomicU64,
    acknowledged: AtomicU64,
}

impl Counters {
    pub(super) fn get(&self) -> StreamProgress {
        let acknowledged = self.acknowledged.load(Ordering::Relaxed);
        let in_flight = self.sent.load(Ordering::Relaxed).saturating_sub(acknowledged);
        StreamProgress { acknowledged, in_flight }
    }
}

/// What the receiving half of a stream reports to the sending half.
#[derive(Debug, Default)]
struct Positions {
    /// The message bytes received, including those of an incomplete message.
    received: AtomicU64,
    /// The message bytes that the peer has reported as received.
    acknowledged: AtomicU64,
    sender: AtomicWaker,
}

impl Positions {
    fn receive(&self, position: u64) {
        self.received.fetch_max(position, Ordering::Relaxed);
        self.sender.wake();
    }

    /// Returns the number of newly acknowledged bytes.
    fn acknowledge(&self, position: u64) -> u64 {
        let before = self.acknowledged.fetch_max(position, Ordering::Relaxed);
        self.sender.wake();
        position.saturating_sub(before)
    }
}

/// The settings of one side of a stream.
pub(super) struct Options {
    /// The stream fails if the peer sends nothing for this long.
    pub timeout: Duration,
    pub counters: Arc<Counters>,
    /// Called whenever bytes arrive that do not yet complete a message.
    pub on_partial_message: Box<dyn Fn() + Send>,
}

/// Splits a connection into the receiving and sending halves of a stream. The handshake must be complete.
pub(super) fn split<S: AsyncRead + AsyncWrite>(
    socket: S,
    options: Options,
) -> (Receiver<ReadHalf<S>>, Sender<WriteHalf<S>>) {
    let (reader, writer) = tokio::io::split(socket);
    let counters = options.counters.clone();
    let positions = Arc::new(Positions::default());
    // Bytes that an earlier stream left in flight will never be acknowledged, so stop counting them as sent.
    counters.sent.store(counters.get().acknowledged, Ordering::Relaxed);
    let sender = Sender {
        frames: FramedWrite::new(writer, Codec::new()),
        keepalive: Period::start(),
        counters,
        positions: positions.clone(),
        reported: None,
        acknowledges_promptly: false,
        pacer: None,
    };
    let receiver = Receiver {
        frames: FramedRead::new(reader, Codec::new()),
        options,
        period: Period::start(),
        idle_periods: 0,
        complete_bytes: 0,
        partial_bytes: 0,
        positions,
        has_ended: false,
    };
    (receiver, sender)
}

/// A timer that fires once per [`KEEPALIVE`] interval. Missed intervals are skipped.
struct Period(Pin<Box<Sleep>>);

impl Period {
    fn start() -> Period {
        Period(Box::pin(sleep(KEEPALIVE)))
    }

    fn has_elapsed(&mut self, context: &mut Context<'_>) -> bool {
        let has_elapsed = self.0.as_mut().poll(context).is_ready();
        if has_elapsed {
            self.0.as_mut().reset(Instant::now() + KEEPALIVE);
        }
        has_elapsed
    }
}

/// The receiving half of a stream. It yields an error if the connection closes before the peer has ended the
/// stream.
pub(super) struct Receiver<R> {
    frames: FramedRead<R, Codec>,
    options: Options,
    period: Period,
    /// The number of keepalive periods that have ended since a byte last arrived.
    idle_periods: u32,
    complete_bytes: u64,
    partial_bytes: usize,
    positions: Arc<Positions>,
    has_ended: bool,
}

impl<R: AsyncRead + Unpin> Receiver<R> {
    fn poll_message(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, PeerError>>> {
        while let Poll::Ready(frame) = self.frames.poll_next_unpin(context) {
            (self.idle_periods, self.partial_bytes) = (0, 0);
            return Poll::Ready(match frame {
                Some(Ok(Frame::Message(message))) => {
                    self.complete_bytes += message.len() as u64;
                    self.positions.receive(self.complete_bytes);
                    Some(Ok(message))
                }
                Some(Ok(Frame::Keepalive { received })) => {
                    let new = self.positions.acknowledge(received);
                    self.options.counters.acknowledged.fetch_add(new, Ordering::Relaxed);
                    continue;
                }
                Some(Ok(Frame::End)) => None,
                Some(Ok(Frame::Failed(error))) => Some(Err(error)),
                Some(Err(error)) => Some(Err(unreachable(&error))),
                None => Some(Err(closed())),
            });
        }
        self.record_partial_message();
        self.poll_timeout(context).map(|error| Some(Err(error)))
    }

    fn record_partial_message(&mut self) {
        let buffered = self.frames.read_buffer().len();
        if buffered != self.partial_bytes {
            (self.idle_periods, self.partial_bytes) = (0, buffered);
            self.positions.receive(self.complete_bytes + buffered as u64);
            (self.options.on_partial_message)();
        }
    }

    fn poll_timeout(&mut self, context: &mut Context<'_>) -> Poll<PeerError> {
        if is_injected(InjectedBug::NoPeerIdleTimeout) {
            return Poll::Pending;
        }
        let timeout = self.options.timeout;
        while self.period.has_elapsed(context) {
            self.idle_periods += 1;
            if KEEPALIVE * self.idle_periods >= timeout {
                return Poll::Ready(PeerError::Timeout(timeout));
            }
        }
        Poll::Pending
    }
}

impl<R: AsyncRead + Unpin> Stream for Receiver<R> {
    type Item = Result<Bytes, PeerError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.has_ended {
            return Poll::Ready(None);
        }
        let message = std::task::ready!(self.poll_message(context));
        self.has_ended = !matches!(message, Some(Ok(_)));
        Poll::Ready(message)
    }
}

/// The sending half of a stream.
pub(super) struct Sender<W> {
    frames: FramedWrite<W, Codec>,
    keepalive: Period,
    counters: Arc<Counters>,
    positions: Arc<Positions>,
    /// The position in the last keepalive.
    reported: Option<u64>,
    acknowledges_promptly: bool,
    pacer: Option<Pacer>,
}

impl<W: AsyncWrite + Unpin> Sender<W> {
    /// Sends a keepalive first, and then whenever bytes have arrived.
    pub(super) fn acknowledge_promptly(&mut self) {
        self.acknowledges_promptly = true;
    }

    /// Limits the bytes in flight. The peer must acknowledge promptly.
    pub(super) fn pace(&mut self, pacer: Pacer) {
        if !is_injected(InjectedBug::OwnWorkIsFault) && AutomaticAction::PaceSnapshot.attempt() {
            self.pacer = Some(pacer);
        }
    }

    /// Sends all frames, with keepalives between them, and then [`Frame::End`]. Frames that are ready at the
    /// same time are sent in a single write.
    pub(super) async fn send_all(mut self, frames: impl Stream<Item = Frame>) -> io::Result<()> {
        let mut frames = std::pin::pin!(frames);
        loop {
            let mut is_flushed = false;
            let ready = poll_fn(|context| {
                if let Some(keepalive) = self.due_keepalive(context) {
                    return Poll::Ready(Ok(Some(keepalive)));
                }
                let next = frames.as_mut().poll_next(context);
                if next.is_pending() && !is_flushed {
                    is_flushed = self.frames.poll_flush_unpin(context)?.is_ready();
                }
                next.map(io::Result::Ok)
            });
            let ready = ready.await?;
            if let Some(Frame::Message(body)) = &ready {
                self.counters.sent.fetch_add(body.len() as u64, Ordering::Relaxed);
            }
            match ready {
                Some(Frame::Message(body)) if self.pacer.is_some() => self.send_paced(body).await?,
                Some(Frame::Message(body)) if body.len() > BUFFERED_MAX => {
                    self.frames.flush().await?;
                    let head = head(MESSAGE, &body)?;
                    self.frames.get_mut().write_all_buf(&mut head.chain(body)).await?;
                }
                Some(frame) => self.frames.feed(frame).await?,
                None => return self.frames.send(Frame::End).await,
            }
        }
    }

    fn due_keepalive(&mut self, context: &mut Context<'_>) -> Option<Frame> {
        let has_elapsed = self.keepalive.has_elapsed(context);
        if self.acknowledges_promptly {
            self.positions.sender.register(context.waker());
        }
        let received = self.positions.received.load(Ordering::Relaxed);
        if has_elapsed || self.acknowledges_promptly && self.reported != Some(received) {
            self.reported = Some(received);
            return Some(Frame::Keepalive { received });
        }
        None
    }

    /// Writes a message in the slices that the pacer allows.
    async fn send_paced(&mut self, mut body: Bytes) -> io::Result<()> {
        self.frames.write_buffer_mut().extend_from_slice(&head(MESSAGE, &body)?);
        while let Some(pacer) = self.pacer.as_mut().filter(|_| !body.is_empty()) {
            let allowed = poll_fn(|context| {
                let now = Instant::now();
                self.positions.sender.register(context.waker());
                pacer.acknowledge(now, self.positions.acknowledged.load(Ordering::Relaxed));
                pacer.take(now, body.len()).map_or(Poll::Pending, Poll::Ready)
            });
            let slice = body.split_to(allowed.await);
            self.frames.write_buffer_mut().extend_from_slice(&slice);
            self.frames.flush().await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt, stream};
    use tokio::io::{AsyncReadExt, DuplexStream, duplex};
    use tokio::time::timeout;

    use super::*;
    use quorate_runtime::tasks::TaskGuard;

    const TIMEOUT: Duration = Duration::from_secs(2);

    /// Starts one side of a stream on `socket`, which sends `messages` and then stays open. Returns the
    /// stream's receiving half, its byte counters, and a guard for the sending task.
    fn open(
        socket: DuplexStream,
        messages: Vec<Bytes>,
    ) -> (Receiver<ReadHalf<DuplexStream>>, Arc<Counters>, TaskGuard) {
        let counters = Arc::new(Counters::default());
        let options =
            Options { timeout: TIMEOUT, counters: counters.clone(), on_partial_message: Box::new(|| {}) };
        let (receiver, sender) = split(socket, options);
        let frames = stream::iter(messages).map(Frame::Message).chain(stream::pending());
        (receiver, counters, TaskGuard::spawn("sender", sender.send_all(frames).map(drop)))
    }

    #[tokio::test(start_paused = true)]
    async fn large_messages_keep_their_order_among_small_ones() {
        let sizes = [1, BUFFERED_MAX + 1, 0, 2, 1 << 20, BUFFERED_MAX + 2, BUFFERED_MAX, 3];
        let sent = sizes.map(|size| (0..size).map(|at| at as u8).collect::<Bytes>());
        let (near, far) = duplex(4096);
        let (_near, far) = (open(near, sent.to_vec()), open(far, Vec::new()));
        assert_eq!(far.0.take(sent.len()).collect::<Vec<_>>().await, sent.map(Ok));
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_stream_stays_open_and_fails_when_the_peer_stops_sending() {
        let (near, far) = duplex(4096);
        let ((mut receiver, _, _sender), (_unread, _, peer)) = (open(near, vec![]), open(far, vec![]));
        assert!(timeout(10 * TIMEOUT, receiver.next()).await.is_err());
        drop(peer);
        assert_eq!(receiver.next().await, Some(Err(PeerError::Timeout(TIMEOUT))));
    }

    #[tokio::test(start_paused = true)]
    async fn a_message_on_a_slow_link_takes_as_long_as_it_needs_and_reports_progress() {
        let ((near, link_near), (link_far, far)) = (duplex(1024), duplex(1024));
        let (mut from_near, mut to_near) = tokio::io::split(link_near);
        let (mut from_far, mut to_far) = tokio::io::split(link_far);
        let _back = TaskGuard::spawn("back", async move {
            tokio::io::copy(&mut from_far, &mut to_near).await.expect("the link is open");
        });
        let _forth = TaskGuard::spawn("1 KiB a second", async move {
            let mut piece = [0; 1024];
            while let Ok(length @ 1..) = from_near.read(&mut piece).await {
                to_far.write_all(&piece[..length]).await.expect("the link is open");
                sleep(Duration::from_secs(1)).await;
            }
        });
        let message = Bytes::from(vec![7; 100 << 10]);
        let (mut near, counters, _sender) = open(near, vec![message.clone()]);
        let (mut far, _, _peer) = open(far, vec![]);
        let mut arrival = std::pin::pin!(async {
            tokio::select! {
                failure = near.next() => panic!("{failure:?}"),
                message = far.next() => message,
            }
        });
        assert!(timeout(10 * TIMEOUT, &mut arrival).await.is_err());
        let progress = counters.get();
        assert!(progress.acknowledged > 10 << 10 && progress.in_flight > 70 << 10, "{progress:?}");
        assert_eq!(arrival.await, Some(Ok(message)));
    }
}
