//! Measures what one operation of each of the SDK's recipes costs.
//!
//! The sessions connect through a relay that counts the bytes in both directions. Writes include those that fail.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use clap::ValueEnum;
use futures_util::future::try_join_all;
use quorate::Client;
use quorate::recipes::{
    Barrier, Counter, DoubleBarrier, Election, Group, Lock, Queue, ReadWriteLock, Semaphore,
};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::failure::Outcome;
use crate::targets::Target;

const CONTENDERS_PER_SESSION: usize = 10;

/// A recipe, and the way in which the contenders use it.
#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
pub enum Recipe {
    Lock,
    /// Nine readers to one writer.
    ReadWriteLock,
    /// Only readers.
    ReadLock,
    /// Four permits.
    Semaphore,
    /// Each candidate also looks up the leader.
    Election,
    Counter,
    /// The items arrive one by one while the consumers wait.
    Queue,
    Barrier,
    DoubleBarrier,
    /// One client observes the members.
    Group,
}

/// Starts all contenders at once, and returns the bytes and the writes for each.
pub async fn measure(target: &Target, recipe: Recipe, contenders: usize) -> Outcome<Value> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let builder = Client::builder().endpoints([listener.local_addr()?.to_string()]);
    let builder = builder.session_timeout(std::time::Duration::from_secs(40));
    let bytes = Arc::new(AtomicU64::new(0));
    let mut relays = JoinSet::new();
    relays.spawn(relay(listener, target.endpoints.clone(), bytes.clone()));
    let mut clients = Vec::new();
    for _ in 0..contenders.div_ceil(CONTENDERS_PER_SESSION) {
        clients.push(builder.clone().connect().await?);
    }
    let path = format!("/{recipe:?}-{contenders}");
    clients[0].ensure_path(&path).await?;
    let before = clients[0].sync("/").await?;
    bytes.store(0, Ordering::Relaxed);
    let operations = clients.iter().cycle().take(contenders).enumerate();
    let operations = operations.map(|(index, client)| recipe.operate(client, &path, index, contenders));
    tokio::select! {
        biased;
        done = try_join_all(operations) => drop(done?),
        failed = recipe.accompany(&clients[0], &path, contenders) => failed?,
    }
    let bytes = bytes.load(Ordering::Relaxed);
    let writes = clients[0].sync("/").await?.0 - before.0;
    try_join_all(clients.into_iter().map(Client::close)).await?;
    Ok(json!({ "bytes": bytes as f64 / contenders as f64, "writes": writes as f64 / contenders as f64 }))
}

impl Recipe {
    async fn operate(
        self,
        client: &Client,
        path: &str,
        index: usize,
        contenders: usize,
    ) -> quorate::Result<()> {
        match self {
            Recipe::Lock => Lock::new(client, path).acquire().await?.release().await,
            Recipe::ReadWriteLock if index.is_multiple_of(10) => {
                ReadWriteLock::new(client, path).write().await?.release().await
            }
            Recipe::ReadWriteLock | Recipe::ReadLock => {
                ReadWriteLock::new(client, path).read().await?.release().await
            }
            Recipe::Semaphore => Semaphore::new(client, path, 4).acquire().await?.release().await,
            Recipe::Election => {
                let election = Election::new(client, path);
                let leadership = election.campaign("candidate").await?;
                election.leader().await?;
                leadership.resign().await
            }
            Recipe::Counter => Counter::new(client, path).add(1).await.map(drop),
            Recipe::Queue => Queue::new(client, path).take().await.map(drop),
            Recipe::Barrier => Barrier::new(client, path).wait().await,
            Recipe::DoubleBarrier => {
                DoubleBarrier::new(client, path, contenders).enter().await?.leave().await
            }
            Recipe::Group => Group::new(client, path).join("member").await?.leave().await,
        }
    }

    /// Plays the contenders' counterpart. Returns only after an error.
    async fn accompany(self, client: &Client, path: &str, contenders: usize) -> quorate::Result<()> {
        match self {
            Recipe::Queue => {
                for _ in 0..contenders {
                    Queue::new(client, path).put("item").await?;
                }
            }
            Recipe::Barrier => drop(Barrier::new(client, path).open().await?),
            Recipe::Group => {
                let mut observer = Group::new(client, path).observe().await?;
                loop {
                    observer.changed().await?;
                }
            }
            _ => {}
        }
        std::future::pending().await
    }
}

async fn relay(listener: TcpListener, members: Vec<String>, bytes: Arc<AtomicU64>) -> std::io::Result<()> {
    let mut connections = JoinSet::new();
    for member in members.iter().cycle() {
        let (mut near, _) = listener.accept().await?;
        let mut far = TcpStream::connect(member).await?;
        near.set_nodelay(true).and(far.set_nodelay(true))?;
        let bytes = bytes.clone();
        connections.spawn(async move {
            let (from_near, to_near) = near.split();
            let (from_far, to_far) = far.split();
            tokio::try_join!(copy(from_near, to_far, &bytes), copy(from_far, to_near, &bytes))
        });
    }
    Ok(())
}

async fn copy(mut source: ReadHalf<'_>, mut sink: WriteHalf<'_>, bytes: &AtomicU64) -> std::io::Result<()> {
    let mut buffer = vec![0; 16 << 10];
    while let length @ 1.. = source.read(&mut buffer).await? {
        bytes.fetch_add(length as u64, Ordering::Relaxed);
        sink.write_all(&buffer[..length]).await?;
    }
    sink.shutdown().await
}
