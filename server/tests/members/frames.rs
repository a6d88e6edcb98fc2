//! Tests the peer transport over real sockets: calls, streams, and the fallback to gRPC.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt};
use quorate_frontends::{grpc, peer_port};
use quorate_runtime::metrics::Metrics;
use quorate_runtime::tasks::TaskGuard;
use quorate_transport::frames::client::FrameTransport;
use quorate_transport::grpc_server::peer_server;
use quorate_transport::listener::Arrivals;
use quorate_transport::peer::PeerSwitch;
use quorate_transport::peer::{Inbound, PeerError, PeerHandler, PeerTransport, StreamKind};
use quorate_transport::security::TlsMode;
use quorate_transport::security::acceptor::{Gate, Port};
use quorate_transport::security::metrics::Refusals;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;

/// The upper bound on any wait in these tests.
const PATIENCE: Duration = Duration::from_secs(20);

/// A peer handler that echoes requests. It never responds to "wait", and rejects "no".
#[derive(Debug, Default)]
struct Echo {
    waiting: Arc<AtomicUsize>,
}

/// Decrements the count of in-flight "wait" calls when the handler's future is dropped.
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
                b"no" => Err(PeerError::Refused("rejected for the test".to_owned())),
                _ => Ok(request),
            }
        }
        .boxed()
    }

    fn stream(&self, _kind: StreamKind, input: Inbound) -> Inbound {
        let answers = input.map(|message| match message {
            Ok(message) if &message[..] == b"no" => {
                Err(PeerError::Refused("rejected for the test".to_owned()))
            }
            message => message,
        });
        Box::pin(answers)
    }
}

/// The protocol served on a peer port.
#[derive(Clone, Copy)]
enum Speaks {
    Frames,
    /// gRPC only, as in release 0.1.0.
    Grpc,
}

async fn open(address: &str, speaks: Speaks) -> (String, Arc<AtomicUsize>, TaskGuard) {
    let listener = TcpListener::bind(address).await.expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let gate = Gate::new(Port::Members, TlsMode::Off, None, Refusals::new(&Metrics::new()));
    let arrivals = Arrivals::of_anybody(listener, gate);
    let (switch, echo) = (PeerSwitch::default(), Echo::default());
    let waiting = echo.waiting.clone();
    switch.set(Arc::new(echo));
    let door = match speaks {
        Speaks::Frames => TaskGuard::spawn("members", peer_port::serve(arrivals, switch)),
        Speaks::Grpc => {
            TaskGuard::spawn("members", grpc::serve_peers(arrivals.into_stream(), peer_server(switch)))
        }
    };
    (address, waiting, door)
}

async fn ask(transport: &FrameTransport, address: &str, question: &'static str) -> Result<Bytes, PeerError> {
    transport.call(address, Bytes::from_static(question.as_bytes()), PATIENCE).await
}

async fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let looking = async {
        while !holds() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(PATIENCE, looking).await.unwrap_or_else(|_| panic!("{what}: not within {PATIENCE:?}"));
}

#[tokio::test]
async fn calls_and_streams_work_whatever_the_other_member_speaks() {
    for speaks in [Speaks::Frames, Speaks::Grpc] {
        let (address, _, _door) = open("127.0.0.1:0", speaks).await;
        let transport = FrameTransport::default();
        assert_eq!(ask(&transport, &address, "one").await, Ok(Bytes::from_static(b"one")));
        let refused = Err(PeerError::Refused("rejected for the test".to_owned()));
        assert_eq!(ask(&transport, &address, "no").await, refused);
        assert_eq!(ask(&transport, &address, "two").await, Ok(Bytes::from_static(b"two")));

        let large = Bytes::from(vec![7; 5 << 20]);
        let (sender, receiver) = mpsc::channel(4);
        let input = Box::pin(ReceiverStream::new(receiver));
        let opened = transport.stream(&address, StreamKind::Append, input).await;
        let mut answers = opened.expect("an open stream");
        for message in [Bytes::from_static(b"one"), large, Bytes::new()] {
            sender.send(message.clone()).await.expect("the stream is open");
            assert_eq!(answers.next().await, Some(Ok(message)));
        }
        drop(sender);
        assert_eq!(answers.next().await, None, "the stream ends when its sender is dropped");

        let input =
            futures_util::stream::iter(["one", "no", "two"]).map(|text| Bytes::from_static(text.as_bytes()));
        let opened = transport.stream(&address, StreamKind::Propose, Box::pin(input)).await;
        let answers: Vec<_> = opened.expect("an open stream").collect().await;
        assert_eq!(answers, [Ok(Bytes::from_static(b"one")), refused]);
    }
}

#[tokio::test]
async fn a_call_without_an_answer_delays_no_other_and_ends_with_its_caller() {
    let (address, waiting, _door) = open("127.0.0.1:0", Speaks::Frames).await;
    let transport = FrameTransport::default();
    let unanswered = ask(&transport, &address, "wait");
    tokio::select! {
        answer = unanswered => panic!("{answer:?}"),
        () = wait_until("the call arrives", || waiting.load(Ordering::SeqCst) == 1) => {}
    }
    wait_until("the member cancels the call", || waiting.load(Ordering::SeqCst) == 0).await;
    let brief = Duration::from_millis(50);
    let late = transport.call(&address, Bytes::from_static(b"wait"), brief).await;
    assert_eq!(late, Err(PeerError::Timeout(brief)));
    assert_eq!(ask(&transport, &address, "one").await, Ok(Bytes::from_static(b"one")));
}

#[tokio::test]
async fn a_members_end_ends_its_streams_and_the_next_start_answers_the_first_call() {
    let (address, _, door) = open("127.0.0.1:0", Speaks::Frames).await;
    let transport = FrameTransport::default();
    assert_eq!(ask(&transport, &address, "one").await, Ok(Bytes::from_static(b"one")));
    let silent = Box::pin(futures_util::stream::pending());
    let opened = transport.stream(&address, StreamKind::Append, silent).await;
    let mut answers = opened.expect("an open stream");
    drop(door);
    let end = timeout(PATIENCE, answers.next()).await.expect("the stream ends");
    assert!(matches!(end, Some(Err(PeerError::Unreachable(_)))), "{end:?}");

    let (_, _, _door) = open(&address, Speaks::Frames).await;
    assert_eq!(ask(&transport, &address, "two").await, Ok(Bytes::from_static(b"two")));
}
