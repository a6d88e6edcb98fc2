//! Imports from one linked cluster, trying its endpoints in turn until one responds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_core::acl::{AclEntry, Identity};
use quorate_core::command::{Create, Guard, MultiOperation, Operation};
use quorate_core::error::Error;
use quorate_core::registry::{Import, Imported, Instance, ServiceName};
use quorate_core::znode::CreateMode;
use quorate_proto::v1;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::Links;
use super::imports::Change;
use super::record::{Link, Standing, State};
use super::stream::{Conversation, End, LinkConnector, SILENCE};
use super::values::Mirroring;

/// Clock skew above this many milliseconds is reported as a problem. Imports do not depend on the clocks.
const CLOCKS_MS_MAX: u64 = 10_000;
const CLOCKS_DIFFER: &str =
    "the clocks of the two clusters differ by more than ten seconds: check their time synchronization";
/// Imported instances are marked stale when no remote member has responded for this long.
const STALE: Duration = Duration::from_secs(10);
/// Pause before the next member is tried.
const AGAIN: Duration = Duration::from_millis(500);

/// The leader's task that imports from one linked cluster.
#[derive(Debug)]
pub struct Follower {
    links: Links,
    connector: Arc<dyn LinkConnector>,
    link: Link,
    standing: Standing,
    /// When the last message from the linked cluster arrived.
    heard: watch::Sender<Instant>,
}

impl Follower {
    /// Creates the task for `link`, resuming from its stored status.
    pub fn new(
        links: Links,
        connector: Arc<dyn LinkConnector>,
        link: Link,
        standing: Option<Standing>,
    ) -> Follower {
        let heard = watch::Sender::new(Instant::now());
        let standing = standing.unwrap_or_default();
        if !standing.cluster.is_empty() {
            // Start the lag from the stored status, because the link may already have been down under the
            // previous leader.
            let silent = match standing.state {
                State::Connected | State::New => 0,
                State::Silent | State::Refused => links.coordinator.replica().time().0 - standing.since_ms,
            };
            let reached = Duration::from_millis(silent.max(0).unsigned_abs());
            let reached = Instant::now().checked_sub(reached);
            links.coordinator.replica().link_lags().reached(&link.name, reached.unwrap_or_else(Instant::now));
        }
        Follower { links, connector, link, standing, heard }
    }

    /// Imports from the linked cluster until the future is dropped.
    pub async fn run(mut self) {
        let marking = mark_when_silent(self.links.clone(), self.link.name.clone(), self.heard.subscribe());
        tokio::select! {
            () = marking => {}
            () = self.converse() => {}
        }
    }

    async fn converse(&mut self) {
        for endpoint in self.link.endpoints.clone().iter().cycle() {
            let (state, problem) = match self.follow(endpoint).await {
                Ok(never) => match never {},
                Err(End::Silent(why)) => (State::Silent, format!("{endpoint}: {why}")),
                Err(End::Refused(why)) => (State::Refused, format!("{endpoint}: {why}")),
            };
            // The failure of one remote member does not mean that its cluster is down, so record it only
            // after a timeout.
            if state == State::Refused || self.heard.borrow().elapsed() > SILENCE {
                self.note(Standing { state, problem, ..self.standing.clone() }).await;
            }
            sleep(AGAIN).await;
        }
    }

    /// Streams changes from the remote member at `endpoint` until the stream fails.
    async fn follow(&mut self, endpoint: &str) -> Result<std::convert::Infallible, End> {
        let known = self.links.imports_of(&self.link.name);
        let mirrored = self.links.mirrored(&self.link);
        let known_cluster = known.values().next().map(|state| format!("{:032x}", state.cluster));
        let known_cluster = known_cluster
            .or_else(|| mirrored.values().next().map(|(cluster, _)| cluster.clone()))
            .unwrap_or_default();
        let request = v1::FollowRequest {
            name: self.link.own_name.clone(),
            cluster_id: format!("{:032x}", self.links.coordinator.replica().cluster()),
            known: known
                .iter()
                .filter(|(_, state)| format!("{:032x}", state.cluster) == known_cluster)
                .map(|(name, state)| version(name, state.version))
                .collect(),
            known_values: mirrored
                .into_iter()
                .filter(|(_, (cluster, _))| *cluster == known_cluster)
                .map(|(name, (_, version))| v1::ValueVersion { name, version: version.0 })
                .collect(),
            known_cluster_id: known_cluster,
        };
        let mut conversation =
            Conversation::open(self.connector.as_ref(), endpoint, &self.link, request).await?;
        // Collects the services of the initial sync. When it completes, any other imported service is no
        // longer exported.
        let mut named = Some(BTreeSet::new());
        let mut values = Mirroring::default();
        let mut too_large = BTreeMap::new();
        loop {
            let mut message = conversation.next().await?;
            self.recognise(&message)?;
            let heard = Instant::now();
            self.heard.send_replace(heard);
            let cluster = message.cluster_id.clone();
            let ahead = message.time_ms.abs_diff(self.links.coordinator.replica().time().0);
            let mirrored = values.take_in(&self.links, &self.link, &mut message).await;
            let problem = mirrored.map_err(unwritten)?;
            self.take_in(message, &mut named, &mut too_large).await?;
            // Imported data may be stale until the initial sync has completed.
            if named.is_none() {
                self.links.coordinator.replica().link_lags().reached(&self.link.name, heard);
            }
            let problem = problem.or_else(|| too_large.values().next().cloned());
            let clocks = (ahead > CLOCKS_MS_MAX).then(|| CLOCKS_DIFFER.to_owned());
            let problem = problem.or(clocks).unwrap_or_default();
            let endpoint = endpoint.to_owned();
            self.note(Standing { state: State::Connected, problem, cluster, endpoint, since_ms: 0 }).await;
        }
    }

    /// Rejects a response from the wrong cluster: this cluster itself, an unexpected one, or one that another
    /// link already imports from.
    fn recognise(&self, message: &v1::FollowResponse) -> Result<(), End> {
        let name = &self.link.name;
        let there = &message.cluster_id;
        let own = format!("{:032x}", self.links.coordinator.replica().cluster());
        if *there == own {
            return Err(End::Refused(format!(
                "the link points to this cluster itself; run: quorate link remove {name}"
            )));
        }
        let known = &self.standing.cluster;
        if !known.is_empty() && known != there && !message.former_cluster_ids.contains(known) {
            return Err(End::Refused(format!(
                "the endpoint belongs to cluster {there}, expected {known}; if this is intended, run: quorate link create {name} … --replace"
            )));
        }
        let links = self.links.known_links().unwrap_or_default();
        // If two links point to the same cluster, the one that connected first wins, and then the lower name.
        let is_earlier =
            |link: &Link| link.name < *name || self.standing.cluster.is_empty() && link.name != *name;
        let twin = links.iter().find(|(link, standing)| {
            is_earlier(link) && standing.as_ref().is_some_and(|standing| standing.cluster == *there)
        });
        match twin {
            Some((twin, _)) => Err(End::Refused(format!(
                "link {} already points to the same cluster: remove one of them with `quorate link remove`",
                twin.name
            ))),
            None => Ok(()),
        }
    }

    async fn take_in(
        &self,
        message: v1::FollowResponse,
        named: &mut Option<BTreeSet<ServiceName>>,
        too_large: &mut BTreeMap<ServiceName, String>,
    ) -> Result<(), End> {
        let malformed =
            |why: String| End::Refused(format!("invalid response from the linked cluster: {why}"));
        let cluster =
            u128::from_str_radix(&message.cluster_id, 16).map_err(|error| malformed(error.to_string()))?;
        let mut changes = BTreeMap::new();
        for exported in message.services {
            let service = exported.service.unwrap_or_default();
            let name = ServiceName::new(&service.namespace, &service.service);
            let name = name.map_err(|error| malformed(error.detail))?;
            if let Some(named) = named {
                named.insert(name.clone());
            }
            if exported.unchanged {
                changes.insert(name, Change::Unmark);
                continue;
            }
            let mut instances = Vec::new();
            for instance in exported.instances {
                let (registered, changed) = (instance.registered_zxid, instance.changed_zxid);
                let instance = Instance::try_from(instance).map_err(|error| malformed(error.to_string()))?;
                instance.validate().map_err(|error| malformed(error.detail))?;
                instances.push(Imported { instance, registered, changed });
            }
            let version = service.version;
            changes.insert(name, Change::put(Import { cluster, version, instances }));
        }
        for service in message.removed {
            if let Ok(name) = ServiceName::new(&service.namespace, &service.service) {
                changes.insert(name, Change::Remove);
            }
        }
        let known = self.links.imports_of(&self.link.name);
        if message.complete
            && let Some(named) = named.take()
        {
            let gone = known.keys().filter(|name| !named.contains(name));
            changes.extend(gone.map(|name| (name.clone(), Change::Remove)));
        }
        if named.is_none() {
            // Clear stale marks that were set while this message was in flight.
            let marked = known.iter().filter(|(_, state)| state.stale_since.is_some());
            for (name, _) in marked {
                changes.entry(name.clone()).or_insert(Change::Unmark);
            }
        }
        too_large.retain(|name, _| !changes.contains_key(name));
        let write = self.links.import(&self.link.name, changes);
        too_large.extend(write.await.map_err(unwritten)?);
        Ok(())
    }

    /// Logs and stores the link's status if it has changed.
    async fn note(&mut self, standing: Standing) {
        let is_same = |one: &Standing, other: &Standing| {
            (one.state, &one.problem, &one.cluster, &one.endpoint)
                == (other.state, &other.problem, &other.cluster, &other.endpoint)
        };
        // Each remote endpoint may fail with a different error, so do not rewrite the status while the link
        // stays unreachable.
        let goes_on = standing.state == State::Silent && self.standing.state == State::Silent;
        if is_same(&standing, &self.standing) || goes_on {
            return;
        }
        let since_ms = match standing.state == self.standing.state {
            true => self.standing.since_ms,
            false => self.links.coordinator.replica().time().0,
        };
        let standing = Standing { since_ms, ..standing };
        let link = &self.link.name;
        match standing.state {
            State::Connected => {
                tracing::info!(link, endpoint = standing.endpoint, "connected to linked cluster")
            }
            _ => tracing::warn!(link, "cannot import from linked cluster: {}", standing.problem),
        }
        let data = serde_json::to_vec(&standing).ok().map(Into::into);
        let path = self.link.standing_path();
        let create = Create {
            path: path.clone(),
            data: data.clone(),
            acl: AclEntry::open(),
            mode: CreateMode::Persistent,
        };
        let set = MultiOperation::SetData { path, data, version: -1 };
        // An operator may have pointed the link at another cluster since this task started.
        let unchanged = Guard::Modified { path: self.link.path(), zxid: self.link.changed };
        for write in [set, MultiOperation::Create(create)] {
            let operation = Operation::Multi(vec![MultiOperation::Guard(unchanged.clone()), write]);
            let written = self.links.coordinator.write(vec![Identity::superuser()], operation, None).await;
            if written.is_ok_and(|reply| reply.result.is_ok()) {
                self.standing = standing;
                return;
            }
        }
    }
}

/// Converts the error from writing imported data to the local log into a stream error.
fn unwritten(error: Error) -> End {
    match error.kind.is_retryable() {
        true => End::Silent(format!("failed to write imported data: {error}")),
        false => End::Refused(format!("this cluster rejected the imported data: {error}")),
    }
}

fn version(name: &ServiceName, version: u64) -> v1::ServiceVersion {
    v1::ServiceVersion { namespace: name.namespace().into(), service: name.service().into(), version }
}

/// Marks a link's imported instances as stale whenever the linked cluster has been unreachable for [`STALE`].
async fn mark_when_silent(links: Links, link: String, mut heard: watch::Receiver<Instant>) {
    loop {
        let last = *heard.borrow_and_update();
        tokio::select! {
            () = sleep_until(last + STALE) => {}
            changed = heard.changed() => match changed {
                Ok(()) => continue,
                Err(_) => return,
            },
        }
        let imports = links.imports_of(&link);
        let fresh = imports.into_iter().filter(|(_, state)| state.stale_since.is_none());
        let changes: BTreeMap<_, _> = fresh.map(|(name, _)| (name, Change::MarkStale)).collect();
        let services = changes.len();
        match links.import(&link, changes).await {
            Ok(_) => {
                tracing::warn!(link, services, "linked cluster is unreachable; marked its instances stale");
                if heard.changed().await.is_err() {
                    return;
                }
            }
            // The write failed, for example because this cluster has no quorum. Retry.
            Err(_) => sleep(AGAIN).await,
        }
    }
}
