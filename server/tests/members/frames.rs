//! Tests the peer transport over real sockets: calls, streams, and peers that speak only gRPC.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt};
use quorate_grpc::{self as grpc, peer_port};
use quorate_runtime::metrics::Metrics;
use quorate_runtime::tasks::TaskGuard;
use quorate_transport::frames::client::FrameTransport;
use quorate_transport::listener::Listener;
use quorate_transport::peer::PeerSwitch;
use quorate_transport::peer::{Inbound, PeerError, PeerHandler, PeerTransport, StreamKind};
use quorate_transport::security::TlsMode;
use quorate_transport::security::acceptor::{Acceptor, Port};
use quorate_transport::security::metrics::RejectedConnections;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;

/// The upper bound on any wait in these tests.
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

/// A peer handler that echoes requests. It never responds to "wait", and rejects "no".
#[derive(Debug, Default)]
struct Echo {
    waiting: Arc<AtomicUsize>,
}

/// A guard that decrements the count of calls blocked in the `Echo` handler when it is dropped. This lets a
/// test see that a call was cancelled.
struct Waiting(Arc<AtomicUsize>);

impl Drop for Waiting {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl PeerHandler for Echo {
    fn call(&self, request: Bytes) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        let waiting = self.waiting.clone();
        async move {
            match &request[..] {
                b"wait" => {
                    waiting.fetch_add(1, Ordering::SeqCst);
                    let _waiting = Waiting(waiting);
                    std::future::pending().await
                }
                b"no" => Err(PeerError::rejected("rejected for the test".to_owned())),
                _ => Ok(request),
            }
        }
        .boxed()
    }

    fn stream(&self, _kind: StreamKind, input: Inbound) -> Inbound {
        let responses = input.map(|message| match message {
            Ok(message) if &message[..] == b"no" => {
                Err(PeerError::rejected("rejected for the test".to_owned()))
            }
            message => message,
        });
        Box::pin(responses)
    }
}

/// The protocol served on a peer port.
#[derive(Clone, Copy)]
enum PeerProtocol {
    Frames,
    /// gRPC only, as in release 0.1.0.
    Grpc,
}

async fn open(address: &str, protocol: PeerProtocol) -> (String, Arc<AtomicUsize>, TaskGuard) {
    let listener = TcpListener::bind(address).await.expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let acceptor =
        Acceptor::new(Port::Members, TlsMode::Off, None, RejectedConnections::new(&Metrics::new()));
    let listener = Listener::unlimited(listener, acceptor);
    let (switch, echo) = (PeerSwitch::default(), Echo::default());
    let waiting = echo.waiting.clone();
    switch.set(Arc::new(echo));
    let listener_task = match protocol {
        PeerProtocol::Frames => TaskGuard::spawn("members", peer_port::serve(listener, switch)),
        PeerProtocol::Grpc => TaskGuard::spawn("members", async {
            let (_running, stopped) = tokio::sync::oneshot::channel();
            grpc::startup::serve(listener.into_stream(), switch, stopped).await
        }),
    };
    (address, waiting, listener_task)
}

async fn call(transport: &FrameTransport, address: &str, request: &'static str) -> Result<Bytes, PeerError> {
    transport.call(address, Bytes::from_static(request.as_bytes()), WAIT_TIMEOUT).await
}

async fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let polling = async {
        while !holds() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(WAIT_TIMEOUT, polling).await.unwrap_or_else(|_| panic!("{what}: not within {WAIT_TIMEOUT:?}"));
}

#[tokio::test]
async fn a_peer_that_speaks_only_grpc_is_rejected_as_no_peer_port() {
    let (address, _, _listener) = open("127.0.0.1:0", PeerProtocol::Grpc).await;
    let error = call(&FrameTransport::default(), &address, "one").await.expect_err("the peer has no frames");
    assert!(error.to_string().contains("it is not a peer port"), "{error}");
}

#[tokio::test]
async fn calls_and_streams_carry_messages_and_rejections() {
    let (address, _, _listener) = open("127.0.0.1:0", PeerProtocol::Frames).await;
    let transport = FrameTransport::default();
    assert_eq!(call(&transport, &address, "one").await, Ok(Bytes::from_static(b"one")));
    let rejected = Err(PeerError::rejected("rejected for the test".to_owned()));
    assert_eq!(call(&transport, &address, "no").await, rejected);
    assert_eq!(call(&transport, &address, "two").await, Ok(Bytes::from_static(b"two")));

    let large = Bytes::from(vec![7; 5 << 20]);
    let (sender, receiver) = mpsc::channel(4);
    let input = Box::pin(ReceiverStream::new(receiver));
    let opened = transport.stream(&address, StreamKind::Append, input, WAIT_TIMEOUT).await;
    let mut responses = opened.expect("an open stream");
    for message in [Bytes::from_static(b"one"), large, Bytes::new()] {
        sender.send(message.clone()).await.expect("the stream is open");
        assert_eq!(responses.next().await, Some(Ok(message)));
    }
    drop(sender);
    assert_eq!(responses.next().await, None, "the stream ends when its sender is dropped");

    let input =
        futures_util::stream::iter(["one", "no", "two"]).map(|text| Bytes::from_static(text.as_bytes()));
    let opened = transport.stream(&address, StreamKind::Propose, Box::pin(input), WAIT_TIMEOUT).await;
    let responses: Vec<_> = opened.expect("an open stream").collect().await;
    assert_eq!(responses, [Ok(Bytes::from_static(b"one")), rejected]);
}

#[tokio::test]
async fn a_pending_call_blocks_no_other_and_is_cancelled_with_its_caller() {
    let (address, waiting, _listener) = open("127.0.0.1:0", PeerProtocol::Frames).await;
    let transport = FrameTransport::default();
    let pending_call = call(&transport, &address, "wait");
    tokio::select! {
        response = pending_call => panic!("{response:?}"),
        () = wait_until("the call arrives", || waiting.load(Ordering::SeqCst) == 1) => {}
    }
    wait_until("the member cancels the call", || waiting.load(Ordering::SeqCst) == 0).await;
    let brief = Duration::from_millis(50);
    let late = transport.call(&address, Bytes::from_static(b"wait"), brief).await;
    assert_eq!(late, Err(PeerError::Timeout(brief)));
    assert_eq!(call(&transport, &address, "one").await, Ok(Bytes::from_static(b"one")));
}

#[tokio::test]
async fn a_peer_restart_ends_streams_and_the_next_call_succeeds() {
    let (address, _, listener_task) = open("127.0.0.1:0", PeerProtocol::Frames).await;
    let transport = FrameTransport::default();
    assert_eq!(call(&transport, &address, "one").await, Ok(Bytes::from_static(b"one")));
    let silent = Box::pin(futures_util::stream::pending());
    let opened = transport.stream(&address, StreamKind::Append, silent, WAIT_TIMEOUT).await;
    let mut responses = opened.expect("an open stream");
    drop(listener_task);
    let end = timeout(WAIT_TIMEOUT, responses.next()).await.expect("the stream ends");
    assert!(matches!(end, Some(Err(PeerError::Unreachable(_)))), "{end:?}");

    let (_, _, _listener) = open(&address, PeerProtocol::Frames).await;
    assert_eq!(call(&transport, &address, "two").await, Ok(Bytes::from_static(b"two")));
}
