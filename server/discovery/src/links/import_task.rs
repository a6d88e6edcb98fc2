//! Imports from one linked cluster, trying its endpoints in turn until one responds.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::access::acl::{AclEntry, Identity};
use quorate_core::id::Zxid;
use quorate_core::operations::command::{Create, Guard, MultiOperation, Operation};
use quorate_core::tree::znode::CreateMode;
use quorate_proto::v1;
use quorate_runtime::backoff::Backoff;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::acceptance::Acceptance;
use super::imports::Change;
use super::inbox::Inbox;
use super::record::{Link, State, StoredStatus};
use super::send_queue::service_version;
use super::services::ServiceImports;
use super::stream::{ImportStream, LinkConnector, RESPONSE_TIMEOUT, StreamError, write_error};
use super::values::Mirroring;
use super::{Links, cluster_text, digest};

/// Clock skew above this many milliseconds is reported as a problem. Imports do not depend on the clocks.
const CLOCK_SKEW_MAX_MS: u64 = 10_000;
const CLOCK_SKEW_PROBLEM: &str =
    "the clocks of the two clusters differ by more than ten seconds: check their time synchronization";
const RESTORED_PROBLEM: &str =
    "the linked cluster was restored; its earlier instances are kept while they register again";
/// Imported instances are marked stale when no remote member has responded for this long.
const STALE_AFTER: Duration = Duration::from_secs(10);
/// A link whose data is older than this when it has been stored reports why.
const BEHIND_AFTER: Duration = Duration::from_secs(5);
/// The minimum time between two status writes that change only the cause of a failure.
const CAUSE_INTERVAL: Duration = Duration::from_secs(3);
/// How many of the linked cluster's earlier ids are remembered.
const ANCESTORS_MAX: usize = 32;

/// The leader's task that imports from one linked cluster.
#[derive(Debug)]
pub struct ImportTask {
    links: Links,
    connector: Arc<dyn LinkConnector>,
    link: Link,
    status: StoredStatus,
    status_written: Instant,
    acceptance: Acceptance,
    services: ServiceImports,
    values: Mirroring,
    /// The latest failure of each endpoint since the link last worked.
    failures: BTreeMap<String, String>,
    /// How many attempts have timed out since the link last worked.
    timeouts: usize,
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
                State::Silent | State::Refused => {
                    links.coordinator().view().cluster_time().0 - status.since_ms
                }
            };
            let reached = Duration::from_millis(down_ms.max(0).unsigned_abs());
            let reached = Instant::now().checked_sub(reached);
            links.lags.reached(&link.name, reached.unwrap_or_else(Instant::now));
        }
        let (acceptance, services, values, failures) = Default::default();
        ImportTask {
            links,
            connector,
            link,
            status,
            status_written: Instant::now(),
            acceptance,
            services,
            values,
            failures,
            timeouts: 0,
            last_contact,
            is_behind: false,
        }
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
        let mut backoff = Backoff::BACKGROUND;
        for endpoint in self.link.endpoints.clone().iter().cycle() {
            let (state, problem) = match self.follow(endpoint).await {
                Ok(()) => continue,
                Err(StreamError::TimedOut) => {
                    self.timeouts += 1;
                    (State::Silent, format!("{endpoint}: timed out waiting for a response"))
                }
                Err(StreamError::Unreachable(reason)) => (State::Silent, format!("{endpoint}: {reason}")),
                Err(StreamError::Rejected(reason)) => (State::Refused, format!("{endpoint}: {reason}")),
            };
            self.report_failure(endpoint, state, problem).await;
            if let Err(error) = self.acceptance.review(&self.links, &self.link).await {
                tracing::debug!(
                    link = self.link.name,
                    %error,
                    "failed to apply the access rules to the data imported over a link"
                );
            }
            backoff.wait().await;
        }
    }

    /// Stores the failure of an endpoint, unless the stored cause still applies to some endpoint.
    async fn report_failure(&mut self, endpoint: &str, state: State, problem: String) {
        self.failures.insert(endpoint.to_owned(), problem.clone());
        let is_current = self.failures.values().any(|cause| *cause == self.status.problem);
        let is_news = match state {
            _ if state == self.status.state => !is_current && self.status_written.elapsed() >= CAUSE_INTERVAL,
            State::Refused => true,
            // The failure of one remote member does not mean that its cluster is down.
            _ => !is_current && self.last_contact.borrow().elapsed() > RESPONSE_TIMEOUT,
        };
        if is_news {
            self.store_status(StoredStatus { state, problem, ..self.status.clone() }).await;
        }
    }

    /// Streams changes from the remote member at `endpoint` until the stream fails.
    ///
    /// Returns `Ok` if a service or value that was skipped earlier can now be imported. The caller must then
    /// open a new stream, because the current stream will not send the skipped data again.
    async fn follow(&mut self, endpoint: &str) -> Result<(), StreamError> {
        let request = self.request().await;
        // The timeout doubles with each round in which all endpoints have timed out, but only twice, because
        // a hung attempt also delays the recovery from an outage.
        let rounds = (self.timeouts / self.link.endpoints.len()).min(2);
        let timeout = RESPONSE_TIMEOUT * (1 << rounds);
        let mut stream =
            ImportStream::open(self.connector.as_ref(), endpoint, &self.link, request, timeout).await?;
        let mut inbox = Inbox::new();
        (self.acceptance, self.values) = Default::default();
        self.services.reset();
        let mut received = Ok(());
        loop {
            let Some((message, current_at)) = inbox.take() else {
                std::mem::replace(&mut received, Ok(()))?;
                inbox.push(stream.next().await?)?;
                continue;
            };
            let is_missing_offers = {
                // A failure of the stream must not cancel a write, which could still take effect later.
                let mut storing = pin!(self.store(endpoint, message, current_at));
                loop {
                    tokio::select! {
                        biased;
                        stored = &mut storing => break stored?,
                        message = stream.next(), if received.is_ok() && !inbox.is_full() => {
                            received = message.and_then(|message| inbox.push(message));
                        }
                    }
                }
            };
            if self.services.is_synced && (is_missing_offers || self.services.needs_resync) {
                return Ok(());
            }
        }
    }

    /// Builds the request, which lists the copies that this cluster has.
    async fn request(&self) -> v1::FollowRequest {
        let (links, link) = (&self.links, &self.link);
        let (services, values) = (links.imports_of(&link.name), links.mirrored(link));
        let source = Some(self.status.cluster.clone()).filter(|pinned| !pinned.is_empty());
        let source = source
            .or_else(|| services.values().next().map(|state| cluster_text(state.cluster)))
            .unwrap_or_default();
        let (mut known, mut known_values) = (Vec::new(), Vec::new());
        for (name, state) in services.iter().filter(|(_, state)| cluster_text(state.cluster) == source) {
            let instances = links.stored_instances(name, &link.name);
            let digest =
                Some(digest::of_instances(instances.values().map(|one| (&one.instance, one.changed))));
            known.push(v1::ServiceVersion { digest, ..service_version(name, Zxid(state.version)) });
            tokio::task::coop::consume_budget().await;
        }
        for (name, (_, Zxid(version))) in values.into_iter().filter(|(_, (cluster, _))| *cluster == source) {
            let Some(copy) = links.value(&name, &[Identity::superuser()], false) else { continue };
            known_values.push(v1::ValueVersion {
                name,
                version,
                digest: Some(digest::of_revisions(&copy.revisions)),
            });
            tokio::task::coop::consume_budget().await;
        }
        v1::FollowRequest {
            name: link.own_name.clone(),
            cluster_id: cluster_text(links.coordinator().view().link_id()),
            known,
            known_values,
            known_cluster_id: source,
            incremental: true,
        }
    }

    /// Stores the updates in `message`, which make the imports current up to `current_at`, and then the status.
    /// Returns whether the link now accepts something that it has rejected on this stream.
    async fn store(
        &mut self,
        endpoint: &str,
        mut message: v1::FollowResponse,
        current_at: Instant,
    ) -> Result<bool, StreamError> {
        self.verify_cluster(&message)?;
        let (links, link, began) = (&self.links, &self.link, Instant::now());
        // If a write below fails, the flag stays set. The imports then become stale, as if the linked cluster
        // were unreachable.
        let was_behind = std::mem::replace(&mut self.is_behind, true);
        if !was_behind {
            self.last_contact.send_replace(began);
        }
        let skew = message.time_ms.abs_diff(links.coordinator().view().cluster_time().0);
        let (ancestors, was_synced) = (self.ancestors(&message), self.services.is_synced);
        self.acceptance.screen(links, link, &mut message).await.map_err(write_error)?;
        self.services.apply(links, link, &mut message).await?;
        self.values.receive(links, link, &mut message, &ancestors);
        let writing_since = self.values.writing_since().unwrap_or(began);
        let written =
            self.values.write(links, link, &message.cluster_id, current_at).await.map_err(write_error)?;
        let is_synced = self.services.is_synced;
        if was_behind && !is_synced {
            return Ok(false);
        }
        self.last_contact.send_replace(Instant::now());
        self.is_behind = false;
        self.failures.clear();
        if was_synced {
            // A longer timeout is needed until the stream has got through its first pause.
            self.timeouts = 0;
        }
        // During the initial sync the data keeps its age. That of a new link counts from the start of the stream.
        let reached = written.filter(|_| is_synced && !self.services.needs_resync);
        if let Some(reached) = reached.or(self.status.cluster.is_empty().then_some(current_at)) {
            links.lags.reached(&link.name, reached);
        }
        let delay = delay_cause(began.duration_since(current_at), writing_since.elapsed());
        let is_missing_offers = self.acceptance.review(links, link).await.map_err(write_error)?;
        let withheld = (message.withheld > 0).then(|| {
            format!(
                "the linked cluster denies this cluster read access to {} of its exports; in the linked cluster, \
                 grant read access to the link's identity",
                message.withheld
            )
        });
        let problems = [
            withheld,
            delay.map(Into::into),
            self.values.problem(link),
            self.services.incomplete.values().next().cloned(),
            self.acceptance.problem.clone(),
            self.services.keeps_instances.then(|| RESTORED_PROBLEM.into()),
            (skew > CLOCK_SKEW_MAX_MS).then(|| CLOCK_SKEW_PROBLEM.into()),
        ];
        let problem = problems.into_iter().flatten().next().unwrap_or_default();
        let state = if message.denied { State::Refused } else { State::Connected };
        let (cluster, endpoint) = (message.cluster_id, endpoint.to_owned());
        self.store_status(StoredStatus { state, problem, cluster, ancestors, endpoint, since_ms: 0 }).await;
        Ok(is_missing_offers)
    }

    /// Returns the linked cluster's ids from before its restores, including those that `message` shows.
    fn ancestors(&self, message: &v1::FollowResponse) -> Vec<String> {
        let mut ancestors = self.status.ancestors.clone();
        // An upgrade can change the id too, but unrelated clusters may share that former id. Only exporters that
        // set `sent_ms` report restores.
        if !message.restored_from.is_empty() || message.sent_ms.is_none() {
            for id in [&self.status.cluster, &message.restored_from] {
                if !id.is_empty() && *id != message.cluster_id {
                    ancestors.retain(|known| known != id);
                    ancestors.push(id.clone());
                }
            }
        }
        ancestors.split_off(ancestors.len().saturating_sub(ANCESTORS_MAX))
    }

    /// Checks that a response comes from the cluster that this link should import from. Fails if the sender
    /// is this cluster itself, differs from the cluster that the link connected to before, or is already
    /// imported by another link.
    fn verify_cluster(&self, message: &v1::FollowResponse) -> Result<(), StreamError> {
        let name = &self.link.name;
        let remote_id = &message.cluster_id;
        let coordinator = self.links.coordinator();
        let is_remote = |id: u128| *remote_id == cluster_text(id);
        if is_remote(coordinator.view().cluster_id()) && !coordinator.replica().has_own_id() {
            return Err(StreamError::Rejected(
                "the link points to this cluster itself, or to a cluster with the same id (release 0.1.0 \
                 gave clusters of the same name the same id); to give them distinct ids, run `quorate \
                 cluster upgrade` on both"
                    .into(),
            ));
        }
        if is_remote(coordinator.view().link_id()) {
            return Err(StreamError::Rejected(format!(
                "the link points to this cluster itself; run: quorate link remove {name}"
            )));
        }
        let known = &self.status.cluster;
        let ancestors = &self.status.ancestors;
        let is_restored = message.former_cluster_ids.iter().any(|id| id == known || ancestors.contains(id));
        // A cluster that a restore has superseded may still be running.
        if !known.is_empty() && known != remote_id && (!is_restored || ancestors.contains(remote_id)) {
            return Err(StreamError::Rejected(format!(
                "the endpoint belongs to cluster {remote_id}, expected {known}; to import from it instead, which \
                 removes the instances that it lacks and keeps mirrored values until it exports the same names, run: \
                 quorate link create {name} … --replace"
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

    /// Logs and stores the link's status if it has changed.
    async fn store_status(&mut self, status: StoredStatus) {
        let since_ms = match status.state == self.status.state {
            true => self.status.since_ms,
            false => self.links.coordinator().view().cluster_time().0,
        };
        let status = StoredStatus { since_ms, ..status };
        if status == self.status {
            return;
        }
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
            if self.links.coordinator().writes().write_as_superuser(operation).await.is_ok() {
                (self.status, self.status_written) = (status, Instant::now());
                return;
            }
        }
    }
}

/// Explains a high lag, given how long the changes took to arrive and to be stored.
fn delay_cause(transfer: Duration, write: Duration) -> Option<&'static str> {
    // Changes also wait for the previous write, which is counted in `transfer`.
    (transfer + write > BEHIND_AFTER).then_some(match transfer > 2 * write {
        true => "the link is behind: changes wait for the network; add bandwidth, or export less",
        false => "the link is behind: this cluster stores the changes slowly; see `quorate cluster check`",
    })
}

/// Marks a link's imported instances as stale whenever they could not be updated for [`STALE_AFTER`].
async fn mark_stale_when_unreachable(links: Links, link: String, mut last_contact: watch::Receiver<Instant>) {
    let mut backoff = Backoff::BACKGROUND;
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
            Err(_) => backoff.wait().await,
        }
    }
}
