//! Watches the path, and reads a service's nodes whenever one of them changes.
//!
//! An event only says which service to read. So an old event cannot bring a removed instance back, and many events
//! cost one read. Services are read concurrently, so that a distant cluster does not cost a round trip for each.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::StreamExt;
use futures_util::future::{self, BoxFuture};
use futures_util::stream::{self, FuturesUnordered, Stream};
use quorate::failover::Backoff;
use quorate::{Child, Client, Consistency, Error, ErrorKind, EventKind, Result, Stat, Watch, WatchEvent};
use quorate_core::registry::instance::TEXT_BYTES_MAX;
use quorate_core::registry::names::{check_text, to_label};
use quorate_core::registry::source::{ORIGINAL_ID_KEY, ZOOKEEPER_PREFIX};
use quorate_core::registry::{Alias, ServiceName, registration};
use quorate_core::tree::path::join;
use tokio::time::{Instant, sleep_until};

use super::hosts::Hosts;
use super::{Listing, Registration, ZooKeeper};
use crate::failures::RETRY_BACKOFF;
use crate::queue::{Priority, Queue};
use crate::registry::children;
use crate::{Desired, Extent};

/// The length of a note, which may quote a node's name and data. The source's record must hold many notes.
const NOTE_CHARS_MAX: usize = 400;

type Event = crate::Event<(ServiceName, Listing)>;
/// The result of [`list`] for each of a service's directories.
type Directories = Vec<(String, Result<Option<Vec<Child>>>)>;

/// Follows the path, and starts over after each failure.
pub(super) fn events(client: Client, settings: ZooKeeper) -> impl Stream<Item = Event> {
    let state = Retrying { client, settings, follower: None, backoff: RETRY_BACKOFF, has_failed: false };
    stream::unfold(state, |mut state| async move { Some((state.next().await, state)) })
}

struct Retrying {
    client: Client,
    settings: ZooKeeper,
    follower: Option<Follower>,
    backoff: Backoff,
    has_failed: bool,
}

impl Retrying {
    async fn next(&mut self) -> Event {
        if std::mem::take(&mut self.has_failed) {
            self.backoff.wait().await;
        }
        match self.try_next().await {
            Ok(Event::Listed) => {
                self.backoff.reset();
                Event::Listed
            }
            Ok(event) => event,
            Err(error) => {
                self.follower = None;
                self.has_failed = true;
                let reason = match error.kind() {
                    ErrorKind::NoAuth => "permission denied".into(),
                    _ => error.to_string(),
                };
                Event::Failed(format!("cannot read {}: {reason}", self.settings.path))
            }
        }
    }

    async fn try_next(&mut self) -> Result<Event> {
        if let Some(follower) = &mut self.follower {
            return follower.next().await;
        }
        self.client = self.client.ensure_session().await?;
        self.follower = Some(Follower::start(self.client.clone(), self.settings.clone()).await?);
        let ZooKeeper { path, namespace, .. } = &self.settings;
        Ok(Event::Identity([format!("{ZOOKEEPER_PREFIX}{namespace}:{path}")].into()))
    }
}

struct Follower {
    client: Client,
    settings: ZooKeeper,
    watch: Watch,
    hosts: Hosts,
    /// The names of each service's nodes. Several names may have the same label. A read takes the names out, and puts
    /// those back that exist, so that it cannot drop one that is created meanwhile.
    directories: BTreeMap<ServiceName, BTreeSet<String>>,
    queue: Queue,
    reads: FuturesUnordered<BoxFuture<'static, (ServiceName, Directories)>>,
    /// The services that the current scan has yet to read.
    unscanned: BTreeSet<ServiceName>,
    scan_at: Instant,
    is_listed: bool,
}

impl Follower {
    async fn start(client: Client, settings: ZooKeeper) -> Result<Follower> {
        let mut follower = Follower {
            watch: client.watch(&settings.path).recursive().await?,
            client,
            settings,
            hosts: Hosts::default(),
            directories: BTreeMap::new(),
            queue: Queue::default(),
            reads: FuturesUnordered::new(),
            unscanned: BTreeSet::new(),
            scan_at: Instant::now(),
            is_listed: false,
        };
        follower.begin_scan().await?;
        Ok(follower)
    }

    async fn next(&mut self) -> Result<Event> {
        if self.unscanned.is_empty() && !std::mem::replace(&mut self.is_listed, true) {
            return Ok(Event::Listed);
        }
        loop {
            self.start_reads();
            tokio::select! {
                biased;
                event = self.watch.next() => self.observe(event.unwrap_or(Err(Error::Closed))?),
                services = self.hosts.changed() => self.queue.add(services, &Extent::All, Priority::Change),
                () = sleep_until(self.scan_at), if self.unscanned.is_empty() => self.begin_scan().await?,
                Some((name, directories)) = self.reads.next() => {
                    self.queue.finish(&name);
                    self.unscanned.remove(&name);
                    let listing = self.listing(&name, directories)?;
                    return Ok(Event::Changed((name, listing)));
                }
            }
        }
    }

    fn observe(&mut self, event: WatchEvent) {
        let WatchEvent::Node(event) = event else {
            self.scan_at = Instant::now();
            return;
        };
        let mut names = event.path[self.settings.path.len()..].split('/').filter(|name| !name.is_empty());
        // A node below an instance does not change it.
        if let Some(directory) = names.next().filter(|_| names.count() <= 1) {
            let name = self.add_directory(directory);
            // New data may put an instance out of service.
            let priority =
                if event.kind == EventKind::NodeCreated { Priority::Change } else { Priority::Removal };
            self.queue.add(name, &Extent::All, priority);
        }
    }

    fn add_directory(&mut self, directory: &str) -> Option<ServiceName> {
        let name = ServiceName::new(&self.settings.namespace, &to_label(directory)).ok()?;
        self.directories.entry(name.clone()).or_default().insert(directory.into());
        Some(name)
    }

    async fn begin_scan(&mut self) -> Result<()> {
        for child in list(&self.client, &self.settings.path).await?.unwrap_or_default() {
            self.add_directory(&child.name);
        }
        self.unscanned = self.directories.keys().cloned().collect();
        self.queue.add(self.unscanned.iter().cloned(), &Extent::All, Priority::Scan);
        self.hosts.refresh();
        self.scan_at = Instant::now() + self.settings.rescan_interval;
        Ok(())
    }

    fn start_reads(&mut self) {
        while let Some((name, _)) = self.queue.start() {
            let directories = self.directories.remove(&name).unwrap_or_default();
            let client = self.client.clone();
            let root = self.settings.path.clone();
            self.reads.push(Box::pin(async move {
                let mut listed = Vec::new();
                for directory in directories {
                    let children = list(&client, &join(&root, &directory)).await;
                    listed.push((directory, children));
                }
                (name, listed)
            }));
        }
    }

    fn listing(&mut self, name: &ServiceName, directories: Directories) -> Result<Listing> {
        let mut nodes = Vec::new();
        let mut denial = None;
        for (directory, children) in directories {
            let path = join(&self.settings.path, &directory);
            match children {
                Ok(None) => continue,
                // One unreadable node is skipped. If all are, it is the syncer that lacks a right.
                Ok(Some(children))
                    if children.is_empty() || children.iter().any(|child| child.stat.is_some()) =>
                {
                    nodes.extend(children.into_iter().map(|child| (directory.clone(), child)));
                }
                Err(error) if error.kind() != ErrorKind::NoAuth => return Err(error),
                Ok(Some(_)) | Err(_) => {
                    denial = Some(format!("cannot read the nodes of {path}: permission denied"))
                }
            }
            self.add_directory(&directory);
        }
        if let Some(denial) = denial {
            return Ok(Err(denial));
        }
        // A restarted process has two nodes until its old session expires. The newer one must come last, and count.
        nodes.sort_by_key(|(_, node)| node.stat.map(|stat| stat.czxid));
        let mut desired = Desired::default();
        for (directory, node) in nodes {
            let outcome = match node.stat {
                Some(stat) => self.add_instance(&mut desired, name, &directory, &node, &stat),
                None => Err("left out: permission denied".into()),
            };
            if let Err(problem) = outcome {
                let path = join(&join(&self.settings.path, &directory), &node.name);
                desired.notes.insert(format!("{path}: {problem}").chars().take(NOTE_CHARS_MAX).collect());
            }
        }
        Ok(Ok(desired))
    }

    /// Adds a node's instance to `desired`. The error says what is missing of it.
    fn add_instance(
        &mut self,
        desired: &mut Desired,
        name: &ServiceName,
        directory: &str,
        node: &Child,
        stat: &Stat,
    ) -> Result<(), String> {
        let data = node.data.as_deref().unwrap_or_default();
        let Registration { mut instance, dropped_entries } = Registration::parse(&self.settings.source, data)
            .map_err(|problem| format!("left out: {problem}"))?;
        let host = instance.address.clone();
        desired.instances.remove(&instance.id);
        desired.undetermined.remove(&instance.id);
        let address = self.hosts.address(&host, name, stat.czxid);
        let Some(Ok(ip)) = address else {
            // An earlier syncer may have resolved the name. But an instance that is out of service must not stay.
            desired.undetermined.extend(instance.status().is_usable().then_some(instance.id));
            return address.transpose().map(drop).map_err(|error| format!("cannot resolve {host}: {error}"));
        };
        instance.address = ip.to_string();
        // A process keeps its session, although Curator creates its node again after each reconnect.
        instance.generation = if stat.ephemeral_owner.0 == 0 { stat.czxid.0 } else { stat.ephemeral_owner.0 };
        if check_text(ORIGINAL_ID_KEY, &node.name, TEXT_BYTES_MAX).is_ok() {
            instance.metadata.insert(ORIGINAL_ID_KEY.into(), node.name.clone());
        }
        if directory != name.service() {
            let mut alias = Alias::new(directory, &instance.id, host);
            alias.node_address.clone_from(&instance.address);
            instance.set_alias(Some(&alias));
        }
        let checked = instance.normalize_address().and_then(|()| registration::validate(&instance));
        checked.map_err(|error| format!("left out: {}", error.detail))?;
        desired.instances.insert(instance.id.clone(), instance);
        match dropped_entries {
            0 => Ok(()),
            _ => Err(format!(
                "left out {dropped_entries} of its metadata entries, which are reserved, invalid or too large"
            )),
        }
    }
}

/// Returns a node's children, or `None` if it does not exist.
async fn list(client: &Client, path: &str) -> Result<Option<Vec<Child>>> {
    // A client that may read only some descendants can list the node too, but the other children are then missing.
    let node = client.get(path).consistency(Consistency::Session).into_future();
    let (node, children) = future::join(node, children(client, path, Consistency::Session)).await;
    match node {
        Err(error) if error.kind() == ErrorKind::NoNode => Ok(None),
        Err(error) => Err(error),
        Ok(_) => children.map(Some),
    }
}
