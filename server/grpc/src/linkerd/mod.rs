//! Linkerd's Destination and OutboundPolicies APIs, served on the client port. This is a preview feature.
//!
//! They give a Linkerd proxy the instances of a service and the policy for calling them. This is not a full
//! control plane: it has no identity service and no inbound policies. [`names`] parses the proxy's targets,
//! and [`policies`] builds outbound policies.
//!
//! The first response on a stream lists all instances, because a proxy that reconnects replaces its previous
//! endpoints with that response.

pub mod names;
pub mod policies;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use futures_util::stream::{BoxStream, unfold};
use linkerd2_proxy_api::destination::destination_server::Destination;
use linkerd2_proxy_api::destination::update::Update as Change;
use linkerd2_proxy_api::destination::{
    AddrSet, DestinationProfile, GetDestination, NoEndpoints, Update, WeightedAddr, WeightedAddrSet,
};
use linkerd2_proxy_api::net::TcpAddress;
use linkerd2_proxy_api::outbound::outbound_policies_server::OutboundPolicies;
use linkerd2_proxy_api::outbound::{OutboundPolicy, TrafficSpec, traffic_spec};
use quorate_core::access::acl::Identity;
use quorate_core::error::Error;
use quorate_core::operations::request::Consistency;
use quorate_core::registry::locality::Locale;
use quorate_core::registry::{Entry, Policy, Service, ServiceName};
use tokio::sync::watch;
use tonic::{Request, Response, Status};

use self::names::Target;
use self::policies::{CallTarget, outbound};
use crate::caller::{ServiceContext, to_status};

/// The factor by which instance weights are scaled for Linkerd. Linkerd's own control plane sends this value
/// for an endpoint of weight 1.
const WEIGHT: u32 = 10_000;
/// The total weight that is divided among a service's endpoints when its traffic is split between application
/// versions. Each endpoint gets a part in proportion to its share of the traffic.
const SPLIT_WEIGHT: f64 = 1e8;

/// Implements the `Destination` and `OutboundPolicies` gRPC services. Cheap to clone.
#[derive(Clone, Debug)]
pub struct LinkerdService {
    context: ServiceContext,
}

/// The addresses of the serving instances, with their weights.
type Endpoints = BTreeMap<SocketAddr, u32>;

/// One proxy's subscription to a service.
struct Subscription {
    frontend: LinkerdService,
    name: ServiceName,
    identities: Vec<Identity>,
    services: watch::Receiver<Arc<Service>>,
}

impl LinkerdService {
    pub fn new(context: ServiceContext) -> LinkerdService {
        LinkerdService { context }
    }

    /// Subscribes to changes of a service. An unknown service is treated as having no instances yet.
    fn follow(&self, name: ServiceName, identities: Vec<Identity>) -> Subscription {
        let services = self.context.discovery.subscribe(&name);
        Subscription { frontend: self.clone(), name, identities, services }
    }

    /// Waits until this member's registry is up to date. A lagging member could report a service as having no
    /// instances, and the proxy would then stop sending traffic to it.
    async fn wait_current(&self) -> Result<(), Status> {
        let waited = self.context.discovery.wait_directory(Consistency::Linearizable).await;
        waited.map(drop).map_err(to_status)
    }

    /// Fails if `target` names a service that the caller may not read.
    fn check_access(&self, target: &Target, identities: &[Identity]) -> Result<(), Status> {
        let Target::Service(name) = target else { return Ok(()) };
        let discovery = &self.context.discovery;
        discovery.check_access(&discovery.service(name), identities).map_err(to_status)
    }

    fn policy(&self, name: &ServiceName, identities: &[Identity]) -> Policy {
        let discovery = &self.context.discovery;
        discovery.effective_policy(&discovery.service(name), identities)
    }

    /// Returns the service and weight of the instance at `address`, if the caller may read that instance.
    fn instance_at(&self, address: SocketAddr, identities: &[Identity]) -> Option<(ServiceName, u32)> {
        let discovery = &self.context.discovery;
        discovery.services().into_iter().find_map(|service| {
            let policy = self.policy(service.name(), identities);
            let entries = discovery.visible(service.name(), service.entries(), identities);
            let weight = entries.iter().find_map(|entry| {
                (entry.instance.socket_address(&policy.port) == Some(address))
                    .then_some(entry.instance.weight)
            });
            weight.map(|weight| (service.name().clone(), weight))
        })
    }

    /// Resolves the destination that a Linkerd proxy asks about (`target`) to a whole service or a single
    /// instance. For a service, `path` is the name that the proxy should pass to `Destination.Get`. Returns
    /// `None` for an address with no registered instance.
    fn call_target(&self, target: Target, path: &str, identities: &[Identity]) -> Option<CallTarget> {
        match target {
            Target::Service(name) => Some(CallTarget::Service(name, path.to_owned())),
            Target::Address(address) => {
                let (name, weight) = self.instance_at(address, identities)?;
                Some(CallTarget::Instance(name, Box::new(weighted(address, scaled(weight)))))
            }
        }
    }

    fn outbound(&self, request: Request<TrafficSpec>) -> Result<(CallTarget, Vec<Identity>), Status> {
        let (message, identities) = self.context.open(request, |_| &[])?;
        let (target, path) = match message.target {
            Some(traffic_spec::Target::Authority(authority)) => {
                (Target::parse(&authority).map_err(to_status)?, authority)
            }
            Some(traffic_spec::Target::Addr(address)) => {
                let address = address_of(&address)?;
                (Target::Address(address), address.to_string())
            }
            None => {
                return Err(to_status(Error::bad_arguments("the request's target field is missing")));
            }
        };
        self.check_access(&target, &identities)?;
        // On NOT_FOUND, the proxy falls back to the destination profile.
        let call_target = self.call_target(target, &path, &identities);
        call_target
            .map(|call_target| (call_target, identities))
            .ok_or_else(|| Status::not_found(format!("no service instance is registered at {path}")))
    }
}

impl Subscription {
    /// Fails if the service only looks empty, because of a denial or a recent restore.
    fn check_empty(&self) -> Result<(), Error> {
        let discovery = &self.frontend.context.discovery;
        discovery.check_access(&discovery.service(&self.name), &self.identities)?;
        discovery.check_absence()
    }

    /// Returns the endpoints of the instances that receive traffic.
    fn endpoints(&mut self) -> Endpoints {
        let service = self.services.borrow_and_update().clone();
        let discovery = &self.frontend.context.discovery;
        let policy = self.frontend.policy(&self.name, &self.identities);
        let seen = discovery.visible(&self.name, service.entries(), &self.identities);
        let has_address = |entry: &Entry| entry.instance.socket_address(&policy.port).is_some();
        let selection = service.select(&policy, &Locale::default(), seen, has_address);
        let is_split = selection.pools.len() > 1;
        let weighted =
            selection.shares(|entry| entry.instance.weight).into_iter().filter_map(|(entry, share)| {
                let weight = if is_split {
                    (share * SPLIT_WEIGHT).round() as u32
                } else {
                    scaled(entry.instance.weight)
                };
                Some((entry.instance.socket_address(&policy.port)?, weight.max(1)))
            });
        weighted.collect()
    }

    /// Computes the next endpoint update for the proxy. `sent` holds the endpoints that the proxy already
    /// has, and is `None` before the first update. Returns the endpoints that the proxy will have afterwards,
    /// and the update itself (`None` if nothing changed).
    fn change(&mut self, sent: Option<&Endpoints>) -> (Endpoints, Option<Change>) {
        let now = self.endpoints();
        let Some(sent) = sent else {
            let change = if now.is_empty() { no_endpoints() } else { self.add(now.clone()) };
            return (now, Some(change));
        };
        let is_same = |(address, weight): &(&SocketAddr, &u32)| sent.get(address) == Some(weight);
        let new: Endpoints =
            now.iter().filter(|one| !is_same(one)).map(|(address, weight)| (*address, *weight)).collect();
        let gone: Vec<TcpAddress> = sent
            .keys()
            .filter(|address| !now.contains_key(address))
            .map(|address| (*address).into())
            .collect();
        let change = match (new.is_empty(), gone.is_empty()) {
            (true, true) => None,
            _ if now.is_empty() => Some(no_endpoints()),
            (false, _) => Some(self.add(new)),
            (true, false) => Some(Change::Remove(AddrSet { addrs: gone })),
        };
        // An update can add or remove endpoints, but not both, and additions go first. After an addition,
        // keep the removed endpoints in the returned set, so that the next call reports their removal.
        let next_sent = match &change {
            Some(Change::Add(_)) => {
                sent.iter().chain(&now).map(|(address, weight)| (*address, *weight)).collect()
            }
            _ => now,
        };
        (next_sent, change)
    }

    fn add(&self, endpoints: Endpoints) -> Change {
        let addrs = endpoints.into_iter().map(|(address, weight)| weighted(address, weight)).collect();
        let labels = [("service", self.name.service()), ("namespace", self.name.namespace())];
        let metric_labels = labels.map(|(label, value)| (label.to_owned(), value.to_owned())).into();
        Change::Add(WeightedAddrSet { addrs, metric_labels })
    }
}

/// Builds the update for a service without instances. The update says that the service exists, because the
/// proxy would otherwise fall back to DNS.
fn no_endpoints() -> Change {
    Change::NoEndpoints(NoEndpoints { exists: true })
}

fn scaled(weight: u32) -> u32 {
    weight.saturating_mul(WEIGHT)
}

fn weighted(address: SocketAddr, weight: u32) -> WeightedAddr {
    WeightedAddr { addr: Some(address.into()), weight, ..WeightedAddr::default() }
}

fn address_of(address: &TcpAddress) -> Result<SocketAddr, Status> {
    let ip = address.ip.and_then(|ip| IpAddr::try_from(ip).ok());
    let port = u16::try_from(address.port).ok();
    let both = ip.zip(port).map(SocketAddr::from);
    both.ok_or_else(|| to_status(Error::bad_arguments("target.addr: not a valid IP address and port")))
}

#[tonic::async_trait]
impl Destination for LinkerdService {
    type GetStream = BoxStream<'static, Result<Update, Status>>;

    async fn get(&self, request: Request<GetDestination>) -> Result<Response<Self::GetStream>, Status> {
        let (message, identities) = self.context.open(request, |_| &[])?;
        let Target::Service(name) = Target::parse(&message.path).map_err(to_status)? else {
            let detail =
                format!("path: {:?} is an address, not a service name; use GetProfile", message.path);
            return Err(to_status(Error::bad_arguments(detail)));
        };
        self.wait_current().await?;
        self.check_access(&Target::Service(name.clone()), &identities)?;
        let subscription = self.follow(name, identities);
        let changes = unfold(
            (subscription, None),
            |(mut subscription, mut sent): (Subscription, Option<Endpoints>)| async move {
                loop {
                    let (next_sent, change) = subscription.change(sent.as_ref());
                    if next_sent.is_empty()
                        && let Err(error) = subscription.check_empty()
                    {
                        return Some((Err(to_status(error)), (subscription, sent)));
                    }
                    sent = Some(next_sent);
                    if let Some(change) = change {
                        return Some((Ok(Update { update: Some(change) }), (subscription, sent)));
                    }
                    // The channel closes when the member shuts down.
                    subscription.services.changed().await.ok()?;
                }
            },
        );
        Ok(Response::new(Box::pin(changes)))
    }

    type GetProfileStream = BoxStream<'static, Result<DestinationProfile, Status>>;

    async fn get_profile(
        &self,
        request: Request<GetDestination>,
    ) -> Result<Response<Self::GetProfileStream>, Status> {
        let (message, identities) = self.context.open(request, |_| &[])?;
        let target = Target::parse(&message.path).map_err(to_status)?;
        self.wait_current().await?;
        self.check_access(&target, &identities)?;
        let profile = match self.call_target(target, &message.path, &identities) {
            Some(CallTarget::Service(name, _)) => DestinationProfile {
                fully_qualified_name: format!("{}.{}.svc", name.service(), name.namespace()),
                ..DestinationProfile::default()
            },
            Some(CallTarget::Instance(_, address)) => {
                DestinationProfile { endpoint: Some(*address), ..DestinationProfile::default() }
            }
            None => DestinationProfile::default(),
        };
        // The profile never changes, but keep the stream open: the proxy treats its end as an error.
        let open_stream = futures_util::StreamExt::chain(
            futures_util::stream::once(async { Ok(profile) }),
            futures_util::stream::pending(),
        );
        Ok(Response::new(Box::pin(open_stream)))
    }
}

#[tonic::async_trait]
impl OutboundPolicies for LinkerdService {
    async fn get(&self, request: Request<TrafficSpec>) -> Result<Response<OutboundPolicy>, Status> {
        self.wait_current().await?;
        let (call_target, identities) = self.outbound(request)?;
        let (CallTarget::Service(name, _) | CallTarget::Instance(name, _)) = &call_target;
        Ok(Response::new(outbound(&call_target, &self.policy(name, &identities))))
    }

    type WatchStream = BoxStream<'static, Result<OutboundPolicy, Status>>;

    async fn watch(&self, request: Request<TrafficSpec>) -> Result<Response<Self::WatchStream>, Status> {
        self.wait_current().await?;
        let (call_target, identities) = self.outbound(request)?;
        let (CallTarget::Service(name, _) | CallTarget::Instance(name, _)) = &call_target;
        let subscription = self.follow(name.clone(), identities);
        let policies = unfold(
            (subscription, None),
            move |(mut subscription, mut sent): (Subscription, Option<OutboundPolicy>)| {
                let call_target = call_target.clone();
                async move {
                    loop {
                        subscription.services.borrow_and_update();
                        let now = outbound(
                            &call_target,
                            &subscription.frontend.policy(&subscription.name, &subscription.identities),
                        );
                        if sent.as_ref() != Some(&now) {
                            sent = Some(now.clone());
                            return Some((Ok(now), (subscription, sent)));
                        }
                        subscription.services.changed().await.ok()?;
                    }
                }
            },
        );
        Ok(Response::new(Box::pin(policies)))
    }
}
