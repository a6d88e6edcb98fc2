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

use super::body::{ReplayBody, TrackedBody, code_of};
use super::selection::Candidate;
use super::target::Target;
use super::{Balanced, Key, Shared};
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
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    /// The instance has not responded. A cancellation counts as its failure, because that is how a caller's own
    /// timeout appears here.
    Unanswered,
    /// The instance has responded, or may have. Callers routinely cancel streams, so that is not a failure.
    Open,
    Finished,
}

impl InFlight {
    pub(super) fn new(target: &Arc<Target>) -> InFlight {
        target.begin();
        InFlight { target: target.clone(), since: Instant::now(), progress: Progress::Open }
    }

    /// Records the request's latency and status code for outlier detection.
    pub(super) fn finish(mut self, code: Code) {
        let latency = self.since.elapsed();
        self.progress = Progress::Finished;
        match code {
            // Some servers, including tonic's, report an expired deadline with this code.
            Code::Cancelled => self.progress = Progress::Unanswered,
            // These status codes mean that the instance is faulty, not that the request was invalid.
            Code::Unavailable | Code::DeadlineExceeded | Code::Internal | Code::DataLoss => {
                self.target.record_failure(latency);
            }
            _ => self.target.record_success(latency),
        }
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        if self.progress != Progress::Finished {
            self.target.record_unfinished(self.since.elapsed());
        }
        if self.progress == Progress::Unanswered {
            self.target.count_failure();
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
        let mut attempt = 1;
        let (mut first_rejected, mut backoff) = (None, HAND_OVER);
        loop {
            let candidate = deadline.limit(self.candidate(parts.uri.path(), &parts.headers, hash)).await??;
            let copy = body
                .replay()
                .ok_or_else(|| Status::internal("cannot retry: the request body was not buffered"))?;
            let mut request = http::Request::new(Body::new(copy));
            *request.method_mut() = parts.method.clone();
            *request.uri_mut() = parts.uri.clone();
            *request.headers_mut() = parts.headers.clone();
            *request.extensions_mut() = parts.extensions.clone();
            let failure = match send(&candidate, request, deadline).await {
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
                Err(_) => body.is_unread() || self.is_idempotent && body.replay().is_some(),
            };
            if !may_repeat || attempt >= retries.attempts_max || !budget.withdraw() {
                return failure;
            }
            attempt += 1;
        }
    }

    /// Picks an instance, and waits for one if none is available.
    pub(super) async fn candidate(
        &self,
        path: &str,
        headers: &http::HeaderMap,
        hash: Option<u64>,
    ) -> Result<Candidate, Status> {
        let pick = || self.current.load().for_request(path, headers).pick(hash).cloned();
        if let Some(candidate) = pick() {
            return Ok(candidate);
        }
        if let Some(reason) = self.current.load().obstacle() {
            return Err(Status::unauthenticated(reason));
        }
        let _waiting = self.budget.wait(self.current.load().policy().circuit_breaker)?;
        let mut ready = self.ready.clone();
        let waiting = async {
            loop {
                ready.borrow_and_update();
                let freed = self.freed.notified();
                tokio::pin!(freed);
                // Register for the `freed` notification before picking. Otherwise a request that completes
                // between the pick and the wait might not wake this task.
                freed.as_mut().enable();
                if let Some(candidate) = pick() {
                    return Some(candidate);
                }
                tokio::select! {
                    changed = ready.changed() => changed.ok()?,
                    () = freed => {}
                }
            }
        };
        match tokio::time::timeout(self.wait, waiting).await {
            Ok(Some(candidate)) => Ok(candidate),
            Ok(None) | Err(_) => {
                self.changed.notify_one();
                let cause = self.current.load().connect_failure().unwrap_or_default();
                Err(match self.denial.load().as_deref() {
                    Some(denial) => {
                        Status::permission_denied(format!("cannot discover the service: {denial}"))
                    }
                    None if hash.is_some() && self.current.load().enforces_ownership => {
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

/// Sends one attempt of a request to `candidate`, and records the outcome.
async fn send(
    candidate: &Candidate,
    request: http::Request<Body>,
    deadline: Deadline,
) -> Result<http::Response<Body>, Status> {
    let Some((number, mut channel)) = candidate.target.channel() else {
        return Err(Status::unavailable("the connection to the instance was lost"));
    };
    let mut in_flight = InFlight::new(&candidate.target);
    in_flight.progress = Progress::Unanswered;
    let sent = async {
        std::future::poll_fn(|context| channel.poll_ready(context)).await?;
        channel.call(request).await
    };
    match deadline.limit(sent).await {
        Ok(Ok(response)) => {
            candidate.target.record_response();
            in_flight.progress = Progress::Open;
            if response.headers().contains_key("grpc-status") {
                in_flight.finish(code_of(response.headers()));
                return Ok(response);
            }
            Ok(response.map(|body| Body::new(TrackedBody::new(body, in_flight))))
        }
        // The instance did not respond within the caller's `grpc-timeout`.
        Ok(Err(error)) if chain(&error).any(|cause| cause.is::<tonic::TimeoutExpired>()) => {
            candidate.target.record_timeout(number, in_flight.since.elapsed());
            in_flight.finish(Code::DeadlineExceeded);
            Err(Status::deadline_exceeded("no response within the request's deadline"))
        }
        Ok(Err(error)) => {
            candidate.target.mark_broken(number);
            in_flight.finish(Code::Unavailable);
            let id = &candidate.entry.instance.id;
            Err(Status::unavailable(format!("request to instance {id} failed: {}", with_sources(&error))))
        }
        Err(status) => {
            candidate.target.record_timeout(number, in_flight.since.elapsed());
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
