//! Sends one sessionless request, and retries it on other members when that is safe.

use std::time::Duration;

use quorate_core::error::{Error as Rejection, ErrorKind};
use quorate_proto::convert::error_from_status;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::{Connection, Failover, Unreachable, backoff, is_current};
use crate::tls::explain;

/// The default of [`Timeouts::attempt`], unless half of [`Timeouts::total`] is shorter.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(4);
/// The upper limit of a call's total timeout. It keeps the deadline calculation from overflowing.
const TIMEOUT_MAX: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
/// The number of bytes that a failed attempt must have received to extend the call's deadline. Each further
/// extension requires an attempt to receive this many bytes more than the attempt that earned the previous
/// one.
const PROGRESS_MIN: u64 = 16 << 10;
/// The minimum time to wait for the response to a write that was rejected before, even beyond the deadline.
const WRITE_RETRY_TIMEOUT_MIN: Duration = Duration::from_secs(2);

/// The retry policy of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// Always retried, because the request changes nothing.
    Read,
    /// Always retried, because the cluster deduplicates the write by its request id.
    IdempotentWrite,
    /// Retried only after an error that guarantees that the write was not applied.
    Write,
    /// Never retried: the request has several steps, and some may have been applied even after an error.
    MultiStepWrite,
}

/// The timeouts of a call. They limit only inactivity, so a slow transfer of a large request or response does
/// not time out while data keeps flowing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeouts {
    /// The inactivity timeout of the whole call, including its retries. The call fails after waiting this
    /// long without transferring more of the request or response.
    ///
    /// The retry of a rejected write gets this time again, and at least 2 s, because abandoning it would turn
    /// a definite rejection into an unknown outcome.
    pub total: Duration,
    /// How long one attempt may go without progress before the client looks for another member for a
    /// retryable request. A response that arrives meanwhile is accepted. This timeout doubles each time that
    /// the request moves.
    pub attempt: Duration,
}

impl Timeouts {
    /// Creates timeouts with the given `total`. The timeout of one attempt is 4 s or half of `total`,
    /// whichever is shorter, which suits requests that a healthy member responds to immediately.
    pub fn new(total: Duration) -> Timeouts {
        Timeouts { total, attempt: ATTEMPT_TIMEOUT.min(total / 2) }
    }
}

/// The reason why a [`Failover::call`] failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// No member could be reached. The request had no effect.
    #[error("{0}")]
    Unreachable(Unreachable),
    /// The error from the last member that was tried. Its kind is `OutcomeUnknown` if a write may have taken
    /// effect.
    #[error("{0}")]
    Failed(Rejection),
}

/// Converts a gRPC status into a Quorate error. A broken connection becomes `OutcomeUnknown`, and a rejected
/// certificate becomes `AuthFailed`.
pub fn classify(status: &Status) -> Rejection {
    if let Some(reason) = explain(status) {
        return crate::tls::denial(reason);
    }
    let error = error_from_status(status);
    // tonic reports a stream that was reset, or that ends within a message, as INTERNAL.
    let is_broken = std::error::Error::source(status).is_some()
        || ["h2 protocol error", "Unexpected EOF"].iter().any(|text| status.message().starts_with(text));
    match error.kind {
        ErrorKind::Internal if is_broken => Rejection { kind: ErrorKind::OutcomeUnknown, ..error },
        _ => error,
    }
}

/// Returns whether another member, or a later attempt, may serve a read or a stream that failed with `error`.
pub fn is_transient(error: &Rejection) -> bool {
    error.kind.recovery().is_transient()
}

/// The retry state of one call, across all its attempts.
struct Attempts {
    retry: Retry,
    timeouts: Timeouts,
    deadline: Instant,
    failures: u32,
    /// The members that returned `Unimplemented`, because they run an older release.
    unimplemented: Vec<usize>,
    /// Whether an earlier attempt may have applied the write. Once set, this stays set even if a later
    /// attempt is rejected.
    may_be_done: bool,
    last_error: Option<Rejection>,
    /// The bytes received by the attempt that last extended the deadline.
    received_max: u64,
}

/// One attempt in flight.
struct Attempt {
    connection: Connection,
    /// How long the attempt may go without progress.
    timeout: Duration,
    started: Instant,
    received_before: u64,
}

impl Failover {
    /// Calls `send` with one member after another, until it succeeds or a retry would be useless or unsafe.
    /// If a member does not implement the request, each of the other members is tried once.
    ///
    /// # Errors
    /// [`CallError::Unreachable`] if no member could be reached, otherwise [`CallError::Failed`].
    ///
    /// # Cancel safety
    /// Dropping the future leaves the outcome of a write unknown.
    pub async fn call<T>(
        &mut self,
        retry: Retry,
        timeouts: Timeouts,
        mut send: impl AsyncFnMut(Connection) -> Result<T, Status>,
    ) -> Result<T, CallError> {
        // Keep this generic loop small. Most of the logic is in `begin` and `fail`, which are not generic and
        // so are compiled only once.
        let mut attempts = Attempts::new(retry, timeouts);
        loop {
            let attempt = self.begin(&mut attempts).await?;
            let response = send(attempt.connection.clone());
            let (status, stalled_for) = tokio::select! {
                biased;
                response = response => match response {
                    Ok(response) => return Ok(response),
                    Err(status) => (Some(status), Duration::ZERO),
                },
                () = attempt.connection.stalled(attempt.timeout) => (None, attempt.timeout),
                other = Box::pin(self.better_member(&attempts, &attempt)) => {
                    self.current = Some(other);
                    (None, attempts.timeouts.attempt)
                }
            };
            self.fail(&mut attempts, attempt, status, stalled_for).await?;
        }
    }

    /// Resolves when a retryable attempt is overdue and another member has responded sooner. If the whole
    /// cluster or the network is slow, moving the request would only discard its response.
    async fn better_member(&self, attempts: &Attempts, attempt: &Attempt) -> Connection {
        let mut excluded = attempts.unimplemented.clone();
        excluded.push(attempt.connection.index);
        if matches!(attempts.retry, Retry::Read | Retry::IdempotentWrite)
            && excluded.len() < self.targets.len()
        {
            attempt.connection.stalled(attempts.timeouts.attempt).await;
            let other = async {
                let other = self
                    .search(&excluded, attempt.timeout.saturating_sub(attempts.timeouts.attempt))
                    .await
                    .ok()?;
                // Any response will do: some reads need no quorum, and a rejected request moves on.
                let _ = other.sync().await;
                Some(other)
            };
            tokio::select! {
                biased;
                // All members with a quorum send a write to the same leader.
                true = is_current(&attempt.connection), if attempts.retry != Retry::Read => {}
                Some(other) = other => return other,
                else => {}
            }
        }
        std::future::pending().await
    }

    async fn begin(&mut self, attempts: &mut Attempts) -> Result<Attempt, CallError> {
        let connection = match self.connection_except(&attempts.unimplemented, attempts.time_left()).await {
            Ok(connection) => connection,
            Err(error) => {
                let last_error = attempts.last_error.take();
                // Prefer a member's own error, which is more informative than a timeout while reconnecting.
                return Err(match last_error {
                    Some(last) if attempts.may_be_done || last.kind != ErrorKind::OutcomeUnknown => {
                        attempts.give_up(last)
                    }
                    _ => CallError::Unreachable(error),
                });
            }
        };
        let is_rejected_write =
            attempts.retry != Retry::Read && attempts.last_error.is_some() && !attempts.may_be_done;
        // Abandoning this attempt would turn a definite rejection into an unknown outcome.
        let timeout = if is_rejected_write {
            attempts.timeouts.total.max(WRITE_RETRY_TIMEOUT_MIN)
        } else {
            attempts.time_left()
        };
        let received_before = connection.traffic.received();
        Ok(Attempt { connection, timeout, started: Instant::now(), received_before })
    }

    /// Handles a failed attempt: backs off before the next one, or returns the final error. `status` is
    /// `None` if the attempt stalled.
    async fn fail(
        &mut self,
        attempts: &mut Attempts,
        attempt: Attempt,
        status: Option<Status>,
        stalled_for: Duration,
    ) -> Result<(), CallError> {
        let error = match &status {
            Some(status) => classify(status),
            None => {
                attempts.timeouts.attempt = attempts.timeouts.attempt.saturating_mul(2);
                let detail = format!("no response within {:?}", attempts.timeouts.total);
                Rejection::new(ErrorKind::OutcomeUnknown, detail)
            }
        };
        // During a rolling upgrade, another member may implement the request.
        if error.kind == ErrorKind::Unimplemented && attempts.unimplemented.len() + 1 < self.targets.len() {
            attempts.unimplemented.push(attempt.connection.index);
            attempts.last_error = Some(error);
            self.abandon(&attempt.connection);
            return Ok(());
        }
        let is_lost = error.kind == ErrorKind::OutcomeUnknown;
        attempts.may_be_done |= is_lost && attempts.retry != Retry::Read;
        if is_transient(&error) {
            self.abandon(&attempt.connection);
        }
        let received = attempt.connection.traffic.received() - attempt.received_before;
        // The timeouts limit only inactivity, so an attempt that got further than earlier ones extends the deadline.
        if received >= attempts.received_max + PROGRESS_MIN {
            attempts.received_max = received;
            attempts.deadline = Instant::now() + attempts.timeouts.total.saturating_sub(stalled_for);
        }
        let may_repeat = match attempts.retry {
            Retry::Read | Retry::IdempotentWrite => is_transient(&error),
            Retry::Write => error.kind.is_retryable(),
            Retry::MultiStepWrite => false,
        };
        // Increase the backoff only after every endpoint has been tried, so that the first failovers are
        // fast.
        let pause = backoff(attempts.failures / self.targets.len() as u32);
        attempts.failures += 1;
        // A member that has not been tried yet is worth an attempt, however little time is left.
        let is_rejected_by_all = !is_lost && attempts.failures as usize >= self.targets.len();
        let needed = pause + if is_rejected_by_all { attempt.started.elapsed() } else { Duration::ZERO };
        if !may_repeat || needed >= attempts.time_left() {
            // If this attempt timed out, the previous attempt's error is the better explanation.
            let earlier =
                attempts.last_error.take().filter(|last| status.is_none() && last.kind.is_retryable());
            return Err(attempts.give_up(earlier.unwrap_or(error)));
        }
        attempts.last_error = Some(error);
        sleep(pause).await;
        Ok(())
    }
}

impl Attempts {
    fn new(retry: Retry, timeouts: Timeouts) -> Attempts {
        let timeouts = Timeouts { total: timeouts.total.min(TIMEOUT_MAX), ..timeouts };
        Attempts {
            retry,
            timeouts,
            deadline: Instant::now() + timeouts.total,
            failures: 0,
            unimplemented: Vec::new(),
            may_be_done: false,
            last_error: None,
            received_max: 0,
        }
    }

    fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    fn give_up(&self, error: Rejection) -> CallError {
        let kind = match error.kind {
            // A read has no effect that could be unknown.
            ErrorKind::OutcomeUnknown if self.retry == Retry::Read => ErrorKind::Unavailable,
            // A retryable error would tell the caller that the write was not applied.
            kind if self.may_be_done && kind.is_retryable() => ErrorKind::OutcomeUnknown,
            kind => kind,
        };
        CallError::Failed(Rejection { kind, ..error })
    }
}
