//! Exposes the SDK to the fault tests, through the protocol in tests/e2e/libraries/README.md.
//!
//! Registrations, shards and caches are opened once, and must recover by themselves. Everything else ends with its
//! session, a denial or a full budget, and the driver opens it again as the manual describes.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::StreamExt;
use quorate::recipes::{Election, Lock, MonitoredGuard, TreeCache};
use quorate::registry::{Health, Instance, ManagedRegistration, ShardEvent, Shards};
use quorate::{
    Client, CreateMode, Credential, Error, ErrorKind, Position, Result, SessionState, WatchEvent, Zxid,
};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

type Failure = Box<dyn std::error::Error>;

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
            ("lock", []) => self.spawn(application.hold_lock(name)),
            ("queue", []) => self.spawn(application.take_turn(name)),
            ("lead", []) => self.spawn(application.lead(name)),
            ("keep", []) => self.spawn(application.keep(name)),
            ("observe", []) => self.spawn(application.observe(name)),
            ("config", []) => self.spawn(application.follow_config(name)),
            ("write", [limit]) => self.spawn(application.write(name, Duration::from_millis(limit.parse()?))),
            ("watch", []) => {
                let zxid = client.ensure_session().await?.sync(&name).await?;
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
                let registry = client.ensure_session().await?.registry();
                let registration = registry.keep_registered(&name, instance).await?;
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
    async fn hold_lock(self, path: String) -> Result<()> {
        let guard = self.acquire(&path).await?;
        track(&path, guard.token(), || guard.check().is_ok()).await;
        Ok(())
    }

    async fn take_turn(self, path: String) -> Result<()> {
        let guard = self.acquire(&path).await?;
        track(&path, guard.token(), || false).await;
        guard.release().await
    }

    async fn acquire(&self, path: &str) -> Result<MonitoredGuard> {
        self.retry(|client| async move { Ok(Lock::new(&client, path).acquire().await?.monitored()) }).await
    }

    async fn lead(self, path: String) -> Result<()> {
        let path = &path;
        loop {
            let campaign = |client| async move { Election::new(&client, path).campaign("").await };
            let guard = self.retry(campaign).await?.monitored();
            track(path, guard.token(), || guard.check().is_ok()).await;
            self.wait_while("hang").await;
        }
    }

    async fn observe(self, path: String) -> Result<()> {
        let path = &path;
        self.retry(|client| async move {
            let mut observer = Election::new(&client, path).observe().await?;
            loop {
                let value = observer.changed().await?.and_then(|leader| leader.value);
                println!("saw {}", value.as_deref().map_or("nobody".into(), String::from_utf8_lossy));
            }
        })
        .await
    }

    async fn keep(self, path: String) -> Result<()> {
        let path = &path;
        self.retry(|client| async move {
            client.create(path, "").mode(CreateMode::Ephemeral).await?;
            Err(client.ended().await)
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
            pause_after(error).await?;
        }
        println!("gap {path}");
        Ok(())
    }

    async fn print_changes(&self, path: &str, seen: &mut Position) -> Result<()> {
        let client = self.client.wait_for_session().await?;
        let mut watch = client.watch(path).since(*seen).await?;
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
        self.retry(|client| self.print_revisions(client, &name)).await
    }

    async fn print_revisions(&self, client: Client, name: &str) -> Result<()> {
        let mut revisions = client.config(name)?.watch().await?;
        while let Some(revision) = revisions.next().await {
            if let Some(revision) = revision? {
                println!("saw {}", String::from_utf8_lossy(&revision.data));
            }
            self.wait_while("block").await;
        }
        Ok(())
    }

    async fn write(self, path: String, limit: Duration) -> Result<()> {
        let create = async { self.client.ensure_session().await?.create(&path, "").await };
        let Err(error) = timeout(limit, create).await.unwrap_or(Err(Error::OutcomeUnknown)) else {
            println!("wrote {path} OK unread");
            return Ok(());
        };
        let read = async { self.client.ensure_session().await?.get(&path).await };
        let found = match timeout(limit, read).await {
            Ok(Ok(_)) => "present",
            Ok(Err(error)) if error.kind() == ErrorKind::NoNode => "absent",
            _ => "unread",
        };
        println!("wrote {path} {} {found}", kind_of(&error));
        Ok(())
    }

    /// Repeats `call` in a live session until it succeeds, or the client is closed.
    async fn retry<T, F: Future<Output = Result<T>>>(&self, call: impl Fn(Client) -> F) -> Result<T> {
        loop {
            match call(self.client.wait_for_session().await?).await {
                Ok(value) => return Ok(value),
                Err(error) => pause_after(error).await?,
            }
        }
    }

    async fn wait_while(&self, mode: &str) {
        self.mode.subscribe().wait_for(|current| current != mode).await.expect("`self` is a sender");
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

/// Prints when a holding begins, and the last time at which it was valid.
async fn track(name: &str, token: Zxid, is_valid: impl Fn() -> bool) {
    let mut valid_at = now();
    println!("began {name} {token} {valid_at}");
    loop {
        // The clock comes first, so that a pause between the two cannot extend the holding.
        let checked_at = now();
        if !is_valid() {
            break;
        }
        valid_at = checked_at;
        sleep(POLL_INTERVAL).await;
    }
    println!("ended {name} {token} {valid_at}");
}

fn now() -> u128 {
    SystemTime::UNIX_EPOCH.elapsed().expect("the clock is past 1970").as_micros()
}

fn kind_of(error: &Error) -> String {
    quorate::proto::ErrorKind::from(error.kind()).as_str_name().replace("ERROR_KIND_", "")
}
