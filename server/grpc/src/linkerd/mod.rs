//! Linkerd's Destination and OutboundPolicies APIs, served on the client port.
//!
//! They give a Linkerd proxy the instances of a service and the policy for calling them. This is not a full
//! control plane: it has no identity service and no inbound policies. [`names`] parses the proxy's targets, `view`
//! selects their endpoints, and `policies` and `matches` build outbound policies.
//!
//! The first response on a stream lists all instances, because a proxy that reconnects replaces its previous
//! endpoints with that response.

mod matches;
pub mod names;
mod policies;
mod view;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use futures_util::stream::{BoxStream, StreamExt, once, pending, unfold};
use linkerd2_proxy_api::destination::destination_server::Destination;
use linkerd2_proxy_api::destination::update::Update as Change;
use linkerd2_proxy_api::destination::{
    AddrSet, DestinationProfile, GetDestination, NoEndpoints, Update, WeightedAddrSet,
};
use linkerd2_proxy_api::net::TcpAddress;
use linkerd2_proxy_api::outbound::outbound_policies_server::OutboundPolicies;
use linkerd2_proxy_api::outbound::{OutboundPolicy, TrafficSpec, traffic_spec};
use quorate_core::access::acl::Identity;
use quorate_core::error::Error;
use quorate_core::operations::request::Consistency;
use quorate_core::registry::{Service, ServiceName};
use quorate_discovery::Directory;
use quorate_discovery::directory::pacing::Api;
use tokio::sync::watch;
use tonic::{Request, Response, Status};

use self::names::{Name, Target};
use self::view::{Endpoints, View, has_address};
use crate::caller::{ServiceContext, to_status};

/// Implements the `Destination` and `OutboundPolicies` gRPC services. Cheap to clone.
#[derive(Clone, Debug)]
pub struct LinkerdService {
    pub(crate) context: ServiceContext,
}

/// One proxy's subscription to a service.
struct Subscription {
    directory: Directory,
    identities: Vec<Identity>,
    services: watch::Receiver<Arc<Service>>,
}

/// A subscription to the outbound policy of a target.
struct PolicyWatch {
    subscription: Subscription,
    target: Target,
    /// The target as the proxy wrote it.
    path: String,
}

impl LinkerdService {
    /// Waits until this member's registry is up to date. A lagging member could report a service as having no
    /// instances, and the proxy would then stop sending traffic to it.
    async fn wait_current(&self) -> Result<(), Status> {
        let waited = self.context.discovery.directory().wait_fresh(Consistency::Linearizable).await;
        waited.map(drop).map_err(to_status)
    }

    /// Subscribes to a service that the caller may read. An unknown service is treated as having no instances yet.
    fn follow(&self, name: &ServiceName, identities: Vec<Identity>) -> Result<Subscription, Status> {
        let directory = self.context.discovery.directory().clone();
        directory.check_access(&directory.service(name), &identities).map_err(to_status)?;
        Ok(Subscription { services: directory.subscribe(name), directory, identities })
    }

    /// Returns the view of the instance at `address`, if the caller may read one. Of several services at one address,
    /// one with an identity is preferred.
    fn instance_at(&self, address: SocketAddr, identities: &[Identity]) -> Option<View> {
        let directory = self.context.discovery.directory();
        let mut services =
            Vec::from_iter(directory.services_at(address.ip()..=address.ip()).map(|(_, service)| service));
        services
            .retain(|service| service.entries().iter().any(|entry| has_address(&entry.instance, address)));
        services.sort_by_key(|service| service.identity().is_none());
        services.into_iter().find_map(|service| View::new(directory, service, identities).at_address(address))
    }

    async fn watch_policy(&self, request: Request<TrafficSpec>) -> Result<PolicyWatch, Status> {
        self.wait_current().await?;
        let (message, identities) = self.context.open(request, |_| &[])?;
        let path = match message.target {
            Some(traffic_spec::Target::Authority(authority)) => authority,
            Some(traffic_spec::Target::Addr(address)) => address_of(&address)?.to_string(),
            None => return Err(to_status(Error::bad_arguments("the request's target field is missing"))),
        };
        let target = Target::parse(&path).map_err(to_status)?;
        let service = match &target {
            Target::Service(name) => name.service.clone(),
            Target::Address(address) => self
                .instance_at(*address, &identities)
                .ok_or_else(|| no_instance(&path))?
                .service
                .name()
                .clone(),
        };
        Ok(PolicyWatch { subscription: self.follow(&service, identities)?, target, path })
    }
}

impl Subscription {
    /// Waits for a newer version. Returns `None` when the member shuts down.
    async fn changed(&mut self) -> Option<()> {
        /// Each proxy has its own view, which costs about as much for an instance as sending this many bytes.
        const INSTANCE_BYTES: usize = 4 << 10;
        let service = self.services.borrow().clone();
        self.directory
            .pacer()
            .wait(Api::Linkerd, service.name(), service.entries().len() * INSTANCE_BYTES)
            .await;
        self.services.changed().await.ok()
    }

    /// Returns the service's current version.
    fn view(&mut self) -> View {
        let service = self.services.borrow_and_update().clone();
        View::new(&self.directory, service, &self.identities)
    }

    /// Waits for the next update of the endpoints of `name`. `sent` holds those that the proxy has, and is `None`
    /// before the first update. Returns `None` when the member shuts down.
    async fn next_change(
        &mut self,
        name: &Name,
        sent: &mut Option<Endpoints>,
    ) -> Option<Result<Change, Error>> {
        loop {
            let view = self.view().at_port(name.port);
            let now = view.endpoints(name);
            if now.is_empty() {
                // The service may only look empty, because of a denial or a recent restore.
                let access = self.directory.check_access(&view.service, &self.identities);
                if let Err(error) = access.and_then(|()| self.directory.check_absence()) {
                    return Some(Err(error));
                }
            }
            if let Some(change) = change(&name.service, sent, now) {
                return Some(Ok(change));
            }
            self.changed().await?;
        }
    }
}

impl PolicyWatch {
    /// Returns the current policy, or `None` if the target is an instance that has left.
    fn current(&mut self) -> Option<OutboundPolicy> {
        let view = self.subscription.view();
        match &self.target {
            Target::Service(name) => Some(policies::of_service(&view.at_port(name.port), name, &self.path)),
            Target::Address(address) => Some(policies::of_instance(&view.at_address(*address)?)),
        }
    }
}

/// Returns the next step from `sent` towards `now`, if there is one, and applies it to `sent`. An update can add or
/// remove endpoints, but not both, and additions go first.
fn change(service: &ServiceName, sent: &mut Option<Endpoints>, now: Endpoints) -> Option<Change> {
    if now.is_empty() {
        // The update says that the service exists, because the proxy would otherwise fall back to DNS.
        let is_new = sent.replace(now).is_none_or(|earlier| !earlier.is_empty());
        return is_new.then_some(Change::NoEndpoints(NoEndpoints { exists: true }));
    }
    let sent = sent.get_or_insert_default();
    let is_new = |(address, endpoint): &(&SocketAddr, &_)| sent.get(address) != Some(*endpoint);
    let addrs: Vec<_> = now.iter().filter(is_new).map(|(_, endpoint)| endpoint.clone()).collect();
    if !addrs.is_empty() {
        sent.extend(now);
        let labels = [("service", service.service()), ("namespace", service.namespace())];
        let metric_labels = labels.map(|(label, value)| (label.to_owned(), value.to_owned())).into();
        return Some(Change::Add(WeightedAddrSet { addrs, metric_labels }));
    }
    let gone = sent.keys().filter(|address| !now.contains_key(address));
    let addrs: Vec<TcpAddress> = gone.map(|address| (*address).into()).collect();
    *sent = now;
    (!addrs.is_empty()).then_some(Change::Remove(AddrSet { addrs }))
}

/// On NOT_FOUND, the proxy falls back to the destination profile.
fn no_instance(address: &str) -> Status {
    Status::not_found(format!("no service instance is registered at {address}"))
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
        let subscription = self.follow(&name.service, identities)?;
        let changes = unfold((subscription, name, None), |(mut subscription, name, mut sent)| async move {
            let change = subscription.next_change(&name, &mut sent).await?;
            let update = change.map(|change| Update { update: Some(change) }).map_err(to_status);
            Some((update, (subscription, name, sent)))
        });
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
        let mut profile = DestinationProfile::default();
        match target {
            Target::Service(Name { service, .. }) => {
                let directory = self.context.discovery.directory();
                directory.check_access(&directory.service(&service), &identities).map_err(to_status)?;
                profile.fully_qualified_name = format!("{}.svc", service.host());
            }
            Target::Address(address) => {
                profile.endpoint =
                    self.instance_at(address, &identities).and_then(|view| view.sole_endpoint());
            }
        }
        // The profile never changes, but keep the stream open: the proxy treats its end as an error.
        Ok(Response::new(Box::pin(once(async { Ok(profile) }).chain(pending()))))
    }
}

#[tonic::async_trait]
impl OutboundPolicies for LinkerdService {
    async fn get(&self, request: Request<TrafficSpec>) -> Result<Response<OutboundPolicy>, Status> {
        let mut watch = self.watch_policy(request).await?;
        watch.current().map(Response::new).ok_or_else(|| no_instance(&watch.path))
    }

    type WatchStream = BoxStream<'static, Result<OutboundPolicy, Status>>;

    async fn watch(&self, request: Request<TrafficSpec>) -> Result<Response<Self::WatchStream>, Status> {
        let mut watch = self.watch_policy(request).await?;
        let first = watch.current().ok_or_else(|| no_instance(&watch.path))?;
        let changes = unfold((watch, first.clone()), |(mut watch, sent)| async move {
            loop {
                watch.subscription.changed().await?;
                // An instance that has left keeps its last policy, so that its address is not called in plaintext.
                if let Some(now) = watch.current().filter(|now| *now != sent) {
                    return Some((Ok(now.clone()), (watch, now)));
                }
            }
        });
        Ok(Response::new(Box::pin(once(async { Ok(first) }).chain(changes))))
    }
}
