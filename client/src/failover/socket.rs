//! A socket that fails when its member stops responding.
//!
//! HTTP/2 pings make a live member send data on an idle connection. The HTTP/2 ping timeout is not used: on a
//! slow link the ping acknowledgement queues behind other data, so a connection that is making progress would
//! be closed. Instead, any received byte resets the timeout.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tokio::time::{Instant, Sleep, sleep};

/// How often a socket checks whether it has received any data. The socket measures idle time by counting
/// these checks instead of reading the clock. A pause of this process therefore does not cause a timeout.
pub(super) const TICK: Duration = Duration::from_millis(250);
/// The upload rate of the slowest supported link, in bytes per second.
const UPLOAD_RATE_MIN: u64 = 64 << 10;
/// The size of a member's flow control window for one stream, in bytes. The client cannot send more than this
/// before the member acknowledges some of it.
const IN_FLIGHT_MAX: u64 = 1 << 20;

/// The number of bytes in flight at which outgoing data counts as a large upload. `EARLIER_READS_MAX`
/// describes how the socket treats the start of such an upload.
const UPLOAD_BYTES_MIN: u64 = 64 << 10;
/// How many socket reads to disregard at the start of a large upload, when estimating the upload's progress.
///
/// The estimate assumes that each read is an HTTP/2 window update, which shows that the member has received
/// data. The first few reads, however, may be replies to earlier pings or settings frames.
const EARLIER_READS_MAX: u64 = 3;

/// The life cycle of a socket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Phase {
    /// The member has sent nothing yet. A successful TCP connect does not show that the member is alive,
    /// because the kernel accepts connections even for a frozen process.
    #[default]
    Opening,
    /// The member has sent something.
    Open,
    /// The socket closed before the member sent anything.
    Failed,
    /// The socket closed after the member had sent data.
    Closed,
}

/// Transfer statistics of a connection's socket.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    pub(super) phase: watch::Sender<Phase>,
    received: AtomicU64,
    /// An estimate of the written bytes that are still in buffers on their way to the member.
    in_flight: AtomicU64,
    /// How many more socket reads to disregard when estimating `in_flight`. A read normally shows that the
    /// member has received uploaded data, but the first reads of an upload may be replies to earlier HTTP/2
    /// frames.
    earlier_reads: AtomicU64,
}

impl Traffic {
    /// Returns the number of bytes received so far.
    pub(super) fn received(&self) -> u64 {
        self.received.load(Relaxed)
    }

    /// Estimates how long the bytes already written still need to reach the member. The member cannot respond
    /// before they arrive.
    pub(super) fn upload_time(&self) -> Duration {
        Duration::from_millis(self.in_flight.load(Relaxed) * 1000 / UPLOAD_RATE_MIN)
    }

    fn record_read(&self, bytes: usize) {
        if self.received.fetch_add(bytes as u64, Relaxed) == 0 {
            self.phase.send_replace(Phase::Open);
        }
        if self.earlier_reads.fetch_update(Relaxed, Relaxed, |reads| reads.checked_sub(1)).is_ok() {
            return;
        }
        // Assume that this read is a window update. A member sends one when it has received half of the flow
        // control window, so halve the estimate of bytes in flight.
        self.in_flight.store(self.in_flight.load(Relaxed) / 2, Relaxed);
    }

    fn record_write(&self, bytes: usize) {
        let before = self.in_flight.load(Relaxed);
        let after = (before + bytes as u64).min(IN_FLIGHT_MAX);
        self.in_flight.store(after, Relaxed);
        if before < UPLOAD_BYTES_MIN && after >= UPLOAD_BYTES_MIN {
            self.earlier_reads.store(EARLIER_READS_MAX, Relaxed);
        }
    }
}

/// A TCP or Unix stream.
pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// A stream whose reads and writes fail once nothing was received for `timeout`. The member also gets three fifths of
/// `timeout` to respond to the first write since the last read.
pub(super) struct Socket {
    stream: Box<dyn Stream>,
    traffic: Arc<Traffic>,
    timeout: Duration,
    tick: Pin<Box<Sleep>>,
    received_at_tick: u64,
    /// How long nothing was received, counted in ticks.
    idle: Duration,
    /// The value of `idle` at the first write since the last read.
    written_at: Option<Duration>,
}

impl Socket {
    pub(super) fn new(stream: Box<dyn Stream>, traffic: Arc<Traffic>, timeout: Duration) -> Socket {
        let tick = Box::pin(sleep(TICK));
        let received_at_tick = traffic.received();
        Socket { stream, traffic, timeout, tick, received_at_tick, idle: Duration::ZERO, written_at: None }
    }

    /// Polls the idle timer while an I/O operation is pending. Returns `TimedOut` once the timeout has
    /// elapsed.
    fn poll_timeout<T>(&mut self, context: &mut Context<'_>) -> Poll<io::Result<T>> {
        while self.tick.as_mut().poll(context).is_ready() {
            let received = self.traffic.received();
            self.idle = if received == self.received_at_tick { self.idle + TICK } else { Duration::ZERO };
            self.received_at_tick = received;
            // An idle session sends its heartbeat late in the timeout. A short pause of the member must not end it then.
            let response_due = self.written_at.unwrap_or(self.timeout) + self.timeout * 3 / 5;
            if self.idle >= self.timeout.max(response_due) + self.traffic.upload_time() {
                let message = format!("the member has not responded for {:?}", self.idle);
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, message)));
            }
            self.tick.as_mut().reset(Instant::now() + TICK);
        }
        Poll::Pending
    }

    fn written(
        &mut self,
        poll: Poll<io::Result<usize>>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        self.written_at.get_or_insert(self.idle);
        match poll {
            Poll::Ready(result) => Poll::Ready(result.inspect(|bytes| self.traffic.record_write(*bytes))),
            Poll::Pending => self.poll_timeout(context),
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let Poll::Ready(result) = Pin::new(&mut self.stream).poll_read(context, buffer) else {
            return self.poll_timeout(context);
        };
        if buffer.filled().len() > before {
            self.traffic.record_read(buffer.filled().len() - before);
            self.idle = Duration::ZERO;
            self.written_at = None;
        }
        Poll::Ready(result)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.written(poll, context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.written(poll, context)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        let phase = if self.traffic.received() == 0 { Phase::Failed } else { Phase::Closed };
        self.traffic.phase.send_replace(phase);
    }
}
