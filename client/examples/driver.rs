//! Exposes the SDK to the fault tests, through the protocol in tests/e2e/libraries/README.md.
//!
//! The client must continue in its next session by itself. The driver only repeats a wait for a lock that has failed,
//! and opens a watch again after a denial or a full budget.

use std::collections::HashMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::{FutureExt, StreamExt};
use quorate::recipes::{
    Election, KeptNode, Lock, MonitoredGuard, Queue, ReadWriteLock, Semaphore, TreeCache,
};
use quorate::registry::{Health, Instance, ManagedRegistration, ShardEvent, Shards};
use quorate::{Client, Credential, Error, ErrorKind, Position, Result, SessionState, WatchEvent};
use tokio::sync::watch;
use tokio::task::{JoinSet, yield_now};
use tokio::time::{sleep, timeout};

type Failure = Box<dyn std::error::Error>;
/// Becomes true with the command `unlock`, which waits until this receiver is dropped.
type Stop = watch::Receiver<bool>;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

#[tokio::main(worker_threads = 2)]
async fn main() -> std::result::Result<(), Failure> {
    let [_, endpoints, id, ttl_ms, rest @ ..] = &std::env::args().collect::<Vec<_>>()[..] else {
        return Err("usage: driver ENDPOINTS ID TTL_MS [TOKEN_FILE]".into());
    };
    let ttl = Duration::from_millis(ttl_ms.parse()?);
    let mut builder = Client::builder().endpoints(endpoints.split(',')).session_timeout(ttl);
    if let [token_file] = rest {
        builder = builder.credential(Credential::from_file(token_file)?);
    }
    let mut driver = Driver {
        application: Application { client: builder.connect().await?, mode: watch::Sender::default() },
        id: id.clone(),
        tasks: JoinSet::new(),
        registrations: HashMap::new(),
        caches: HashMap::new(),
        holders: HashMap::new(),
        kept: Vec::new(),
    };
    println!("ok");
    // This thread is not one of the runtime's workers, so it may block.
    for line in std::io::stdin().lines() {
        match driver.run(&line?).await {
            Ok(value) => println!("ok {value}"),
            Err(error) => {
                eprintln!("{error}");
                println!("error {}", error.downcast_ref().map_or("OTHER".into(), kind_of));
            }
        }
    }
    Ok(())
}

struct Driver {
    application: Application,
    id: String,
    tasks: JoinSet<Result<()>>,
    registrations: HashMap<String, ManagedRegistration>,
    caches: HashMap<String, Arc<TreeCache>>,
    holders: HashMap<String, watch::Sender<bool>>,
    kept: Vec<KeptNode>,
}

impl Driver {
    async fn run(&mut self, line: &str) -> std::result::Result<String, Failure> {
        let [command, name, arguments @ ..] = &line.split(' ').collect::<Vec<_>>()[..] else {
            return Err("expected a command and a name".into());
        };
        let name = name.to_string();
        let application = self.application.clone();
        let client = application.client.clone();
        match (*command, arguments) {
            ("set", [data]) => return Ok(client.set(&name, data.to_string()).await?.version.to_string()),
            ("lock", mode) => {
                let stop = self.add_holder(&name);
                self.spawn(application.hold_lock(name, mode.first().map(|mode| mode.to_string()), stop));
            }
            ("receive", [done]) => {
                let stop = self.add_holder(&name);
                self.spawn(application.receive(name, done.to_string(), stop));
            }
            ("unlock", []) => {
                self.holders[&name].send_replace(true);
                self.holders[&name].closed().await;
            }
            ("put", [data]) => _ = Queue::new(&client, name).put(data.to_string()).await?,
            ("revise", []) => self.spawn(application.revise(name)),
            ("queue", []) => self.spawn(application.take_turn(name)),
            ("lead", []) => self.spawn(application.lead(name)),
            ("keep", []) => self.kept.push(client.keep_ephemeral(&name, "").await?),
            ("observe", []) => self.spawn(application.observe(name)),
            ("config", []) => self.spawn(application.follow_config(name)),
            ("write", [limit]) => self.spawn(application.write(name, Duration::from_millis(limit.parse()?))),
            ("watch", []) => {
                let zxid = client.sync(&name).await?;
                self.spawn(application.watch(name, Position::after(zxid)));
            }
            ("mirror", []) => {
                let cache = Arc::new(TreeCache::keep_current(&client, &name).await?);
                self.caches.insert(name.clone(), cache.clone());
                self.spawn(application.mirror(name, cache));
            }
            ("stale", []) => return Ok(self.caches[&name].is_stale().to_string()),
            ("register", [count]) => {
                let instance = Instance::new(&self.id, "127.0.0.1", 1);
                let registration = client.registry().keep_registered(&name, instance).await?;
                if let count @ 1.. = count.parse::<u32>()? {
                    self.spawn(application.serve(name.clone(), registration.shards(count).await?));
                }
                self.registrations.insert(name, registration);
            }
            ("report", [word]) => {
                let health = if *word == "passing" { Health::Passing } else { Health::Critical };
                self.registrations[&name].update(|instance| instance.health = health).await?;
            }
            ("connected", []) => return Ok((*client.state().borrow() == SessionState::Connected).to_string()),
            ("callbacks", []) => drop(application.mode.send_replace(name)),
            ("close", []) => client.close().await?,
            _ => return Err(format!("unknown command: {line}").into()),
        }
        Ok(String::new())
    }

    fn add_holder(&mut self, name: &str) -> Stop {
        let (sender, stop) = watch::channel(false);
        self.holders.insert(name.into(), sender);
        stop
    }

    fn spawn(&mut self, task: impl Future<Output = Result<()>> + Send + 'static) {
        self.tasks.spawn(async { task.await.inspect_err(|error| eprintln!("a task has ended: {error}")) });
    }
}

#[derive(Clone)]
struct Application {
    client: Client,
    /// The argument of the latest command `callbacks`.
    mode: watch::Sender<String>,
}

impl Application {
    async fn hold_lock(self, path: String, mode: Option<String>, stop: Stop) -> Result<()> {
        let guard = self.acquire(&path, mode.as_deref()).await?;
        track(&path, guard.token(), || guard.check().is_ok() && !*stop.borrow()).await;
        guard.release().await
    }

    async fn take_turn(self, path: String) -> Result<()> {
        let guard = self.acquire(&path, None).await?;
        track(&path, guard.token(), || false).await;
        guard.release().await
    }

    async fn acquire(&self, path: &str, mode: Option<&str>) -> Result<MonitoredGuard> {
        let client = &self.client;
        loop {
            let guard = match mode.map(str::parse) {
                None => Lock::new(client, path).acquire().await.map(|guard| guard.monitored()),
                Some(Ok(permits)) => {
                    Semaphore::new(client, path, permits).acquire().await.map(|guard| guard.monitored())
                }
                Some(Err(_)) => ReadWriteLock::new(client, path).read().await.map(|guard| guard.monitored()),
            };
            match guard {
                Ok(guard) => return Ok(guard),
                Err(error) => pause_after(error).await?,
            }
        }
    }

    async fn receive(self, path: String, done: String, stop: Stop) -> Result<()> {
        let job = Queue::new(&self.client, &path).receive().await?;
        let data = String::from_utf8_lossy(job.data());
        track(&format!("{path}/{data}"), job.attempt(), || job.check().is_ok() && !*stop.borrow()).await;
        if *stop.borrow() {
            self.client
                .transaction()
                .ack(&job)
                .create(&format!("{done}/{data}-{}", job.attempt()), "")
                .await?;
        }
        Ok(())
    }

    async fn revise(self, name: String) -> Result<()> {
        let config = self.client.config(&name)?;
        config.put_if("a", 0).await?;
        config.put_if("b", 1).await?;
        config.rollback(1).await?;
        let history = config.history().await?;
        config.delete().await?;
        let values: Vec<_> = history.iter().map(|revision| String::from_utf8_lossy(&revision.data)).collect();
        println!("saw {}", values.join(","));
        Ok(())
    }

    async fn lead(self, path: String) -> Result<()> {
        let job = |token| track(&path, token, || true).map(Ok);
        Election::new(&self.client, &path).lead("", job).await
    }

    async fn observe(self, path: String) -> Result<()> {
        let election = &Election::new(&self.client, &path);
        reopen(|| async move {
            let mut observer = election.observe().await?;
            loop {
                let value = observer.changed().await?.and_then(|leader| leader.value);
                println!("saw {}", value.as_deref().map_or("nobody".into(), String::from_utf8_lossy));
            }
        })
        .await
    }

    async fn serve(self, service: String, shards: Shards) -> Result<()> {
        let mut holders = JoinSet::new();
        while let Some(Ok(event)) = shards.next().await {
            self.wait_while("block").await;
            if let ShardEvent::Acquired(lease) = event {
                let name = format!("{service}/{}", lease.shard());
                holders.spawn(async move {
                    track(&name, lease.token(), || lease.is_held() && !lease.is_revoked()).await;
                    lease.release();
                });
            }
        }
        holders.join_all().await;
        Ok(())
    }

    async fn watch(self, path: String, mut seen: Position) -> Result<()> {
        while let Err(error) = self.print_changes(&path, &mut seen).await {
            if error.kind() == ErrorKind::WatchGap {
                break;
            }
            pause_if_denied(error).await?;
        }
        println!("gap {path}");
        Ok(())
    }

    async fn print_changes(&self, path: &str, seen: &mut Position) -> Result<()> {
        let mut watch = self.client.watch(path).since(*seen).await?;
        while let Some(WatchEvent::Node(event)) = watch.next().await.transpose()? {
            *seen = event.position;
            println!("changed {path} {}", event.stat.version);
            self.wait_while("block").await;
        }
        Ok(())
    }

    async fn mirror(self, path: String, cache: Arc<TreeCache>) -> Result<()> {
        let mut updates = cache.updates();
        while updates.next().await.is_some() {
            let values = cache.snapshot().into_values().filter_map(|node| node.data);
            let words: Vec<_> = values.map(|data| String::from_utf8_lossy(&data).trim().to_owned()).collect();
            println!("mirrored {path} {}", words.join(" "));
            self.wait_while("block").await;
        }
        Ok(())
    }

    async fn follow_config(self, name: String) -> Result<()> {
        reopen(|| self.print_revisions(&name)).await
    }

    async fn print_revisions(&self, name: &str) -> Result<()> {
        let mut revisions = self.client.config(name)?.watch().await?;
        while let Some(revision) = revisions.next().await {
            if let Some(revision) = revision? {
                println!("saw {}", String::from_utf8_lossy(&revision.data));
            }
            self.wait_while("block").await;
        }
        Ok(())
    }

    async fn write(self, path: String, limit: Duration) -> Result<()> {
        let create = self.client.create(&path, "").into_future();
        let Err(error) = timeout(limit, create).await.unwrap_or(Err(Error::OutcomeUnknown)) else {
            println!("wrote {path} OK unread");
            return Ok(());
        };
        let read = self.client.get(&path).into_future();
        let found = match timeout(limit, read).await {
            Ok(Ok(_)) => "present",
            Ok(Err(error)) if error.kind() == ErrorKind::NoNode => "absent",
            _ => "unread",
        };
        println!("wrote {path} {} {found}", kind_of(&error));
        Ok(())
    }

    async fn wait_while(&self, mode: &str) {
        self.mode.subscribe().wait_for(|current| current != mode).await.expect("`self` is a sender");
    }
}

/// Follows something again whenever a denial or a full budget has ended it.
async fn reopen<F: Future<Output = Result<()>>>(follow: impl Fn() -> F) -> Result<()> {
    while let Err(error) = follow().await {
        pause_if_denied(error).await?;
    }
    Ok(())
}

async fn pause_if_denied(error: Error) -> Result<()> {
    match error.kind() {
        ErrorKind::AuthFailed | ErrorKind::NoAuth | ErrorKind::QuotaExceeded => pause_after(error).await,
        _ => Err(error),
    }
}

async fn pause_after(error: Error) -> Result<()> {
    if matches!(error, Error::Closed) {
        return Err(error);
    }
    eprintln!("{error}");
    sleep(RETRY_PAUSE).await;
    Ok(())
}

/// Prints when a holding begins, and the last time at which it was valid, even if the future is dropped.
async fn track(name: &str, token: impl Display, is_valid: impl Fn() -> bool) {
    let mut holding = Holding { words: format!("{name} {token}"), valid_at: now() };
    println!("began {} {}", holding.words, holding.valid_at);
    loop {
        // The clock comes first, so that a pause between the two cannot extend the holding. A leader's job is only
        // polled while it leads.
        let checked_at = now();
        yield_now().await;
        if !is_valid() {
            break;
        }
        holding.valid_at = checked_at;
        sleep(POLL_INTERVAL).await;
    }
}

struct Holding {
    words: String,
    valid_at: u128,
}

impl Drop for Holding {
    fn drop(&mut self) {
        println!("ended {} {}", self.words, self.valid_at);
    }
}

fn now() -> u128 {
    SystemTime::UNIX_EPOCH.elapsed().expect("the clock is past 1970").as_micros()
}

fn kind_of(error: &Error) -> String {
    quorate::proto::ErrorKind::from(error.kind()).as_str_name().replace("ERROR_KIND_", "")
}
