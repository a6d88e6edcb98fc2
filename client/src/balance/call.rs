//! Sends one request to an instance of a service. Retries a failed request if that is safe and the service's
//! retry budget is not exhausted.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use quorate_core::registry::policy::{CircuitBreaker, RateLimit, RetryBudget};
use quorate_core::ring::hash_key;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::{Code, Status};
use tower::Service;
use tower::retry::budget::{Budget, TpsBudget};

use super::body::{ReplayBody, TrackedBody, Upload, code_of};
use super::queue::Query;
use super::target::Target;
use super::{Balanced, Key, Pick, Shared};
use crate::error::{chain, with_sources};
use crate::failover::Backoff;
use crate::registry::SHARD_HEADER;
use crate::sync::locked;

/// The sliding window over which the retry budget counts requests.
const BUDGET_WINDOW: Duration = Duration::from_secs(10);
/// The delays before a request is sent again to an instance that lacked its shard.
const HAND_OVER: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(200));

/// Returns whether an instance has rejected a request because it lacks `shard`.
fn rejects_shard(headers: &http::HeaderMap, shard: u32) -> bool {
    // A handler that lacks the shard of a second key may have acted on the first.
    let is_named = headers.get_all(SHARD_HEADER).iter().any(|value| {
        let number = value.to_str().ok().and_then(|text| text.parse::<u32>().ok());
        number.is_none_or(|number| number == shard)
    });
    // A Go handler cannot take its metadata back. It marks the status too, in case it returns another one after all.
    let marks =
        Vec::from_iter(headers.get_all("quorate-rejection").iter().filter_map(|mark| mark.to_str().ok()));
    let has_mark =
        |status: Status| marks.iter().any(|mark| String::from_utf8_lossy(status.details()).contains(mark));
    is_named && (marks.is_empty() || Status::from_header_map(headers).is_some_and(has_mark))
}

/// The counters that enforce the client-side limits of a service's policy: the retry budget, the rate limit,
/// and the maximum number of requests that wait for an instance.
#[derive(Default)]
pub(super) struct Budgets {
    current: Mutex<Option<(RetryBudget, Arc<TpsBudget>)>>,
    tokens: Mutex<Option<Tokens>>,
    waiting: AtomicU64,
}

/// The token bucket that enforces the service policy's rate limit.
struct Tokens {
    limit: RateLimit,
    left: f64,
    filled: Instant,
}

impl Budgets {
    /// Takes a token from the rate limiter, if the policy has a rate limit. Fails if the bucket is empty.
    pub(super) fn admit(&self, limit: Option<RateLimit>) -> Result<(), Status> {
        let Some(limit) = limit else { return Ok(()) };
        let now = Instant::now();
        let mut tokens = locked(&self.tokens);
        let full = Tokens { limit, left: limit.burst.into(), filled: now };
        let bucket = match tokens.take() {
            Some(known) if known.limit == limit => tokens.insert(known),
            _ => tokens.insert(full),
        };
        let more = now.duration_since(bucket.filled).as_secs_f64() * f64::from(limit.per_second);
        (bucket.left, bucket.filled) = ((bucket.left + more).min(limit.burst.into()), now);
        if bucket.left < 1.0 {
            let detail = format!(
                "the service policy's rate limit of {} requests per second was exceeded",
                limit.per_second
            );
            return Err(Status::resource_exhausted(detail));
        }
        bucket.left -= 1.0;
        Ok(())
    }

    /// Counts a request as waiting for an available instance, until the returned guard is dropped. Fails if
    /// the number of waiting requests has already reached the limit in `breaker`.
    fn wait(&self, breaker: Option<CircuitBreaker>) -> Result<Waiting<'_>, Status> {
        let before = self.waiting.fetch_add(1, Ordering::Relaxed);
        let waiting = Waiting(self);
        match breaker {
            Some(breaker) if before >= breaker.pending.into() => Err(Status::resource_exhausted(
                "the circuit breaker is open: too many requests are waiting for an instance",
            )),
            _ => Ok(waiting),
        }
    }

    fn of(&self, config: RetryBudget) -> Arc<TpsBudget> {
        let mut current = locked(&self.current);
        match &*current {
            Some((known, budget)) if *known == config => budget.clone(),
            _ => {
                let part = config.permille as f32 / 1000.0;
                let least = config.per_second_min.min(1_000_000);
                let budget = Arc::new(TpsBudget::new(BUDGET_WINDOW, least, part));
                *current = Some((config, budget.clone()));
                budget
            }
        }
    }
}

/// A guard that counts a request as waiting for an instance until it is dropped.
struct Waiting<'a>(&'a Budgets);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::Relaxed);
    }
}

impl fmt::Debug for Budgets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Budgets").finish_non_exhaustive()
    }
}

/// A guard for a request in flight to an instance. If it is dropped without `finish`, its duration counts as a
/// lower bound of the instance's latency.
#[derive(Debug)]
pub(super) struct InFlight {
    target: Arc<Target>,
    since: Instant,
    progress: Progress,
    /// `None` if the application sends the request itself.
    upload: Option<Arc<Mutex<Upload>>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    /// The instance has not responded. A cancellation counts as its failure, because that is how a caller's own
    /// timeout appears here.
    Unanswered,
    /// The instance may have responded.
    Open,
    /// The latency has been recorded. Callers routinely cancel streams, so that is not a failure.
    Answered,
    Finished,
}

impl InFlight {
    pub(super) fn new(target: &Arc<Target>) -> InFlight {
        target.begin();
        InFlight { target: target.clone(), since: Instant::now(), progress: Progress::Open, upload: None }
    }

    /// Records the latency, which ends with the response's headers.
    pub(super) fn responded(&mut self) {
        if std::mem::replace(&mut self.progress, Progress::Answered) != Progress::Answered {
            self.target.measure(self.latency());
        }
    }

    /// Records the request's latency and status code for outlier detection.
    pub(super) fn finish(mut self, code: Code) {
        let is_answered = std::mem::replace(&mut self.progress, Progress::Finished) == Progress::Answered;
        match code {
            // The caller's own error says nothing about the instance.
            _ if self.upload().has_failed => {}
            // A deadline is a usual way to end a stream.
            Code::Cancelled | Code::DeadlineExceeded if is_answered => {}
            Code::Unavailable | Code::Internal | Code::DataLoss if is_answered => self.target.count_failure(),
            // These status codes mean that the instance is faulty, not that the request was invalid. Some servers,
            // including tonic's, report an expired deadline as a cancellation.
            Code::Unavailable
            | Code::Internal
            | Code::DataLoss
            | Code::DeadlineExceeded
            | Code::Cancelled => {
                self.target.record_failure(self.latency());
            }
            _ if is_answered => self.target.count_success(),
            _ => self.target.record_success(self.latency()),
        }
    }

    fn upload(&self) -> Upload {
        self.upload.as_ref().map(|upload| *locked(upload)).unwrap_or_default()
    }

    /// Returns how long the instance has taken so far, without the time that the caller took to supply the request.
    fn latency(&self) -> Duration {
        self.upload().supplied.map_or(self.since, |supplied| supplied.max(self.since)).elapsed()
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        match self.progress {
            Progress::Unanswered => self.target.record_failure(self.latency()),
            Progress::Open => self.target.record_unfinished(self.latency()),
            Progress::Answered | Progress::Finished => {}
        }
        self.target.end();
    }
}

impl Service<http::Request<Body>> for Balanced {
    type Response = http::Response<Body>;
    type Error = Status;
    type Future = Pin<Box<dyn Future<Output = Result<http::Response<Body>, Status>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let shared = self.shared.clone();
        Box::pin(async move { shared.call(request).await })
    }
}

impl Shared {
    async fn call(&self, request: http::Request<Body>) -> Result<http::Response<Body>, Status> {
        let (limit, timeout_ms) = {
            let selection = self.current.load();
            (selection.policy().rate_limit, selection.policy().timeout_ms)
        };
        self.budget.admit(limit)?;
        self.attempts(request, Deadline::after(timeout_ms)).await
    }

    async fn attempts(
        &self,
        request: http::Request<Body>,
        deadline: Deadline,
    ) -> Result<http::Response<Body>, Status> {
        let (parts, body) = request.into_parts();
        let key = parts.extensions.get::<Key>().map(|key| key.0.clone());
        let header = self.header.as_ref().and_then(|name| parts.headers.get(name));
        let hash = key.map(hash_key).or_else(|| header.map(|value| hash_key(value.as_bytes())));
        let body = ReplayBody::new(body);
        let retries = self.current.load().policy().retry_budget;
        let budget = self.budget.of(retries);
        budget.deposit();
        let mut tried = Vec::new();
        let (mut first_rejected, mut backoff) = (None, HAND_OVER);
        loop {
            let query = Query { path: parts.uri.path(), headers: &parts.headers, hash, tried: &tried };
            let pick = deadline.limit(self.pick(query)).await??;
            let entry = pick.entry.clone();
            let copy = body
                .replay()
                .ok_or_else(|| Status::internal("cannot retry: the request body was not buffered"))?;
            let mut request = http::Request::new(copy);
            *request.method_mut() = parts.method.clone();
            *request.uri_mut() = parts.uri.clone();
            *request.headers_mut() = parts.headers.clone();
            *request.extensions_mut() = parts.extensions.clone();
            let failure = match send(pick, request, deadline).await {
                Ok(response) if code_of(response.headers()) != Code::Unavailable => return Ok(response),
                // The deadline covers all attempts and has passed, so do not retry.
                Err(status) if status.code() == Code::DeadlineExceeded => return Err(status),
                failure => failure,
            };
            // A request that was rejected during a hand-over had no effect. Repeating it is part of the wait for
            // the holder, and so does not use the retry budget.
            if let (Ok(response), Some(hash)) = (&failure, hash)
                && self
                    .current
                    .load()
                    .shard_of(hash)
                    .is_some_and(|shard| rejects_shard(response.headers(), shard))
                && body.replay().is_some()
                && first_rejected.get_or_insert_with(Instant::now).elapsed() < self.wait
            {
                drop(failure);
                let _waiting = self.budget.wait(self.current.load().policy().circuit_breaker)?;
                deadline.limit(backoff.wait()).await?;
                continue;
            }
            let may_repeat = match &failure {
                // The instance responded with `UNAVAILABLE`. Retry only if the caller declared its calls
                // idempotent.
                Ok(_) => self.is_idempotent && body.replay().is_some(),
                Err(_) => body.is_unsent() || self.is_idempotent && body.replay().is_some(),
            };
            tried.push(entry.instance.id.clone());
            if !may_repeat || tried.len() >= retries.attempts_max as usize || !budget.withdraw() {
                return failure;
            }
        }
    }

    /// Picks an instance, and waits for one if none is available.
    pub(super) async fn pick(&self, query: Query<'_>) -> Result<Pick, Status> {
        if let Some(pick) = self.queue.try_pick(query) {
            return Ok(pick);
        }
        if let Some(reason) = self.current.load().obstacle() {
            return Err(Status::unauthenticated(reason));
        }
        let _waiting = self.budget.wait(self.current.load().policy().circuit_breaker)?;
        let mut ticket = self.queue.join(query);
        let waiting = async {
            loop {
                tokio::select! {
                    pick = &mut ticket.pick => return pick.ok(),
                    () = self.freed.notified() => self.queue.serve(),
                }
            }
        };
        match tokio::time::timeout(self.wait, waiting).await {
            Ok(Some(pick)) => Ok(pick),
            Ok(None) | Err(_) => {
                self.changed.notify_one();
                let cause = self.current.load().connect_failure().unwrap_or_default();
                Err(match self.denial.load().as_deref() {
                    Some(denial) => {
                        Status::permission_denied(format!("cannot discover the service: {denial}"))
                    }
                    None if query.hash.is_some() && self.current.load().enforces_ownership => {
                        Status::unavailable("the instance that owns the key is not available")
                    }
                    None => Status::unavailable(format!("no instance of the service is available{cause}")),
                })
            }
        }
    }
}

/// The deadline for a request's response, as set by the policy's timeout.
#[derive(Clone, Copy)]
struct Deadline {
    until: Option<Instant>,
    timeout_ms: u32,
}

impl Deadline {
    /// Returns the deadline `timeout_ms` from now. 0 means no deadline.
    fn after(timeout_ms: u32) -> Deadline {
        let until = Instant::now() + Duration::from_millis(timeout_ms.into());
        Deadline { until: (timeout_ms > 0).then_some(until), timeout_ms }
    }

    async fn limit<T>(self, work: impl Future<Output = T>) -> Result<T, Status> {
        let Some(until) = self.until else { return Ok(work.await) };
        let done = tokio::time::timeout_at(until, work).await;
        let timeout_ms = self.timeout_ms;
        done.map_err(|_| {
            Status::deadline_exceeded(format!(
                "no response within the service policy's timeout of {timeout_ms} ms"
            ))
        })
    }
}

/// Sends one attempt of a request, and records the outcome.
async fn send(
    pick: Pick,
    request: http::Request<ReplayBody>,
    deadline: Deadline,
) -> Result<http::Response<Body>, Status> {
    let Pick { entry, request: mut in_flight } = pick;
    let target = in_flight.target.clone();
    let Some((number, mut channel)) = target.channel() else {
        return Err(Status::unavailable("the connection to the instance was lost"));
    };
    let upload = request.body().upload.clone();
    let is_empty = http_body::Body::is_end_stream(request.body());
    in_flight.upload = Some(upload.clone());
    in_flight.progress = Progress::Unanswered;
    let sent = async {
        std::future::poll_fn(|context| channel.poll_ready(context)).await?;
        channel.call(request.map(Body::new)).await
    };
    match deadline.limit(sent).await {
        Ok(Ok(response)) => {
            target.record_response();
            if response.headers().contains_key("grpc-status") {
                in_flight.finish(code_of(response.headers()));
                return Ok(response);
            }
            in_flight.responded();
            Ok(response.map(|body| Body::new(TrackedBody::new(body, in_flight))))
        }
        // The instance did not respond within the caller's `grpc-timeout`.
        Ok(Err(error)) if chain(&error).any(|cause| cause.is::<tonic::TimeoutExpired>()) => {
            target.record_timeout(number, in_flight.since.elapsed());
            in_flight.finish(Code::DeadlineExceeded);
            Err(Status::deadline_exceeded("no response within the request's deadline"))
        }
        // Only this request's stream was reset, so the connection still works.
        Ok(Err(error)) if in_flight.upload().has_failed => {
            in_flight.finish(Code::Internal);
            Err(Status::internal(format!("cannot read the request's body: {}", with_sources(&error))))
        }
        Ok(Err(error)) => {
            // A connection never reads an empty body, so only a failure to connect shows that nothing was sent.
            if is_empty && !chain(&error).any(|cause| cause.is::<tonic::ConnectError>()) {
                locked(&upload).is_sent = true;
            }
            target.mark_broken(number);
            in_flight.finish(Code::Unavailable);
            let id = &entry.instance.id;
            Err(Status::unavailable(format!("request to instance {id} failed: {}", with_sources(&error))))
        }
        Err(status) => {
            target.record_timeout(number, in_flight.since.elapsed());
            in_flight.finish(Code::DeadlineExceeded);
            Err(status)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_rate_limit_follows_the_policy() {
        let budgets = Budgets::default();
        let limit = Some(RateLimit { per_second: 10, burst: 3 });
        let admitted = |count: usize| (0..count).filter(|_| budgets.admit(limit).is_ok()).count();
        assert_eq!(admitted(10), 3);
        tokio::time::advance(Duration::from_millis(200)).await;
        assert_eq!(admitted(10), 2);
        tokio::time::advance(Duration::from_secs(60)).await;
        assert_eq!(admitted(10), 3);
        assert!(budgets.admit(None).is_ok());
    }

    #[test]
    fn the_circuit_breaker_limits_waiting_requests() {
        let budgets = Budgets::default();
        let breaker = Some(CircuitBreaker { requests: 1, pending: 1 });
        let first = budgets.wait(breaker).expect("one request may wait");
        assert!(budgets.wait(breaker).is_err());
        drop(first);
        assert!(budgets.wait(breaker).is_ok());
    }
}

#[test]
fn only_a_rejection_of_the_requests_own_shard_allows_a_resend() {
    let rejects = |named: &str, mark: Option<&str>, details: &'static str| {
        let mut headers = http::HeaderMap::new();
        Status::with_details(Code::Unavailable, "", details.into()).add_header(&mut headers).expect("valid");
        headers.insert(SHARD_HEADER, named.parse().expect("valid"));
        if let Some(mark) = mark {
            headers.insert("quorate-rejection", mark.parse().expect("valid"));
        }
        rejects_shard(&headers, 7)
    };
    assert!(rejects("7", None, "") && rejects("7", Some("abc"), "..abc.."));
    assert!(!rejects("8", None, "") && !rejects("7", Some("abc"), ""));
}
