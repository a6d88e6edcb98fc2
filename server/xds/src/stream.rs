//! Serves one ADS stream: reads the client's requests and sends the resources that it is missing.
//!
//! The stream serves one state until the client has acknowledged all of it, and then moves to the newest.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use quorate_coordination::client_memory::{Backlog, LARGE_MESSAGE_BYTES};
use quorate_core::registry::ServiceName;
use quorate_discovery::directory::pacing::Api;
use quorate_discovery::directory::subscribers::ChangedServices;
use quorate_frontends::xds_clients::ClientHandle;
use quorate_grpc::caller::to_status;
use tokio::time::{Instant, sleep_until};
use tonic::{Code, Status, Streaming};

use super::cache::{ClientCache, Resource, ServiceResources};
use super::libraries::{self, Limitation};
use super::names::{ALL_ROUTES, AssignmentName, ClusterName, is_fallback, service_of, target};
use super::ordering::{Published, UpdateOrder};
use super::pacing::Pacing;
use super::rejections::Rejections;
use super::resizing::Resizes;
use super::resources::Kind;
use super::subscriptions::{NAMES_MAX, Subscriptions, TooManyNames};
use super::variants::{Named, Names, Variant, XdsRequest, XdsResponse, split_into_messages};
use super::{routes, security, virtual_hosts};

/// How long to delay the first response to a reconnected state-of-the-world client while waiting for its EDS
/// request. Only that request reveals which clusters the client still uses. A CDS response sent earlier might
/// omit some of those clusters, and the client would then delete them.
const RESUME_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the next response to a client that [needs one at a time](Limitation::CrashesOnBatches) waits for an ACK.
const ACK_TIMEOUT: Duration = Duration::from_secs(1);

/// An update repeats all endpoints and gets an ACK, so it costs as much as this many small ones.
const UPDATE_WEIGHT: usize = 4;

/// The state of one client's ADS stream.
#[derive(Debug)]
pub struct XdsStream<V: Variant> {
    cache: ClientCache,
    client: ClientHandle,
    /// Tracks the memory held by unsent responses, summed over all streams from the client's IP address.
    /// Large responses are delayed while that sum is at its limit.
    backlog: Backlog,
    has_node: bool,
    requests: Streaming<V::Request>,
    subscriptions: [Subscriptions; Kind::ALL.len()],
    order: UpdateOrder,
    resizes: Resizes,
    rejections: Rejections,
    pacing: Pacing,
    /// The client's next [turn](quorate_discovery::directory::pacing), if it follows a busy service. No change wakes the
    /// stream before that, because so many wake-ups would cost as much as the updates.
    paused_until: Option<Instant>,
    /// For each resource type, the services that may have changed since the last response was built.
    dirty: [ChangedServices; Kind::ALL.len()],
    /// Resource types that must get a response even if nothing changed.
    due: BTreeSet<Kind>,
    /// The deadline for a reconnected client's EDS request. While it is set, no resources are sent. See
    /// [`RESUME_TIMEOUT`].
    resume_deadline: Option<Instant>,
    /// The end of the grace period after a restore. Until then, a client that has resources keeps them.
    grace_deadline: Option<Instant>,
    /// Whether the client has resources from an earlier stream.
    has_resources: bool,
    /// The messages that are built but not sent yet.
    unsent: VecDeque<XdsResponse>,
    nonces: u64,
    /// Whether the client gets [`ALL_ROUTES`] as separate [`virtual_hosts`].
    uses_vhds: bool,
    /// The nonce of the response that the client has not acknowledged yet, and the time at which to stop
    /// waiting for the ACK. Set only for clients that must be sent one response at a time.
    in_flight: Option<(u64, Instant)>,
}

impl<V: Variant> XdsStream<V> {
    /// Creates the state for a newly connected client. `grace` is the rest of the grace period after a restore.
    pub fn new(
        cache: ClientCache,
        client: ClientHandle,
        backlog: Backlog,
        grace: Option<Duration>,
        requests: Streaming<V::Request>,
    ) -> XdsStream<V> {
        XdsStream {
            cache,
            client,
            backlog,
            has_node: false,
            requests,
            subscriptions: Default::default(),
            order: UpdateOrder::default(),
            resizes: Resizes::default(),
            rejections: Rejections::default(),
            pacing: Pacing::default(),
            paused_until: None,
            dirty: Default::default(),
            due: BTreeSet::new(),
            resume_deadline: None,
            grace_deadline: grace.map(|grace| Instant::now() + grace),
            has_resources: false,
            unsent: VecDeque::new(),
            nonces: 0,
            uses_vhds: false,
            in_flight: None,
        }
    }

    /// Waits for the next response to send. Returns `None` once the client has closed the stream.
    ///
    /// # Errors
    /// The status with which to end the stream: a transport error, a denial, or too many subscriptions.
    pub async fn next(&mut self) -> Result<Option<V::Response>, Status> {
        loop {
            self.in_flight.take_if(|(_, deadline)| *deadline <= Instant::now());
            if self.in_flight.is_none() {
                if self.unsent.is_empty() {
                    self.build_responses();
                }
                if let Some(response) = self.unsent.pop_front() {
                    // Streams share the resources, but each message is a copy, so wait until there is space for it.
                    let bytes: usize = response.resources.iter().map(|named| named.1.value.len()).sum();
                    if bytes > LARGE_MESSAGE_BYTES {
                        self.backlog.wait_for_capacity().await;
                    }
                    let is_paced = self.cache.client.has(Limitation::CrashesOnBatches);
                    self.in_flight = is_paced.then(|| (response.nonce, Instant::now() + ACK_TIMEOUT));
                    return Ok(Some(V::write(response)));
                }
            }
            let deadline = self.in_flight.map(|(_, deadline)| deadline).or(self.resume_deadline);
            let ordered = self.order.next_deadline(self.pacing.last_answered >= self.nonces);
            // If a step of a resize had nothing to send, no ACK will begin the next.
            let paced = self.pacing.deadline().or_else(|| self.resizes.is_in_progress().then(Instant::now));
            let timers = [ordered, self.rejections.retry_at(), paced, self.paused_until];
            let deadline = deadline.or(self.held_until()).or(timers.into_iter().flatten().min());
            tokio::select! {
                biased;
                request = self.requests.message() => match request? {
                    Some(request) => {
                        self.handle_request(V::read(request))?;
                        continue;
                    }
                    None => return Ok(None),
                },
                () = self.cache.subscriber.changed(), if self.paused_until.is_none() => {}
                () = async { sleep_until(deadline.unwrap_or_else(Instant::now)).await }, if deadline.is_some() => {}
            }
            // A change, or a round of the pacer, wakes all subscribers of a service at once.
            self.cache.directory.fan_out().admit(UPDATE_WEIGHT).await;
        }
    }

    fn held_until(&self) -> Option<Instant> {
        self.grace_deadline.filter(|_| self.has_resources)
    }

    /// Moves to the newest state.
    fn apply_pending(&mut self) {
        let pending = self.cache.subscriber.take();
        // Only the state that the client has now can show which of its rings are about to change their size.
        let mut previous = Vec::new();
        if self.cache.client.has(Limitation::ResizesEarly) {
            let routed = self.order.published().keys();
            let changed = routed.filter(|service| pending.is_all || pending.services.contains(service));
            previous.extend(changed.map(|service| self.cache.snapshot(service).resources));
        }
        if pending.is_all {
            self.cache.invalidate_beyond(0);
        }
        pending.services.iter().for_each(|name| self.cache.invalidate(name));
        for dirty in &mut self.dirty {
            dirty.is_all |= pending.is_all;
            dirty.services.extend(pending.services.iter().cloned());
        }
        for old in previous {
            let new = self.cache.snapshot(old.view.service.name()).resources;
            self.resizes.begin(old, &new);
        }
    }

    /// Handles a request: records its ACK or NACK and updates the subscriptions.
    fn handle_request(&mut self, request: XdsRequest) -> Result<(), Status> {
        if let Some(node) = request.node.as_ref().filter(|_| !self.has_node) {
            self.has_node = true;
            self.cache.set_node(node);
            let client = &self.cache.client;
            self.uses_vhds = V::IS_DELTA && client.is_envoy && !client.has(Limitation::NoVirtualHosts);
            let hashes_ids = !client.has(Limitation::NoIdHashing) && !client.has(Limitation::OtherRing);
            let program = format!("{} {}", node.user_agent_name, libraries::version(node));
            self.client.name(&node.id, &program, hashes_ids);
        }
        self.in_flight.take_if(|(nonce, _)| request.nonce == nonce.to_string());
        let Some(kind) = Kind::of(&request.url) else {
            // These responses are not queued behind others, so that the queue stays bounded.
            if request.nonce.is_empty() && self.unsent.is_empty() {
                self.nonces += 1;
                self.unsent.push_back(XdsResponse {
                    url: request.url,
                    nonce: self.nonces,
                    ..Default::default()
                });
            }
            return Ok(());
        };
        let subscriptions = &mut self.subscriptions[kind as usize];
        // A client that has reconnected may repeat a nonce of its previous stream in its first request.
        let is_current_nonce = (subscriptions.has_begun && !request.nonce.is_empty())
            .then(|| request.nonce == subscriptions.nonce.to_string());
        if let Some(nonce) = is_current_nonce.and(request.nonce.parse().ok()) {
            self.pacing.answered(kind, nonce);
            self.rejections.answered(kind, nonce, request.nack.is_none(), Instant::now());
            if let Some(why) = &request.nack {
                self.client.record_nack(kind.name(), why);
                // The previous clusters stay in use, so they need endpoints again.
                self.dirty[Kind::Assignment as usize].is_all |= kind == Kind::Cluster;
            }
        }
        match (is_current_nonce, &request.nack) {
            (Some(true), Some(_)) => subscriptions.is_accepted = false,
            (Some(true), None) => {
                subscriptions.is_accepted = true;
                if !self.rejections.has(kind) {
                    self.client.record_ack(kind.name());
                }
            }
            // The nonce is stale. In the state-of-the-world protocol, ignore the request: the client will
            // send all its names again after the latest response.
            (Some(false), _) if !V::IS_DELTA => return Ok(()),
            _ => {}
        }
        let is_resuming = matches!(request.names, Names::Full { has_resources: true, .. });
        let change = match request.names {
            Names::Full { names, .. } => subscriptions.replace(names),
            Names::Changed { subscribe, unsubscribe, initial_versions } => {
                if !subscriptions.has_begun {
                    // A cluster that has changed waits for its endpoints, even for unchanged ones. The change may have
                    // arrived on the previous stream, so all endpoints are sent again.
                    let parse = |version: String| match kind {
                        Kind::Assignment => 0,
                        _ => u64::from_str_radix(&version, 16).unwrap_or(0),
                    };
                    subscriptions.sent =
                        initial_versions.into_iter().map(|(name, text)| (name, parse(text))).collect();
                }
                subscriptions.change(subscribe, unsubscribe)
            }
        };
        let change = change.map_err(|TooManyNames| {
            let message =
                format!("a client may subscribe to at most {NAMES_MAX} {} resources by name", kind.name());
            Status::new(Code::ResourceExhausted, message)
        })?;
        if change.is_first && is_resuming && kind == Kind::Assignment {
            subscriptions.sent.extend(subscriptions.names.iter().map(|name| (name.clone(), 0)));
        }
        self.has_resources |= change.is_first && (is_resuming || !subscriptions.sent.is_empty());
        self.client.record_subscriptions(kind.name(), subscriptions.names.len());
        if kind == Kind::Route && change.is_first {
            // An Envoy that has whole routes from an older member would drop them before it has any virtual host.
            let held = subscriptions.sent.get(ALL_ROUTES);
            self.uses_vhds &= held.is_none_or(|version| *version == virtual_hosts::configuration().version);
        }
        // Envoy drops the virtual hosts with the last listener that uses them, and subscribes again for a new one.
        if kind == Kind::VirtualHost && change.is_new && !change.is_first {
            subscriptions.sent.clear();
        }
        // A new service, or a new name for a ring's endpoints, must not cost the client's other services anything.
        if kind == Kind::Assignment
            && !change.is_first
            && let Some(services) = self.update_named(&change.names)
        {
            self.dirty[kind as usize].services.extend(services);
            return Ok(());
        }
        if change.is_first || change.is_new {
            self.dirty[kind as usize].is_all = true;
        }
        if change.is_first || (change.is_new && !V::IS_DELTA) {
            self.due.insert(kind);
        }
        if change.is_first
            && is_resuming
            && kind == Kind::Cluster
            && self.subscriptions[kind as usize].is_wildcard
        {
            self.resume_deadline = Some(Instant::now() + RESUME_TIMEOUT);
        }
        let [clusters, assignments, ..] = &mut self.subscriptions;
        if assignments.has_begun && self.resume_deadline.take().is_some() {
            clusters
                .sent
                .extend(assignments.names.iter().map(|name| (AssignmentName::parse(name).cluster, 0)));
        }
        if change.is_first || change.is_new {
            self.check_access(change.is_first)?;
        }
        Ok(())
    }

    /// Records whether the client still names the services of the assignments `names`, and returns those services.
    /// Returns `None` if the change needs a full [check](Self::check_access).
    fn update_named(&mut self, names: &[String]) -> Option<Vec<ServiceName>> {
        let [clusters, assignments, _, listeners, routes, _] = &self.subscriptions;
        let services: Vec<_> = names.iter().map(|name| service_of(name)).collect::<Option<_>>()?;
        for service in &services {
            let by_name =
                [clusters, assignments, routes].into_iter().flat_map(|kind| kind.of_service(service));
            let is_named = by_name.chain(clusters.sent_of_service(service)).any(|name| name != ALL_ROUTES);
            if is_named == self.cache.named.contains(service) {
                continue;
            }
            // Only a wildcard stream goes on whatever it names.
            if !clusters.is_wildcard || !listeners.names.is_empty() {
                return None;
            }
            if is_named {
                self.cache.named.insert(service.clone());
            } else {
                self.cache.named.remove(service);
                self.client.retain_warnings(&self.cache.named);
            }
        }
        Some(services)
    }

    /// Ends the stream if the client may read nothing that it asks for. The client then reports the denial, and
    /// keeps what it has. If it may read a part, the stream goes on, and only requests for the rest fail.
    fn check_access(&mut self, is_first: bool) -> Result<(), Status> {
        let [clusters, assignments, _, listeners, routes, _] = &self.subscriptions;
        let names =
            clusters.sent.keys().chain(&clusters.names).chain(&assignments.names).chain(&routes.names);
        let named = names.filter(|name| *name != ALL_ROUTES).filter_map(|name| service_of(name));
        let named = named.chain(listeners.names.iter().filter_map(|name| target(name))).collect();
        self.client.retain_warnings(&named);
        self.cache.named = named;
        // A wildcard stream outlives the last service that it may read.
        let is_wildcard = clusters.is_wildcard || routes.names.contains(ALL_ROUTES);
        if is_wildcard && !is_first {
            Ok(())
        } else {
            self.cache.check_access(is_wildcard).map_err(to_status)
        }
    }

    /// Builds and queues the responses that bring the client up to date. Changes that could make its requests
    /// fail, such as a route to a cluster that it does not have yet, are left for a later call.
    fn build_responses(&mut self) {
        let now = Instant::now();
        self.paused_until.take_if(|turn| *turn <= now);
        self.resume_deadline.take_if(|deadline| *deadline <= now);
        self.grace_deadline.take_if(|deadline| *deadline <= now);
        if self.resume_deadline.or(self.held_until()).is_some() {
            return;
        }
        let is_idle = self.pacing.is_ready(now);
        if is_idle {
            let resized = self.resizes.advance();
            for kind in [Kind::Cluster, Kind::Assignment, Kind::Route] {
                self.dirty[kind as usize].services.extend(resized.iter().cloned());
            }
        }
        // During a resize, a newer state would change the ring to which the calls are moving.
        if is_idle && !self.resizes.is_in_progress() && self.paused_until.is_none() {
            self.apply_pending();
        }
        let [_, assignments, .., routes, hosts] = &self.subscriptions;
        // A slow client has not yet had the chance to give up an outdated name.
        if self.pacing.last_answered >= self.nonces {
            let overdue = self.order.take_overdue(&assignments.names, now);
            self.dirty[Kind::Assignment as usize].services.extend(overdue);
        }
        let are_routes_accepted = [routes, hosts].iter().all(|kind| kind.is_accepted || kind.nonce == 0);
        let expired = self.order.expire(now, are_routes_accepted);
        self.dirty[Kind::Cluster as usize].services.extend(expired);
        for (kind, name) in self.rejections.take_due(now) {
            self.subscriptions[kind as usize].sent.entry(name).and_modify(|version| *version = 0);
            self.dirty[kind as usize].is_all = true;
        }
        for kind in Kind::ALL {
            let mut dirty = std::mem::take(&mut self.dirty[kind as usize]);
            if kind == Kind::VirtualHost {
                self.respond_with_hosts(&dirty);
                continue;
            }
            if kind == Kind::Route {
                if !self.update_routes(&mut dirty, is_idle, now) {
                    self.dirty[kind as usize] = dirty;
                    break;
                }
                let hosts = &mut self.dirty[Kind::VirtualHost as usize];
                hosts.is_all |= dirty.is_all;
                hosts.services.clone_from(&dirty.services);
            }
            let (names, candidates_for_removal) = self.names(kind, &dirty, now);
            self.respond(kind, names, candidates_for_removal);
        }
        // Drop the snapshots of services that the client no longer uses, once they are the majority.
        let used: usize = self.subscriptions.iter().map(|subscriptions| subscriptions.sent.len()).sum();
        self.cache.invalidate_beyond(2 * (used + self.order.published().len()) + 64);
    }

    /// Updates the routes to send to the client, and returns whether an RDS response may be sent now.
    ///
    /// `dirty` lists the services that have changed. This function adds the services whose routes were held
    /// back earlier. New routes are held back until the client has the xDS clusters that they refer to. `is_idle`
    /// says whether it has acknowledged all earlier responses.
    fn update_routes(&mut self, dirty: &mut ChangedServices, is_idle: bool, now: Instant) -> bool {
        let [clusters, assignments, secrets, _, routes, _] = &self.subscriptions;
        // An Envoy that reconnects while a cluster waits for its endpoints requests no clusters until it has those. With
        // another bootstrap file, it may have static clusters and never request any.
        let is_blocked = self.cache.client.is_envoy && self.has_resources && !clusters.has_begun;
        if is_blocked && self.cache.has_generated_bootstrap {
            return false;
        }
        let wants_all = routes.names.contains(ALL_ROUTES);
        dirty.services.extend(self.order.take_waiting());
        if dirty.is_all {
            let named = routes.names.iter().filter_map(|name| name.parse().ok());
            dirty.services.extend(named.chain(self.order.published().keys().cloned()));
            if wants_all {
                dirty.services.extend(self.cache.covered_services());
            }
        }
        for service in &dirty.services {
            let is_named = routes.of_service(service).any(|name| name != ALL_ROUTES);
            let may_be_subscribed = is_named || (wants_all && self.cache.covers(service));
            let snapshot = may_be_subscribed.then(|| self.cache.snapshot(service));
            let Some(snapshot) = snapshot.filter(|snapshot| is_named || snapshot.is_listed) else {
                self.order.withdraw(service);
                self.resizes.remove(service);
                continue;
            };
            let routing = self.resizes.routing(&snapshot.resources);
            let secret_names = security::secret_names(&snapshot.resources.view);
            let has_secrets = secret_names.iter().all(|name| secrets.sent.contains_key(*name));
            // A user's own cluster takes the place of ours, and has the bare name.
            let has_clusters = routing.clusters.iter().all(|cluster| {
                has_secrets && assignments.sent.contains_key(&snapshot.resources.assignment_name(cluster))
                    || assignments.sent.contains_key(cluster)
            });
            let is_racy = self.cache.client.has(Limitation::RacesWithNewCluster);
            let is_ready = if is_racy && self.order.published().contains_key(service) {
                !self.order.announce(service, &routing) && has_clusters && is_idle
            } else {
                // A client that reconnects is serving, and may request its routes before its endpoints.
                let uses_endpoints = assignments.has_begun || self.has_resources;
                has_clusters || !(clusters.is_wildcard && uses_endpoints && snapshot.is_listed)
            };
            self.order.offer(service, Published { routing, is_among_all: snapshot.is_listed }, is_ready, now);
        }
        !self.order.holds_routes(now)
    }

    /// Queues the virtual hosts whose routes have changed.
    fn respond_with_hosts(&mut self, dirty: &ChangedServices) {
        let [.., routes, hosts] = &self.subscriptions;
        // A client that reconnects may request the hosts first, and no routes are published until it requests those.
        if !self.uses_vhds || !hosts.has_begun || !routes.names.contains(ALL_ROUTES) {
            return;
        }
        let mut candidates: Vec<String> = dirty.services.iter().map(virtual_hosts::name).collect();
        if dirty.is_all {
            candidates.extend(self.order.published().keys().map(virtual_hosts::name));
            candidates.extend(hosts.sent.keys().cloned());
            candidates.push(virtual_hosts::PLACEHOLDER.into());
        }
        let exists = |name: &&String| virtual_hosts::resource(&self.order, name).is_some();
        let names = candidates.iter().filter(exists).cloned().collect();
        self.respond(Kind::VirtualHost, names, candidates);
    }

    /// Returns two collections of resource names for the next response of type `kind`:
    /// - the resources that the client should have and that may have changed;
    /// - resources that were already sent and may now be obsolete. The caller must remove each of these from
    ///   the client, unless it is also in the first collection.
    fn names(
        &mut self,
        kind: Kind,
        dirty: &ChangedServices,
        now: Instant,
    ) -> (BTreeSet<String>, Vec<String>) {
        let subscribed = &self.subscriptions[kind as usize];
        let (mut names, mut held) = (BTreeSet::new(), Vec::new());
        if dirty.is_all {
            names.clone_from(&subscribed.names);
            held.extend(subscribed.sent.keys().cloned());
        } else if kind == Kind::Listener {
            let is_dirty =
                |name: &&String| target(name).is_some_and(|service| dirty.services.contains(&service));
            names.extend(subscribed.names.iter().filter(is_dirty).cloned());
        } else if kind != Kind::Secret {
            names.extend(dirty.services.iter().flat_map(|service| subscribed.of_service(service)));
        }
        if kind == Kind::Route && self.order.take_change() && subscribed.names.contains(ALL_ROUTES) {
            names.insert(ALL_ROUTES.into());
        }
        if kind == Kind::Cluster && subscribed.is_wildcard {
            let mut services = dirty.services.clone();
            if dirty.is_all {
                let sent = subscribed.sent.keys().filter_map(|name| ClusterName::parse(name));
                services
                    .extend(self.cache.covered_services().into_iter().chain(sent.map(|name| name.service)));
            }
            for service in &services {
                let snapshot = self.cache.covers(service).then(|| self.cache.snapshot(service));
                let listed = snapshot.filter(|snapshot| snapshot.is_listed);
                for name in listed.iter().flat_map(|snapshot| snapshot.resources.cluster_names()) {
                    self.order.reinstate(name);
                    names.insert(name.clone());
                }
                let may_be_routed = listed.is_some() || self.order.published().contains_key(service);
                for name in subscribed.sent_of_service(service) {
                    if !names.contains(&name) && self.order.keeps(&name, may_be_routed, now) {
                        names.insert(name.clone());
                    }
                    held.push(name);
                }
            }
        }
        (names, held)
    }

    /// Charges an update of the assignment `name` to its service, and pauses this stream if that service is busy.
    fn charge_pacer(&mut self, name: &str, bytes: usize) {
        let Some(service) = service_of(name) else { return };
        let resources = self.cache.snapshot(&service).resources;
        if resources.view.is_denied {
            return;
        }
        let bytes = bytes + resources.take_build_cost();
        if let Some(turn) = self.cache.directory.pacer().reserve(Api::Xds, &service, bytes) {
            self.paused_until.get_or_insert(turn);
        }
    }

    /// Queues a response of type `kind`, unless the client is up to date. `names` lists the resources to send
    /// if they have changed. `removed` lists the resources to remove unless they are in `names`. Both come
    /// from [`Self::names`].
    fn respond(&mut self, kind: Kind, mut names: BTreeSet<String>, mut removed: Vec<String>) {
        let is_due = self.due.remove(&kind);
        let is_whole = !V::IS_DELTA && kind.requires_full_state();
        let is_one_by_one = self.cache.client.has(Limitation::CrashesOnBatches) && kind == Kind::Assignment;
        let subscriptions = &mut self.subscriptions[kind as usize];
        removed.retain(|name| !names.contains(name) && subscriptions.sent.remove(name).is_some());
        if kind == Kind::Assignment {
            names.retain(|name| !self.is_deferred(name));
        }
        let reads_files = self.cache.client.is_envoy && matches!(kind, Kind::Cluster | Kind::Secret);
        let (mut resources, mut changed) = (Vec::<Named>::new(), BTreeSet::new());
        let is_paced = kind == Kind::Assignment && !is_due;
        let first_examined = names.first().filter(|_| is_paced).cloned();
        for name in names {
            let Some(resource) = self.resource(kind, &name) else {
                removed.push(name);
                continue;
            };
            let sent = self.subscriptions[kind as usize].sent.insert(name.clone(), resource.version);
            if sent != Some(resource.version) {
                changed.insert(name.clone());
                if kind == Kind::Cluster {
                    self.resend_endpoints(&name);
                } else if is_paced {
                    self.charge_pacer(&name, resource.value.len());
                }
            } else if V::IS_DELTA || !is_due || is_one_by_one {
                continue;
            }
            resources.push((name, resource));
        }
        // A change that leaves the endpoints as they are, such as one of metadata, still wakes every subscriber.
        if let Some(name) = first_examined.filter(|_| changed.is_empty()) {
            self.charge_pacer(&name, 0);
        }
        let needs_endpoints = kind == Kind::Cluster && !changed.is_empty();
        let reports_removals = V::IS_DELTA || is_whole;
        if resources.is_empty() && (removed.is_empty() || !reports_removals) && !is_due {
            return;
        }
        let parts = if is_whole {
            let all: Vec<String> = self.subscriptions[kind as usize].sent.keys().cloned().collect();
            let with_resource = |name: String| self.resource(kind, &name).map(|resource| (name, resource));
            vec![all.into_iter().filter_map(with_resource).collect()]
        } else if kind == Kind::VirtualHost {
            // Envoy opens its port after the first message.
            vec![resources]
        } else if is_one_by_one && !resources.is_empty() {
            resources.into_iter().map(|resource| vec![resource]).collect()
        } else {
            split_into_messages(resources)
        };
        for resources in parts {
            self.nonces += 1;
            for (name, _) in resources.iter().filter(|(name, _)| reads_files && changed.contains(name)) {
                self.rejections.sent(kind, name.clone(), self.nonces);
            }
            let removed = std::mem::take(&mut removed);
            self.unsent.push_back(XdsResponse {
                url: kind.url().into(),
                nonce: self.nonces,
                resources,
                removed,
            });
        }
        let subscriptions = &mut self.subscriptions[kind as usize];
        (subscriptions.nonce, subscriptions.is_accepted) = (self.nonces, false);
        self.pacing.expect(kind, self.nonces);
        // A newer state could rename the endpoints before the client has any, again and again.
        if needs_endpoints {
            self.pacing.expect(Kind::Assignment, self.nonces);
        }
    }

    /// Schedules a cluster's endpoints to be sent again. After a cluster changes, Envoy does not use the new
    /// configuration until it has received the cluster's endpoints again.
    fn resend_endpoints(&mut self, cluster: &str) {
        let Some(ClusterName { service, .. }) = ClusterName::parse(cluster) else { return };
        let name = self.cache.snapshot(&service).resources.assignment_name(cluster);
        if let Some(version) = self.subscriptions[Kind::Assignment as usize].sent.get_mut(&name) {
            *version = 0;
            self.dirty[Kind::Assignment as usize].services.insert(service);
        }
    }

    /// Returns whether the update of the assignment `name` [must wait](UpdateOrder::defers).
    fn is_deferred(&mut self, name: &str) -> bool {
        let Some(service) = service_of(name) else { return false };
        // A client may apply nothing else until it has a name that it has requested.
        let is_held = self.subscriptions[Kind::Assignment as usize].sent.contains_key(name);
        let can_move_on = !self.rejections.has_cluster(&AssignmentName::parse(name).cluster);
        let is_outdated = self.cache.snapshot(&service).resources.is_outdated(name);
        self.order.defers(name, is_held && can_move_on && is_outdated)
    }

    /// Returns a resource, or `None` for a malformed name. A service that is not registered yet yields an
    /// empty resource.
    fn resource(&mut self, kind: Kind, name: &str) -> Option<Arc<Resource>> {
        let value = match kind {
            Kind::Listener => {
                let service = target(name)?;
                routes::listener(name, &service, self.cache.snapshot(&service).resources.view.refusal())
                    .encode_to_vec()
            }
            Kind::Secret => security::secret(&self.cache.client, name, self.rejections.is_respelled(name))?
                .encode_to_vec(),
            Kind::VirtualHost => virtual_hosts::resource(&self.order, name)?,
            Kind::Route if name == ALL_ROUTES && self.uses_vhds => virtual_hosts::configuration().value,
            Kind::Route if name == ALL_ROUTES => {
                let listed = self.order.published().values().filter(|published| published.is_among_all);
                routes::configuration(name, listed.map(|published| &published.routing.among_all[..]))
            }
            Kind::Route => {
                let published = self.order.published().get(&name.parse::<ServiceName>().ok()?)?;
                routes::configuration(name, [&published.routing.alone[..]])
            }
            Kind::Cluster => {
                return self.resources_of(&ClusterName::parse(name)?.service, name).cluster(name);
            }
            Kind::Assignment => {
                let service = service_of(name)?;
                let cluster = AssignmentName::parse(name).cluster;
                let resources = self.resources_of(&service, &cluster);
                self.client.record_warnings(service, resources.warnings());
                let assignment = resources.assignment(name);
                // Its twin has the same instances, which must not count twice.
                if !is_fallback(&cluster) {
                    self.client.left_out(&cluster, assignment.left_out);
                }
                return Some(assignment);
            }
        };
        Some(Arc::new(value.into()))
    }

    /// Returns the version of `service` from which its cluster `cluster` is built.
    fn resources_of(&mut self, service: &ServiceName, cluster: &str) -> Arc<ServiceResources> {
        self.resizes.previous(service, cluster).unwrap_or_else(|| self.cache.snapshot(service).resources)
    }
}
