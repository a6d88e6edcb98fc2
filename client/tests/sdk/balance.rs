//! Tests of a balanced channel to a slow or busy instance: timeouts, the circuit breaker and ejection.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use crate::support::Fake;
use quorate::balance::{self, Balanced};
use quorate::registry::{Instance, Policy, Route};
use quorate_core::registry::policy::{CircuitBreaker, Outlier};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::body::Body;
use tonic::{Code, Status};
use tower::{Service, ServiceExt};

/// The test timeout. It is shorter than the 5 s that a request waits for an available instance, so a request
/// that is stuck waiting fails the test.
const TIMEOUT: Duration = Duration::from_secs(4);

/// A gRPC service that responds after the number of milliseconds given in the request path.
#[derive(Clone)]
struct Slow;

impl tonic::server::NamedService for Slow {
    const NAME: &'static str = "slow";
}

impl Service<http::Request<Body>> for Slow {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<http::Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        Box::pin(async move {
            let pause = request.uri().path().rsplit('/').next().and_then(|word| word.parse().ok());
            tokio::time::sleep(Duration::from_millis(pause.expect("the path ends in a number"))).await;
            Ok(Status::ok("").into_http())
        })
    }
}

/// An instance of the service `orders`, and a channel to it.
struct Fixture {
    channel: Balanced,
    _fake: Fake,
    client: quorate::Client,
    server: JoinHandle<()>,
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.server.abort();
    }
}

async fn fixture(policy: Policy) -> Fixture {
    let fake = Fake::start().await;
    let client = fake.client().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is available");
    let port = listener.local_addr().expect("the listener is bound").port();
    let served = tonic::transport::Server::builder().add_service(Slow);
    let server = tokio::spawn(async move {
        served
            .serve_with_incoming(TcpListenerStream::new(listener))
            .await
            .expect("the server runs until it is aborted");
    });
    let registry = client.registry();
    registry.set_policy("orders", &policy).await.expect("set should succeed");
    registry
        .register_persistent("orders", Instance::new("a", "127.0.0.1", port))
        .await
        .expect("register should succeed");
    let channel = balance::channel(&client, "orders").await.expect("follow should succeed");
    Fixture { channel, _fake: fake, client, server }
}

/// Sends a request that takes `pause_ms` to handle, and returns its status code.
async fn call(channel: &Balanced, pause_ms: u64, deadline: Option<&str>) -> Code {
    let mut request = http::Request::post(format!("http://orders/slow/{pause_ms}"));
    if let Some(deadline) = deadline {
        request = request.header("grpc-timeout", deadline);
    }
    let request = request.body(Body::empty()).expect("the request is valid");
    match channel.clone().oneshot(request).await {
        Ok(response) => {
            Status::from_header_map(response.headers()).map_or(Code::Unknown, |status| status.code())
        }
        Err(status) => status.code(),
    }
}

#[tokio::test]
async fn a_request_timeout_does_not_close_the_connection() {
    let fixture = fixture(Policy::default()).await;
    assert_eq!(call(&fixture.channel, 0, None).await, Code::Ok);
    let other = tokio::spawn({
        let channel = fixture.channel.clone();
        async move { call(&channel, 300, None).await }
    });
    assert_eq!(call(&fixture.channel, 60_000, Some("50m")).await, Code::DeadlineExceeded);
    let available = fixture.channel.selection().candidates().any(|candidate| candidate.is_available());
    assert!(available, "one timeout must not disconnect the instance");
    assert_eq!(other.await.expect("the task should not panic"), Code::Ok);
}

#[tokio::test]
async fn an_instance_that_exceeds_the_policy_timeout_is_ejected() {
    let outlier = Outlier { failures: 2, ejection_ms: 60_000, ejected_permille_max: 1000, slow_start_ms: 0 };
    let fixture = fixture(Policy { timeout_ms: 1000, outlier, ..Policy::default() }).await;
    assert_eq!(call(&fixture.channel, 0, None).await, Code::Ok);
    for _ in 0..2 {
        assert_eq!(call(&fixture.channel, 60_000, None).await, Code::DeadlineExceeded);
    }
    let available = fixture.channel.selection().candidates().any(|candidate| candidate.is_available());
    assert!(!available, "two consecutive timeouts must eject the instance");
}

#[tokio::test]
async fn cancelled_calls_count_toward_latency_and_ejection() {
    let outlier = Outlier { failures: 2, ejection_ms: 60_000, ejected_permille_max: 1000, slow_start_ms: 0 };
    let fixture = fixture(Policy { outlier, ..Policy::default() }).await;
    let instance = loop {
        tokio::task::yield_now().await;
        if let Some(connected) = fixture.channel.selection().candidates().next() {
            break connected.clone();
        }
    };
    for is_available in [true, false] {
        assert!(
            tokio::time::timeout(Duration::from_millis(50), call(&fixture.channel, 60_000, None))
                .await
                .is_err()
        );
        assert!(instance.latency().is_some());
        assert_eq!((instance.in_flight(), instance.is_available()), (0, is_available));
    }
}

/// A request body that the application fails to supply.
struct BrokenBody;

impl http_body::Body for BrokenBody {
    type Data = bytes::Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<http_body::Frame<Self::Data>, Status>>> {
        Poll::Ready(Some(Err(Status::internal("cannot encode"))))
    }
}

#[tokio::test]
async fn the_callers_broken_body_counts_against_no_instance() {
    let outlier = Outlier { failures: 1, ejection_ms: 60_000, ejected_permille_max: 1000, slow_start_ms: 0 };
    let fixture = fixture(Policy { outlier, ..Policy::default() }).await;
    let request = http::Request::post("http://orders/slow/60000").body(Body::new(BrokenBody));
    assert!(fixture.channel.clone().oneshot(request.expect("the request is valid")).await.is_err());
    assert!(fixture.channel.selection().candidates().any(|candidate| candidate.is_available()));
}

#[tokio::test]
async fn a_route_sends_matching_requests_to_its_release() {
    let fixture = fixture(Policy::default()).await;
    let registry = fixture.client.registry();
    let service = registry.follow("orders").await.expect("follow should succeed").current();
    let canary = Instance { id: "b".into(), version: "v2".into(), ..service.entries()[0].instance.clone() };
    registry.register_persistent("orders", canary).await.expect("register should succeed");
    let route = |release: &str| Route::default().with_prefix("/slow/60000").with_release(release, 1);
    let routes = [route("absent"), route("").with_header_present("x-other"), route("v2")];
    registry.set_routes("orders", &routes).await.expect("set should succeed");
    registry.set_policy("orders", &Policy::default()).await.expect("set should succeed");

    let channel = balance::channel(&fixture.client, "orders").await.expect("follow should succeed");
    while channel.selection().candidates().count() < 2 {
        assert_eq!(call(&channel, 1, None).await, Code::Ok);
    }
    let mut calls = tokio::task::JoinSet::new();
    for channel in std::iter::repeat_n(channel.clone(), 4) {
        calls.spawn(async move { call(&channel, 60_000, None).await });
    }
    let in_flight = || channel.selection().candidates().map(|one| one.in_flight()).collect::<Vec<_>>();
    while in_flight().iter().sum::<u64>() < 4 {
        tokio::task::yield_now().await;
    }
    assert_eq!(in_flight(), [0, 4]);
}

#[tokio::test]
async fn a_request_at_the_circuit_breaker_waits_for_a_free_slot() {
    let circuit_breaker = Some(CircuitBreaker { requests: 1, pending: 10 });
    let fixture = fixture(Policy { circuit_breaker, ..Policy::default() }).await;
    assert_eq!(call(&fixture.channel, 0, None).await, Code::Ok);
    let calls = (0..4).map(|_| {
        let channel = fixture.channel.clone();
        tokio::spawn(async move { call(&channel, 50, None).await })
    });
    let calls: Vec<_> = calls.collect();
    let responses = tokio::time::timeout(TIMEOUT, futures_util::future::join_all(calls)).await;
    for code in responses.expect("all waiting requests should complete") {
        assert_eq!(code.expect("the task should not panic"), Code::Ok);
    }
}

/// The length of the HTTP/2 client connection preface.
const PREFACE: usize = 24;
/// The HTTP/2 frame type of PING.
const PING: u8 = 6;
/// An empty SETTINGS frame, followed by the acknowledgement of the client's settings.
const SETTINGS: [u8; 18] = [0, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0, 0, 4, 1, 0, 0, 0, 0];

#[tokio::test]
async fn a_connection_without_calls_sends_nothing() {
    let fake = Fake::start().await;
    let client = fake.client().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is available");
    let port = listener.local_addr().expect("the listener is bound").port();
    client
        .registry()
        .register_persistent("quiet", Instance::new("a", "127.0.0.1", port))
        .await
        .expect("register should succeed");
    let _channel = balance::channel(&client, "quiet").await.expect("follow should succeed");
    let (mut stream, _) = listener.accept().await.expect("the channel should connect");
    let mut begin = [0; PREFACE];
    stream.read_exact(&mut begin).await.expect("the client should send the preface");
    stream.write_all(&SETTINGS).await.expect("write should succeed");
    // The client must not ping: gRPC servers close an idle connection after its third ping.
    let frames = async {
        loop {
            let mut header = [0; 9];
            stream.read_exact(&mut header).await.expect("the frame header should be readable");
            assert_ne!(header[3], PING, "the client sent a ping on an idle connection");
            let length = u32::from_be_bytes([0, header[0], header[1], header[2]]);
            let mut payload = vec![0; length as usize];
            stream.read_exact(&mut payload).await.expect("the frame payload should be readable");
        }
    };
    let quiet: Result<(), _> = tokio::time::timeout(Duration::from_secs(12), frames).await;
    assert!(quiet.is_err(), "the connection should stay idle after the handshake");
}
