//! Measures the baseline cost of gRPC with a tonic echo service, unary and streaming.
//!
//! The echo server has its own thread and runtime, as a cluster member does, but it runs inside the benchmark
//! process. The reported CPU time therefore covers both client and server.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::stream::{BoxStream, FuturesUnordered};
use futures_util::{FutureExt, StreamExt};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Request, Response, Status, Streaming};

use crate::failure::{Failure, Outcome};
use crate::generated::quorate::bench::v1::EchoMessage;
use crate::generated::quorate::bench::v1::echo_client::EchoClient;
use crate::generated::quorate::bench::v1::echo_server::{Echo, EchoServer};
use crate::workloads::{Recorder, Stats, histogram, micros};

/// Payload size of each message, in bytes.
const PAYLOAD: usize = 100;

struct EchoService;

#[tonic::async_trait]
impl Echo for EchoService {
    async fn unary(&self, request: Request<EchoMessage>) -> Result<Response<EchoMessage>, Status> {
        Ok(Response::new(request.into_inner()))
    }

    type StreamStream = BoxStream<'static, Result<EchoMessage, Status>>;

    async fn stream(
        &self,
        request: Request<Streaming<EchoMessage>>,
    ) -> Result<Response<Self::StreamStream>, Status> {
        Ok(Response::new(request.into_inner().boxed()))
    }
}

pub(super) async fn run(duration: Duration) -> Outcome<Vec<Stats>> {
    let (address_sender, address) = oneshot::channel();
    let (stop, stopped) = oneshot::channel::<()>();
    let server = std::thread::spawn(move || serve(address_sender, stopped));
    let address = address.await?;
    let mut stats = Vec::new();
    for (label, connections, in_flight) in
        [("tonic unary echo, 8 × 8", 8, 8), ("tonic unary echo, 8 × 32", 8, 32)]
    {
        stats.push(unary(label, &address, connections, in_flight, duration).await?);
    }
    stats.push(stream("tonic stream echo, 8 × 32", &address, 8, 32, duration).await?);
    // Sending fails only if the server has already failed, and `join` reports that error.
    let _ = stop.send(());
    server.join().map_err(|_| "the echo server panicked")??;
    Ok(stats)
}

fn serve(address: oneshot::Sender<String>, stopped: oneshot::Receiver<()>) -> Outcome<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        // Ignore a failed send: the caller has then also dropped its stop channel, which shuts the echo
        // server down.
        let _ = address.send(listener.local_addr()?.to_string());
        let served = Server::builder()
            .tcp_nodelay(true)
            .add_service(EchoServer::new(EchoService))
            .serve_with_incoming_shutdown(TcpListenerStream::new(listener), stopped.map(drop));
        Ok(served.await?)
    })
}

async fn connect(address: &str) -> Outcome<EchoClient<Channel>> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?.tcp_nodelay(true);
    Ok(EchoClient::new(endpoint.connect().await?))
}

fn message() -> EchoMessage {
    EchoMessage { payload: Bytes::from(vec![b'x'; PAYLOAD]) }
}

async fn unary(
    label: &str,
    address: &str,
    connections: usize,
    in_flight: usize,
    duration: Duration,
) -> Outcome<Stats> {
    let mut clients = Vec::new();
    for _ in 0..connections {
        clients.push(connect(address).await?);
    }
    let recorder = Recorder::start(&[]);
    let until = recorder.started() + duration;
    let mut sessions = JoinSet::new();
    for client in clients {
        sessions.spawn(async move {
            let mut times = histogram();
            let mut pending = FuturesUnordered::new();
            loop {
                while Instant::now() < until && pending.len() < in_flight {
                    let (mut client, sent) = (client.clone(), Instant::now());
                    pending.push(async move { client.unary(message()).await.map(|_| sent) });
                }
                let Some(completed) = pending.next().await else { return Ok::<_, Failure>(times) };
                times.record(micros(completed?.elapsed()))?;
            }
        });
    }
    gather(label, recorder, sessions).await
}

async fn stream(
    label: &str,
    address: &str,
    connections: usize,
    in_flight: usize,
    duration: Duration,
) -> Outcome<Stats> {
    let mut clients = Vec::new();
    for _ in 0..connections {
        clients.push(connect(address).await?);
    }
    let recorder = Recorder::start(&[]);
    let until = recorder.started() + duration;
    let mut sessions = JoinSet::new();
    for mut client in clients {
        sessions.spawn(async move {
            let mut times = histogram();
            let (sender, receiver) = mpsc::channel(in_flight);
            let mut responses = client.stream(ReceiverStream::new(receiver)).await?.into_inner();
            let mut sent = std::collections::VecDeque::with_capacity(in_flight);
            loop {
                while Instant::now() < until && sent.len() < in_flight {
                    sent.push_back(Instant::now());
                    sender.send(message()).await?;
                }
                let Some(at) = sent.pop_front() else { return Ok::<_, Failure>(times) };
                responses.message().await?.ok_or("the echo stream ended unexpectedly")?;
                times.record(micros(at.elapsed()))?;
            }
        });
    }
    gather(label, recorder, sessions).await
}

async fn gather(
    label: &str,
    recorder: Recorder,
    mut sessions: JoinSet<Outcome<hdrhistogram::Histogram<u64>>>,
) -> Outcome<Stats> {
    let mut times = histogram();
    while let Some(session) = sessions.join_next().await {
        times.add(&session??)?;
    }
    let operations = times.len();
    Ok(recorder.finish(label, operations).with_times(&times))
}
