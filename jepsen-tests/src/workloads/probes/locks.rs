//! Clients that compete for locks, and record the intervals in which they believe that they hold one. Two
//! intervals of the same lock must never overlap.
//!
//! There is one lock for each member and protocol, with two clients. The *holder* connects only to that
//! member and never releases the lock. The *contender* connects to the other members, and releases the lock
//! shortly after acquiring it.
//!
//! A recorded interval ends at the client's last confirmation that it held the lock. A slow test harness can
//! therefore only shorten an interval, and cannot cause a false overlap.

use std::process::Stdio;
use std::rc::Rc;
use std::time::Duration;

use futures_util::FutureExt;
use quorate::recipes::Lock;
use quorate::{Client, CreateMode, ErrorKind};
use rustix::time::{ClockId, clock_gettime};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{Context, LOCKS, POLL, Probe, Target, cli};
use crate::observation::Observation;
use crate::zookeeper::Client as ZooKeeper;

/// How long a contender keeps a lock before releasing it, in microseconds. A contender is a client that tries
/// to take the lock from its long-term holder.
const CONTENDER_HOLD_US: u64 = 200_000;
/// How often an SDK client checks that it still holds the lock.
const CONFIRM: Duration = Duration::from_millis(20);
/// The resolution of /proc/uptime, from which [`COMMAND`] takes its timestamps.
const UPTIME_RESOLUTION_US: u64 = 10_000;
/// The shell command that runs under `quorate lock`. It prints the uptime until its output is closed, and
/// ignores SIGTERM like a command with a slow shutdown.
const COMMAND: &str = "trap '' TERM; while read -r now _ </proc/uptime && echo $now; do sleep 0.1; done";

pub(super) fn spawn(tasks: &mut JoinSet<()>, context: &Rc<Context>, target: &Target) {
    for protocol in ["sdk", "cli", "zookeeper"] {
        for is_holder in [true, false] {
            let probe = Probe::new(context, target, &format!("{protocol} lock"));
            probe.set_settled(!is_holder);
            let client = LockClient { lock: format!("{LOCKS}/{protocol}-{}", target.id), probe, is_holder };
            tasks.spawn_local(async move {
                loop {
                    // Retry a failed attempt with a new session. Only the hold intervals are checked, not
                    // errors.
                    let _: Option<()> = match protocol {
                        "sdk" => client.sdk().await,
                        "cli" => client.cli().await,
                        _ => client.zookeeper().await,
                    };
                    sleep(POLL).await;
                }
            });
        }
    }
}

struct LockClient {
    probe: Probe,
    lock: String,
    is_holder: bool,
}

/// An interval in which a client considers itself the lock holder. It is recorded on drop.
struct HoldInterval<'a> {
    client: &'a LockClient,
    from_us: u64,
    until_us: u64,
}

impl HoldInterval<'_> {
    /// Extends this interval to `until_us`, and returns whether the client should keep the lock. A client
    /// with `is_holder` set always keeps the lock. Any other client keeps it for `CONTENDER_HOLD_US`.
    fn extend(&mut self, until_us: u64) -> bool {
        self.until_us = self.until_us.max(until_us);
        self.client.is_holder || self.until_us - self.from_us < CONTENDER_HOLD_US
    }
}

impl Drop for HoldInterval<'_> {
    fn drop(&mut self) {
        let LockClient { probe, lock, is_holder } = self.client;
        probe.record(Observation::Held {
            lock: lock.clone(),
            from_us: self.from_us,
            until_us: self.until_us,
        });
        probe.set_settled(!is_holder);
    }
}

impl LockClient {
    fn begin_hold(&self, from_us: u64) -> HoldInterval<'_> {
        self.probe.set_settled(true);
        HoldInterval { client: self, from_us, until_us: from_us }
    }

    fn targets(&self) -> Vec<Target> {
        if self.is_holder { vec![self.probe.target.clone()] } else { self.probe.others() }
    }

    /// Acquires the lock through the SDK, and records for how long it is held. The interval ends when the SDK
    /// reports that the lock is lost, or when this client decides to release it.
    async fn sdk(&self) -> Option<()> {
        let builder = Client::builder().endpoints(self.targets().into_iter().map(|target| target.client));
        let client = builder.session_timeout(self.probe.context.session_timeout).connect().await.ok()?;
        let guard = Lock::new(&client, &self.lock).acquire().await.ok()?;
        let mut interval = self.begin_hold(self.probe.now_us());
        let mut lost = Box::pin(guard.lost());
        loop {
            let now_us = self.probe.now_us();
            if (&mut lost).now_or_never().is_some() || !interval.extend(now_us) {
                break;
            }
            sleep(CONFIRM).await;
        }
        drop((interval, lost));
        client.close().await.ok()
    }

    /// Holds the lock through `quorate lock`. The recorded interval is the time for which the child command
    /// ran, according to the timestamps that it prints.
    async fn cli(&self) -> Option<()> {
        let session_timeout = format!("{}ms", self.probe.context.session_timeout.as_millis());
        let mut command = cli(&self.targets());
        command.args(["lock", &self.lock, "--session-timeout", &session_timeout, "--", "sh", "-c", COMMAND]);
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("the CLI starts");
        let mut lines = BufReader::new(child.stdout.take()?).lines();
        let boot = clock_gettime(ClockId::Boottime);
        let history_start_us =
            boot.tv_sec as u64 * 1_000_000 + boot.tv_nsec as u64 / 1000 - self.probe.now_us();
        let mut interval = None;
        while let Ok(Some(line)) = lines.next_line().await {
            let uptime_us = (line.parse::<f64>().ok()? * 1e6) as u64;
            let now_us = uptime_us.saturating_sub(history_start_us);
            if !interval.get_or_insert_with(|| self.begin_hold(now_us + UPTIME_RESOLUTION_US)).extend(now_us)
            {
                break;
            }
        }
        // The closed pipe ends the command, and the CLI then releases the lock.
        drop((interval, lines));
        child.wait().await.ok().map(drop)
    }

    /// Holds the lock over the ZooKeeper protocol, and keeps the session alive with reads instead of pings.
    /// Like ZooKeeper's own clients, it considers the lock lost when the connection closes, or after two
    /// thirds of the session timeout without a response.
    async fn zookeeper(&self) -> Option<()> {
        let session_timeout = self.probe.context.session_timeout;
        let read_timeout = session_timeout * 2 / 3;
        let endpoints: Vec<String> = self.targets().into_iter().map(|target| target.zookeeper).collect();
        let client = ZooKeeper::connect(&endpoints, session_timeout, session_timeout).await.ok()?;
        loop {
            let is_free = match timeout(read_timeout, client.get(&self.lock)).await.ok()? {
                Ok(_) => false,
                Err(error) => (error.kind() == ErrorKind::NoNode).then_some(true)?,
            };
            if is_free {
                let create = client.create(&self.lock, String::new(), CreateMode::Ephemeral);
                timeout(read_timeout, create).await.ok()?.ok()?;
                break;
            }
            sleep(POLL).await;
        }
        let mut responded_us = self.probe.now_us();
        let mut interval = self.begin_hold(responded_us);
        loop {
            let read = async {
                sleep(POLL).await;
                client.get(LOCKS).await
            };
            let Ok(response) = timeout(read_timeout, read).await else {
                interval.extend(responded_us + read_timeout.as_micros() as u64);
                return None;
            };
            response.ok()?;
            responded_us = self.probe.now_us();
            if !interval.extend(responded_us) {
                drop(interval);
                return timeout(read_timeout, client.close()).await.ok()?.ok();
            }
        }
    }
}
