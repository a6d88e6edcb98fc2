//! A sharded gRPC service of counters, and its client.
//!
//! ```text
//! cargo run -p quorate --example sharded_counter serve ENDPOINT ID
//! cargo run -p quorate --example sharded_counter increment ENDPOINT KEY...
//! ```
//!
//! An instance caches its counters and stores each new value without comparing it with the old one. That is correct
//! only because no other instance can write them. Ctrl-C hands its shards over.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use quorate::balance::{self, Balanced, Key};
use quorate::registry::{Instance, Lease, ShardEvent, Shards};
use quorate::{Client, ErrorKind, Zxid};
use tokio::sync::Mutex;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;
use tower::service_fn;

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// How long a stopping instance keeps rejecting the requests of callers that have not seen the hand-over.
const LINGER: Duration = Duration::from_secs(1);

#[tokio::main]
async fn main() -> Result<(), Failure> {
    const USAGE: &str = "expected `serve ENDPOINT ID` or `increment ENDPOINT KEY...`";
    let [_, command, endpoint, rest @ ..] = &std::env::args().collect::<Vec<_>>()[..] else {
        return Err(USAGE.into());
    };
    let client = Client::builder().endpoints([endpoint]).connect().await?;
    match (command.as_str(), rest) {
        ("serve", [id]) => serve(client, id, tokio::signal::ctrl_c()).await?,
        ("increment", keys) => {
            let channel = balance::channel(&client, "counter").await?;
            for key in keys {
                println!("{key} {}", increment(&channel, key).await?);
            }
        }
        _ => return Err(USAGE.into()),
    }
    Ok(())
}

/// Increments a counter at the holder of its shard, and returns the new value.
pub async fn increment(channel: &Balanced, key: &str) -> Result<u64, Status> {
    let mut request = Request::new(key.to_owned());
    request.extensions_mut().insert(Key(key.to_owned().into()));
    let method = http::uri::PathAndQuery::from_static("/example.Counter/Increment");
    let response =
        tonic::client::Grpc::new(channel.clone()).unary(request, method, ProstCodec::default()).await?;
    Ok(response.into_inner())
}

/// Runs an instance until `stop` completes or its registration ends.
pub async fn serve(client: Client, id: &str, stop: impl Future) -> Result<(), Failure> {
    let incoming = TcpIncoming::bind("127.0.0.1:0".parse()?)?.with_nodelay(Some(true));
    let instance = Instance::new(id, "127.0.0.1", incoming.local_addr()?.port());
    client.ensure_path("/counters").await?;
    let me = client.registry().keep_registered("counter", instance).await?;
    let shards = me.shards(64).await?;
    let caches = (0..shards.count()).map(|_| Mutex::default()).collect();
    let counters = Arc::new(Counters { client, shards, caches });

    let shared = counters.clone();
    let service = service_fn(move |request: http::Request<tonic::body::Body>| {
        let counters = shared.clone();
        let method =
            service_fn(move |request: Request<String>| counters.clone().increment(request.into_inner()));
        async move {
            Ok::<_, Infallible>(tonic::server::Grpc::new(ProstCodec::default()).unary(method, request).await)
        }
    });
    let leave = async {
        stop.await;
        counters.shards.leave().await;
        std::future::pending().await
    };
    let mut outcome = Ok(());
    let lifetime = async {
        outcome = tokio::select! {
            ended = counters.handle_events() => ended,
            never = leave => never,
        };
        tokio::time::sleep(LINGER).await;
    };
    Server::builder().serve_with_incoming_shutdown(service, incoming, lifetime).await?;
    Ok(outcome.and(me.deregister().await)?)
}

struct Counters {
    client: Client,
    shards: Shards,
    /// One for each shard. A request locks it until its write is stored.
    caches: Vec<Mutex<Cache>>,
}

/// The values that were written under each lease's token. They are stale under any other.
type Cache = HashMap<(Zxid, String), u64>;

impl Counters {
    async fn handle_events(&self) -> quorate::Result<()> {
        while let Some(event) = self.shards.next().await {
            if let ShardEvent::Revoked(lease) | ShardEvent::Lost(lease) = event? {
                // Wait for the shard's requests in flight.
                let mut cache = self.caches[lease.shard() as usize].lock().await;
                cache.clear();
                lease.release();
            }
        }
        Ok(())
    }

    async fn increment(self: Arc<Self>, key: String) -> Result<Response<u64>, Status> {
        if key.is_empty() || !key.chars().all(|c| c.is_ascii_alphanumeric() || c == '-') {
            return Err(Status::invalid_argument("a key consists of letters, digits and hyphens"));
        }
        let Some(lease) = self.shards.lease_for(&key) else { return Err(self.shards.rejection(&key)) };
        let mut cache = self.caches[lease.shard() as usize].lock().await;
        // If this request fails or is cancelled, the next one reads what was stored.
        let cached = cache.remove(&(lease.token(), key.clone()));
        match self.store(&lease, &format!("/counters/{key}"), cached).await {
            Ok(value) => {
                cache.insert((lease.token(), key), value);
                Ok(Response::new(value))
            }
            Err(error) if error.kind() == ErrorKind::GuardFailed => Err(self.shards.rejection(&key)),
            Err(error) => Err(Status::unknown(error.to_string())),
        }
    }

    async fn store(&self, lease: &Lease, path: &str, cached: Option<u64>) -> quorate::Result<u64> {
        let client = &self.client;
        let value = 1 + match cached {
            Some(value) => value,
            None => load(client, path).await?,
        };
        let transaction = client.transaction().guard_lock(lease.path(), lease.token());
        match value {
            1 => transaction.create(path, "1").await?,
            _ => transaction.set(path, value.to_string()).await?,
        };
        Ok(value)
    }
}

async fn load(client: &Client, path: &str) -> quorate::Result<u64> {
    match client.get(path).await {
        Err(error) if error.kind() == ErrorKind::NoNode => Ok(0),
        node => String::from_utf8_lossy(&node?.data.unwrap_or_default())
            .parse()
            .map_err(|_| quorate::Error::BadArguments(format!("{path} is not a counter"))),
    }
}
