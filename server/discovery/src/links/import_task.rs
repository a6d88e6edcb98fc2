//! Imports from one linked cluster, trying its endpoints in turn until one responds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_core::access::acl::{AclEntry, Identity};
use quorate_core::error::Error;
use quorate_core::operations::command::{Create, Guard, MultiOperation, Operation};
use quorate_core::registry::{Import, Imported, Instance, ServiceName};
use quorate_core::tree::znode::CreateMode;
use quorate_proto::v1;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::Links;
use super::acceptance::{Acceptance, Item};
use super::imports::Change;
use super::record::{Link, State, StoredStatus};
use super::stream::{ImportStream, LinkConnector, RESPONSE_TIMEOUT, StreamError};
use super::values::Mirroring;

/// Clock skew above this many milliseconds is reported as a problem. Imports do not depend on the clocks.
const CLOCK_SKEW_MAX_MS: u64 = 10_000;
const CLOCK_SKEW_PROBLEM: &str =
    "the clocks of the two clusters differ by more than ten seconds: check their time synchronization";
/// Imported instances are marked stale when no remote member has responded for this long.
const STALE_AFTER: Duration = Duration::from_secs(10);
/// The pause before the next endpoint of the linked cluster is tried.
const RETRY_BACKOFF: Duration = Duration::from_millis(500);

/// The leader's task that imports from one linked cluster.
#[derive(Debug)]
pub struct ImportTask {
    links: Links,
    connector: Arc<dyn LinkConnector>,
    link: Link,
    status: StoredStatus,
    acceptance: Acceptance,
    /// When the last message from the linked cluster arrived. After a message could not be stored, this time
    /// stops advancing until the imported data has been fully resynchronized.
    last_contact: watch::Sender<Instant>,
    /// Whether a message from the linked cluster could not be stored, and the imports have not been fully
    /// resynchronized since.
    is_behind: bool,
}

impl ImportTask {
    /// Creates the task for `link`, resuming from its stored status.
    pub fn new(
        links: Links,
        connector: Arc<dyn LinkConnector>,
        link: Link,
        status: Option<StoredStatus>,
    ) -> ImportTask {
        let last_contact = watch::Sender::new(Instant::now());
        let status = status.unwrap_or_default();
        if !status.cluster.is_empty() {
            // Compute the initial replication lag from the stored status, because the link may already have
            // been down under the previous leader.
            let down_ms = match status.state {
                State::Connected | State::New => 0,
                State::Silent | State::Refused => links.coordinator().cluster_time().0 - status.since_ms,
            };
            let reached = Duration::from_millis(down_ms.max(0).unsigned_abs());
            let reached = Instant::now().checked_sub(reached);
            links
                .coordinator()
                .replica()
                .link_lags()
                .reached(&link.name, reached.unwrap_or_else(Instant::now));
        }
        let acceptance = Acceptance::default();
        ImportTask { links, connector, link, status, acceptance, last_contact, is_behind: false }
    }

    /// Imports from the linked cluster until the future is dropped.
    pub async fn run(mut self) {
        let marking = mark_stale_when_unreachable(
            self.links.clone(),
            self.link.name.clone(),
            self.last_contact.subscribe(),
        );
        tokio::select! {
            () = marking => {}
            () = self.follow_endpoints() => {}
        }
    }

    async fn follow_endpoints(&mut self) {
        for endpoint in self.link.endpoints.clone().iter().cycle() {
            let (state, problem) = match self.follow(endpoint).await {
                Ok(()) => continue,
                Err(StreamError::Unreachable(reason)) => (State::Silent, format!("{endpoint}: {reason}")),
                Err(StreamError::Rejected(reason)) => (State::Refused, format!("{endpoint}: {reason}")),
            };
            // The failure of one remote member does not mean that its cluster is down. So record the link as
            // unreachable only when no member has responded for `RESPONSE_TIMEOUT`.
            if state == State::Refused || self.last_contact.borrow().elapsed() > RESPONSE_TIMEOUT {
                self.store_status(StoredStatus { state, problem, ..self.status.clone() }).await;
            }
            if let Err(error) = self.acceptance.review(&self.links, &self.link).await {
                tracing::debug!(
                    link = self.link.name,
                    %error,
                    "failed to apply the access rules to the data imported over a link"
                );
            }
            sleep(RETRY_BACKOFF).await;
        }
    }

    /// Streams changes from the remote member at `endpoint` until the stream fails.
    ///
    /// Returns `Ok` if a service or value that was skipped earlier can now be imported. The caller must then
    /// open a new stream, because the current stream will not send the skipped data again.
    async fn follow(&mut self, endpoint: &str) -> Result<(), StreamError> {
        let known = self.links.imports_of(&self.link.name);
        let mirrored = self.links.mirrored(&self.link);
        let known_cluster = known.values().next().map(|state| format!("{:032x}", state.cluster));
        let known_cluster = known_cluster
            .or_else(|| mirrored.values().next().map(|(cluster, _)| cluster.clone()))
            .unwrap_or_default();
        let request = v1::FollowRequest {
            name: self.link.own_name.clone(),
            cluster_id: format!("{:032x}", self.links.coordinator().link_id()),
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
        let mut stream = ImportStream::open(self.connector.as_ref(), endpoint, &self.link, request).await?;
        // Collects the services received during the initial sync. When the sync completes, any imported
        // service not in this set is no longer exported, and is removed.
        let mut synced = Some(BTreeSet::new());
        let mut values = Mirroring::default();
        let mut incomplete = BTreeMap::new();
        let had_parts = self.links.authorizes_links();
        self.acceptance = Acceptance::default();
        loop {
            let mut message = stream.next().await?;
            self.verify_cluster(&message)?;
            let last_contact = Instant::now();
            // If a write below fails, the flag stays set. The imports then become stale, as if the linked cluster
            // were unreachable.
            let was_behind = std::mem::replace(&mut self.is_behind, true);
            if !was_behind {
                self.last_contact.send_replace(last_contact);
            }
            let cluster = message.cluster_id.clone();
            let ahead = message.time_ms.abs_diff(self.links.coordinator().cluster_time().0);
            let state = if message.denied { State::Refused } else { State::Connected };
            let withheld = (message.withheld > 0).then(|| {
                format!(
                    "the linked cluster denies this cluster read access to {} of its exports; in the \
                     linked cluster, grant read access to the link's identity",
                    message.withheld
                )
            });
            self.acceptance.screen(&self.links, &self.link, &mut message).await.map_err(write_error)?;
            let mirrored = values.apply_message(&self.links, &self.link, &mut message).await;
            let problem = mirrored.map_err(write_error)?;
            self.apply_message(message, &mut synced, &mut incomplete).await?;
            if was_behind {
                if synced.is_some() {
                    continue;
                }
                self.last_contact.send_replace(Instant::now());
            }
            self.is_behind = false;
            // Update the lag only after the initial sync, because imported data may be stale until then.
            if synced.is_none() {
                self.links.coordinator().replica().link_lags().reached(&self.link.name, last_contact);
                let is_missing_offers =
                    self.acceptance.review(&self.links, &self.link).await.map_err(write_error)?;
                if is_missing_offers || !incomplete.is_empty() && self.links.authorizes_links() != had_parts {
                    return Ok(());
                }
            }
            let problem = withheld.or(problem).or_else(|| incomplete.values().next().cloned());
            let problem = problem.or_else(|| self.acceptance.problem.clone());
            let clocks = (ahead > CLOCK_SKEW_MAX_MS).then(|| CLOCK_SKEW_PROBLEM.to_owned());
            let problem = problem.or(clocks).unwrap_or_default();
            let endpoint = endpoint.to_owned();
            self.store_status(StoredStatus { state, problem, cluster, endpoint, since_ms: 0 }).await;
        }
    }

    /// Checks that a response comes from the cluster that this link should import from. Fails if the sender
    /// is this cluster itself, differs from the cluster that the link connected to before, or is already
    /// imported by another link.
    fn verify_cluster(&self, message: &v1::FollowResponse) -> Result<(), StreamError> {
        let name = &self.link.name;
        let remote_id = &message.cluster_id;
        let coordinator = self.links.coordinator();
        let is_remote = |id: u128| *remote_id == format!("{id:032x}");
        if is_remote(coordinator.cluster_id()) && !coordinator.replica().has_own_id() {
            return Err(StreamError::Rejected(
                "the link points to this cluster itself, or to a cluster with the same id (release 0.1.0 \
                 gave clusters of the same name the same id); to give them distinct ids, run `quorate \
                 cluster upgrade` on both"
                    .into(),
            ));
        }
        if is_remote(coordinator.link_id()) {
            return Err(StreamError::Rejected(format!(
                "the link points to this cluster itself; run: quorate link remove {name}"
            )));
        }
        let known = &self.status.cluster;
        if !known.is_empty() && known != remote_id && !message.former_cluster_ids.contains(known) {
            return Err(StreamError::Rejected(format!(
                "the endpoint belongs to cluster {remote_id}, expected {known}; if this is intended, run: quorate link create {name} … --replace"
            )));
        }
        let links = self.links.local_links().unwrap_or_default();
        // If two links point to the same cluster, keep the one that connected first. If both have connected,
        // keep the one whose name sorts first.
        let is_earlier =
            |link: &Link| link.name < *name || self.status.cluster.is_empty() && link.name != *name;
        let duplicate = links.iter().find(|(link, status)| {
            is_earlier(link) && status.as_ref().is_some_and(|status| status.cluster == *remote_id)
        });
        match duplicate {
            Some((duplicate, _)) => Err(StreamError::Rejected(format!(
                "link {} already points to the same cluster: remove one of them with `quorate link remove`",
                duplicate.name
            ))),
            None => Ok(()),
        }
    }

    async fn apply_message(
        &self,
        message: v1::FollowResponse,
        synced: &mut Option<BTreeSet<ServiceName>>,
        incomplete: &mut BTreeMap<ServiceName, String>,
    ) -> Result<(), StreamError> {
        let malformed = |reason: String| {
            StreamError::Rejected(format!("invalid response from the linked cluster: {reason}"))
        };
        let cluster =
            u128::from_str_radix(&message.cluster_id, 16).map_err(|error| malformed(error.to_string()))?;
        let mut changes = BTreeMap::new();
        for exported in message.services {
            let service = exported.service.unwrap_or_default();
            let name = ServiceName::new(&service.namespace, &service.service);
            let name = name.map_err(|error| malformed(error.detail))?;
            if let Some(synced) = synced {
                synced.insert(name.clone());
            }
            if exported.unchanged {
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
            let acl = self.links.import_acl(&self.link, &Item::Service(name.clone()), exported.restricted);
            changes.insert(name, Change::Put(Import { cluster, version, instances }, acl));
        }
        for service in message.removed {
            if let Ok(name) = ServiceName::new(&service.namespace, &service.service) {
                changes.insert(name, Change::Remove);
            }
        }
        let known = self.links.imports_of(&self.link.name);
        if message.complete
            && let Some(synced) = synced.take()
        {
            let gone = known.keys().filter(|name| !synced.contains(name));
            changes.extend(gone.map(|name| (name.clone(), Change::Remove)));
        }
        if synced.is_none() {
            // Clear all stale marks, including any that were set while this message was in flight.
            let marked = known.iter().filter(|(_, state)| state.stale_since.is_some());
            for (name, _) in marked {
                changes.entry(name.clone()).or_insert(Change::Unmark);
            }
        }
        incomplete.retain(|name, _| !changes.contains_key(name));
        let write = self.links.import(&self.link.name, changes);
        incomplete.extend(write.await.map_err(write_error)?);
        Ok(())
    }

    /// Logs and stores the link's status if it has changed.
    async fn store_status(&mut self, status: StoredStatus) {
        let is_same = |one: &StoredStatus, other: &StoredStatus| {
            (one.state, &one.problem, &one.cluster, &one.endpoint)
                == (other.state, &other.problem, &other.cluster, &other.endpoint)
        };
        // Each remote endpoint may fail with a different error, so do not rewrite the status while the link
        // stays unreachable.
        let still_unreachable = status.state == State::Silent && self.status.state == State::Silent;
        if is_same(&status, &self.status) || still_unreachable {
            return;
        }
        let since_ms = match status.state == self.status.state {
            true => self.status.since_ms,
            false => self.links.coordinator().cluster_time().0,
        };
        let status = StoredStatus { since_ms, ..status };
        let link = &self.link.name;
        match status.state {
            State::Connected => {
                tracing::info!(link, endpoint = status.endpoint, "connected to linked cluster")
            }
            _ => tracing::warn!(link, "cannot import from linked cluster: {}", status.problem),
        }
        let data = serde_json::to_vec(&status).ok().map(Into::into);
        let path = self.link.status_path();
        let create = Create {
            path: path.clone(),
            data: data.clone(),
            acl: AclEntry::open(),
            mode: CreateMode::Persistent,
        };
        let set = MultiOperation::SetData { path, data, version: -1 };
        // Write the status only if the link's record is unchanged. An operator may have pointed the link at
        // another cluster since this task started.
        let unchanged = Guard::Modified { path: self.link.path(), zxid: self.link.changed };
        for write in [set, MultiOperation::Create(create)] {
            let operation = Operation::Multi(vec![MultiOperation::Guard(unchanged.clone()), write]);
            let written = self.links.coordinator().write(vec![Identity::superuser()], operation, None).await;
            if written.is_ok_and(|reply| reply.result.is_ok()) {
                self.status = status;
                return;
            }
        }
    }
}

/// Converts the error from writing imported data to the local log into a stream error.
fn write_error(error: Error) -> StreamError {
    match error.kind.is_retryable() {
        true => StreamError::Unreachable(format!("failed to write imported data: {error}")),
        false => StreamError::Rejected(format!("this cluster rejected the imported data: {error}")),
    }
}

fn version(name: &ServiceName, version: u64) -> v1::ServiceVersion {
    v1::ServiceVersion { namespace: name.namespace().into(), service: name.service().into(), version }
}

/// Marks a link's imported instances as stale whenever they could not be updated for [`STALE_AFTER`].
async fn mark_stale_when_unreachable(links: Links, link: String, mut last_contact: watch::Receiver<Instant>) {
    loop {
        let last = *last_contact.borrow_and_update();
        tokio::select! {
            () = sleep_until(last + STALE_AFTER) => {}
            changed = last_contact.changed() => match changed {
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
                tracing::warn!(
                    link,
                    services,
                    "cannot import from linked cluster; marked its instances stale"
                );
                if last_contact.changed().await.is_err() {
                    return;
                }
            }
            // The write failed, for example because this cluster has no quorum. Retry.
            Err(_) => sleep(RETRY_BACKOFF).await,
        }
    }
}
