//! Event streams on a paused clock.

use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::{Router, middleware};
use futures_util::StreamExt;
use quorate_console::live::live;
use tokio::time::{Instant, sleep, timeout};
use tower::ServiceExt;

#[tokio::test(start_paused = true)]
async fn a_stalled_poll_does_not_freeze_the_stream() {
    let began = Instant::now();
    let route = async move || {
        if began.elapsed().is_zero() {
            sleep(Duration::from_secs(3)).await;
            return "stalled";
        }
        "recovered"
    };
    let router = Router::new().fallback(route).layer(middleware::from_fn(live));
    let request = Request::get("/").header("accept", "text/event-stream").body(Body::empty());
    let response = router.oneshot(request.expect("a valid request")).await.expect("a response");
    let mut events = response.into_body().into_data_stream();
    for expected in ["data: stalled\n\n", "data: recovered\n\n"] {
        let event = timeout(Duration::from_secs(4), events.next()).await.expect("an event is due");
        assert_eq!(event.expect("the stream is open").expect("an event"), expected);
    }
}
