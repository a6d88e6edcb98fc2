//! Middleware for live updates. When a browser requests a route through `EventSource`, the middleware polls
//! that route and sends the response as a server-sent event whenever it changes.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::{Body, Bytes, to_bytes};
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures_util::stream;
use tokio::time::{Instant, sleep};

/// The minimum interval between two polls.
const POLL_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The maximum interval. A poll may be slow only because the member stalled, which must not freeze the page.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(3);
/// Within these bounds, a pause lasts this many times as long as the last poll, so slow routes are polled less often.
const PAUSE_FACTOR: u32 = 200;
/// The maximum size of a polled response body, in bytes.
const RESPONSE_BYTES_MAX: usize = 8 << 20;

/// The state of one client's event stream.
struct Subscription {
    next: Next,
    head: Parts,
    /// The latest response body from the polled route, until it is processed. The body is sent to the client
    /// only if it differs from `last_sent`.
    polled: Option<Bytes>,
    last_sent: Bytes,
    poll_duration: Duration,
}

/// Middleware that serves live updates. For a request that accepts `text/event-stream`, it calls the route's
/// handler repeatedly and sends each changed response as an event. An error response ends the stream. Other
/// requests pass through unchanged.
pub async fn live(request: Request, next: Next) -> Response {
    let wants_events =
        request.headers().get(header::ACCEPT).is_some_and(|accept| accept == "text/event-stream");
    // A write would be repeated, without its body.
    if !wants_events || request.method() != Method::GET {
        return next.run(request).await;
    }
    let (head, _) = request.into_parts();
    let mut subscription =
        Subscription { next, head, polled: None, last_sent: Bytes::new(), poll_duration: Duration::ZERO };
    if let Err(response) = subscription.poll().await {
        return response;
    }
    Sse::new(stream::unfold(subscription, Subscription::next_event))
        .keep_alive(KeepAlive::default())
        .into_response()
}

impl Subscription {
    async fn poll(&mut self) -> Result<(), Response> {
        let began = Instant::now();
        let request = Request::from_parts(self.head.clone(), Body::empty());
        let response = self.next.clone().run(request).await;
        if response.status() != StatusCode::OK {
            return Err(response);
        }
        let body = to_bytes(response.into_body(), RESPONSE_BYTES_MAX).await;
        self.polled = Some(
            body.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response())?,
        );
        self.poll_duration = began.elapsed();
        Ok(())
    }

    async fn next_event(mut self) -> Option<(Result<Event, Infallible>, Subscription)> {
        loop {
            if let Some(polled) = self.polled.take().filter(|polled| *polled != self.last_sent) {
                // The body is compact JSON, so it fits on one `data:` line.
                let event = Event::default().data(String::from_utf8_lossy(&polled));
                self.last_sent = polled;
                return Some((Ok(event), self));
            }
            sleep((self.poll_duration * PAUSE_FACTOR).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)).await;
            self.poll().await.ok()?;
        }
    }
}
