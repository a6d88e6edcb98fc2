//! Live updates. For a browser's `EventSource`, this middleware polls the requested route and sends each
//! changed response as a server-sent event.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::{Body, Bytes, to_bytes};
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures_util::stream;
use tokio::time::{Instant, sleep};

/// The minimum interval between two polls.
const PAUSE: Duration = Duration::from_secs(1);
/// The pause after a poll is at least this multiple of the poll's duration, which bounds the cost of slow
/// routes.
const SHARE: u32 = 200;
/// The maximum size of a polled response body.
const ANSWER_BYTES_MAX: usize = 8 << 20;

/// The state of one client's event stream.
struct Following {
    next: Next,
    asked: Parts,
    /// The body from the last poll, until it is compared with the last body sent.
    found: Option<Bytes>,
    told: Bytes,
    took: Duration,
}

/// Forwards an ordinary request once, and polls an event stream request repeatedly. An error response ends
/// the stream.
pub async fn live(request: Request, next: Next) -> Response {
    if request.headers().get(header::ACCEPT).is_none_or(|accept| accept != "text/event-stream") {
        return next.run(request).await;
    }
    let (asked, _) = request.into_parts();
    let mut following = Following { next, asked, found: None, told: Bytes::new(), took: Duration::ZERO };
    if let Err(refusal) = following.look().await {
        return refusal;
    }
    Sse::new(stream::unfold(following, Following::tell)).keep_alive(KeepAlive::default()).into_response()
}

impl Following {
    async fn look(&mut self) -> Result<(), Response> {
        let began = Instant::now();
        let request = Request::from_parts(self.asked.clone(), Body::empty());
        let answer = self.next.clone().run(request).await;
        if answer.status() != StatusCode::OK {
            return Err(answer);
        }
        let body = to_bytes(answer.into_body(), ANSWER_BYTES_MAX).await;
        self.found = Some(
            body.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response())?,
        );
        self.took = began.elapsed();
        Ok(())
    }

    async fn tell(mut self) -> Option<(Result<Event, Infallible>, Following)> {
        loop {
            if let Some(found) = self.found.take().filter(|found| *found != self.told) {
                // The body is compact JSON, so it fits on one `data:` line.
                let event = Event::default().data(String::from_utf8_lossy(&found));
                self.told = found;
                return Some((Ok(event), self));
            }
            sleep(PAUSE.max(self.took * SHARE)).await;
            self.look().await.ok()?;
        }
    }
}
