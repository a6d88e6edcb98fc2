//! The `Registry` service: services and their instances.

use std::time::Duration;

use quorate_coordination::client_memory::Backlog;
use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{SessionId, Zxid};
use quorate_core::operations::command::RequestId;
use quorate_core::operations::request::Consistency;
use quorate_core::registry::extensions::{is_reserved_key, reserved_key_error};
use quorate_core::registry::{Filter, Instance, KeyOptions, Service, ServiceIdentity, ServiceName};
use quorate_discovery::checks::CheckResult;
use quorate_discovery::policies::{Expected, PolicyParts};
use quorate_discovery::registrar::{Inheritance, Lifetime, Registered, removed};
use quorate_discovery::reports::{Accepted, Report, Ticket};
use quorate_discovery::{Directory, Discovery};
use quorate_locks::{CallerSession, Granted};
use quorate_proto::convert::consistency_or_default;
use quorate_proto::convert::registry::{health, mode};
use quorate_proto::v1;
use quorate_runtime::tasks::TaskGuard;
use quorate_runtime::weak_table::WeakTable;
use tokio::sync::watch;
use tokio::time::{sleep, sleep_until};
use tonic::{Request, Response, Status};

use super::caller::{ServiceContext, to_status};
use super::large_responses::{Streamed, streaming_replies};
use super::leases;
use super::service_watch::{ServiceWatch, SharedSnapshot};

/// Maximum number of instance health and load reports in one `Report` call.
const REPORTS_MAX: usize = 1000;

/// The `Registry` service.
#[derive(Debug)]
pub struct RegistryService {
    context: ServiceContext,
    snapshots: WeakTable<ServiceName, SharedSnapshot>,
}

impl RegistryService {
    pub fn new(context: ServiceContext) -> RegistryService {
        RegistryService { context, snapshots: WeakTable::default() }
    }

    async fn register_one(
        &self,
        request: Request<v1::RegisterRequest>,
        may_resume: bool,
    ) -> Result<v1::RegisterResponse, Status> {
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        let service = ServiceName::new(&message.namespace, &message.service).map_err(to_status)?;
        let instance = message.instance.ok_or_else(|| missing("instance"))?;
        let instance = new_instance(instance).map_err(to_status)?;
        let adjustments = message.adjustments.map(leases::adjustments_from_wire);
        let lifetime = match (&message.lease, message.ttl_ms) {
            (Some(lease), _) => {
                let (session, password) = leases::key(Some(lease)).map_err(to_status)?;
                Lifetime::Shared { session, password }
            }
            (None, 0) => Lifetime::Persistent,
            (None, ttl_ms) => Lifetime::Leased { ttl_ms, resumes: message.resume, adjustments },
        };
        if message.resume && instance.generation == 0 {
            return Err(to_status(Error::bad_arguments(
                "instance.generation: resume needs one that identifies the process, such as its start time",
            )));
        }
        if message.resume && !matches!(lifetime, Lifetime::Leased { .. }) {
            return Err(to_status(Error::bad_arguments(
                "resume: needs a new lease; set ttl_ms, and omit lease",
            )));
        }
        let request = request_id(message.request_id)?;
        let path = service.instance_path(&instance.id);
        let discovery = &self.context.discovery;
        let directory = discovery.directory();
        let policy = directory.effective_policy(&directory.service(&service), &identities);
        let warnings = Vec::from_iter(instance.limitation(&policy.port));
        if (may_resume || request.is_some())
            && let Lifetime::Shared { session, password } = lifetime
        {
            let resumed =
                discovery.registrar().resume(&service, &instance, (session, password), &identities).await;
            if let Some(registered) = resumed.map_err(to_status)?.filter(|_| may_resume) {
                return Ok(register_response(registered, path, warnings));
            }
            // The lease was granted for this instance, and has outlived it.
            let owner = directory.service(&service).entry(&instance.id).map(|entry| entry.owner);
            if owner != Some(session) && message.lease.is_some_and(|lease| lease.path == path) {
                return Err(to_status(removed(&service, &instance.id)));
            }
        }
        let registered = discovery
            .registrar()
            .register(&service, instance, Inheritance::default(), lifetime, request, identities)
            .await;
        Ok(register_response(registered.map_err(to_status)?, path, warnings))
    }
}

/// Converts an instance that a client registers.
pub(super) fn new_instance(wire: v1::Instance) -> Result<Instance, Error> {
    match wire.metadata.keys().find(|key| is_reserved_key(key)) {
        Some(key) => Err(reserved_key_error(key)),
        None => Ok(Instance::try_from(wire)?),
    }
}

fn request_id(wire: Option<v1::RequestId>) -> Result<Option<RequestId>, Status> {
    wire.map(TryInto::try_into).transpose().map_err(to_status)
}

#[tonic::async_trait]
impl v1::registry_server::Registry for RegistryService {
    async fn register(
        &self,
        request: Request<v1::RegisterRequest>,
    ) -> Result<Response<v1::RegisterResponse>, Status> {
        Ok(Response::new(self.register_one(request, false).await?))
    }

    type KeepStream = Streamed<v1::KeepResponse>;

    async fn keep(
        &self,
        request: Request<v1::RegisterRequest>,
    ) -> Result<Response<Self::KeepStream>, Status> {
        let message = request.get_ref();
        if message.lease.is_none() && message.ttl_ms == 0 {
            return Err(to_status(Error::bad_arguments(
                "ttl_ms: the Keep call requires an instance with a lease; set ttl_ms or lease",
            )));
        }
        let registered = self.register_one(request, true).await?;
        let first = v1::KeepResponse { lease: registered.lease, zxid: registered.zxid };
        let renewer = LeaseRenewer::new(self.context.discovery.clone(), first).map_err(to_status)?;
        Ok(Response::new(Box::pin(futures_util::stream::try_unfold(renewer, |mut renewer| async move {
            let update = renewer.next().await.map_err(to_status)?;
            Ok::<_, Status>(Some((update, renewer)))
        }))))
    }

    async fn heartbeat(
        &self,
        request: Request<v1::HeartbeatRequest>,
    ) -> Result<Response<v1::HeartbeatResponse>, Status> {
        let ttl_ms = leases::extend(&self.context, request.get_ref().lease.as_ref()).await?;
        Ok(Response::new(v1::HeartbeatResponse { ttl_ms }))
    }

    async fn deregister(
        &self,
        request: Request<v1::DeregisterRequest>,
    ) -> Result<Response<v1::DeregisterResponse>, Status> {
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        if message.service.is_empty() {
            let zxid = leases::release(&self.context, message.lease.as_ref()).await?;
            return Ok(Response::new(v1::DeregisterResponse { zxid }));
        }
        let service = ServiceName::new(&message.namespace, &message.service).map_err(to_status)?;
        let request = request_id(message.request_id)?;
        let owner = message.lease.map(|lease| SessionId(lease.session_id)).filter(|session| session.0 != 0);
        let instances = self.context.discovery.instances();
        let zxid =
            instances.deregister(&service, &message.instance_id, owner, request.as_ref(), &identities).await;
        Ok(Response::new(v1::DeregisterResponse { zxid: zxid.map_err(to_status)?.0 }))
    }

    async fn set_mode(
        &self,
        request: Request<v1::SetModeRequest>,
    ) -> Result<Response<v1::SetModeResponse>, Status> {
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        let service = ServiceName::new(&message.namespace, &message.service).map_err(to_status)?;
        let mode = mode(message.mode, message.drain_window_ms).map_err(to_status)?;
        let request = request_id(message.request_id)?;
        let discovery = &self.context.discovery;
        let zxid = discovery
            .instances()
            .set_mode(&service, &message.instance_id, mode, &message.reason, request.as_ref(), &identities)
            .await;
        Ok(Response::new(v1::SetModeResponse { zxid: zxid.map_err(to_status)?.0 }))
    }

    async fn list_services(
        &self,
        request: Request<v1::ListServicesRequest>,
    ) -> Result<Response<v1::ListServicesResponse>, Status> {
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        let directory = self.context.discovery.directory();
        let consistency = consistency_or_default(message.consistency).map_err(to_status)?;
        let zxid = directory.wait_fresh(consistency).await.map_err(to_status)?;
        let identities = directory.lister(identities);
        let namespace = Some(message.namespace.as_str()).filter(|namespace| !namespace.is_empty());
        if let Some(namespace) = namespace {
            directory.check_namespace(namespace, &identities).map_err(to_status)?;
        }
        let services = directory.readable_services(namespace, &identities);
        // The state thread may have applied more entries since the wait.
        let zxid = services.iter().map(|service| service.version()).fold(zxid, Ord::max);
        let shown = services.iter().filter(|service| directory.listed(service, &identities).is_some());
        let services = shown.map(|service| v1::ServiceSummary::from(service.as_ref()));
        Ok(Response::new(v1::ListServicesResponse { services: services.collect(), zxid: zxid.0 }))
    }

    async fn discover(
        &self,
        request: Request<v1::DiscoverRequest>,
    ) -> Result<Response<v1::DiscoverResponse>, Status> {
        let (message, mut identities) = self.context.open(request, |message| &message.credentials)?;
        let name = ServiceName::new(&message.namespace, &message.service).map_err(to_status)?;
        let directory = self.context.discovery.directory();
        let consistency = consistency_or_default(message.consistency).map_err(to_status)?;
        let zxid = directory.wait_fresh(consistency).await.map_err(to_status)?;
        let service = directory.service(&name);
        // An operator on call must see why an instance gets no traffic, but not what the team has stored with it.
        let is_redacted = directory.check_access(&service, &identities).is_err();
        if is_redacted {
            if message.with_check_results {
                identities = directory.lister(identities);
            }
            directory.check_access(&service, &identities).map_err(to_status)?;
        }
        let filter: Filter = message.filter.unwrap_or_default().into();
        let mut visible = directory.visible(&name, service.parsed_entries(), &identities);
        let traffic = directory.traffic(&service, &visible, message.caller_zone, &identities);
        visible.retain(|entry| filter.matches_parsed(entry));
        let mut instances: Vec<v1::Instance> = visible.iter().map(|entry| (*entry).into()).collect();
        if is_redacted {
            for instance in &mut instances {
                instance.metadata.clear();
                instance.checks.clear();
                instance.check = None;
            }
        }
        if message.with_check_results {
            for (instance, results) in
                instances.iter_mut().zip(self.context.discovery.checks().results.of(&name, &visible).await)
            {
                instance.check_results = results.into_iter().map(check_result).collect();
            }
        }
        Ok(Response::new(v1::DiscoverResponse {
            instances,
            version: service.version().0,
            zxid: zxid.max(service.version()).0,
            policy: policy(directory, &service, &identities),
            warnings: warnings(directory, &service, &identities),
            panicking: service.is_panicking(),
            traffic: traffic.into_iter().collect(),
        }))
    }

    type WatchServiceStream = Streamed<v1::WatchServiceResponse>;

    async fn watch_service(
        &self,
        request: Request<v1::WatchServiceRequest>,
    ) -> Result<Response<Self::WatchServiceStream>, Status> {
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        let name = ServiceName::new(&message.namespace, &message.service).map_err(to_status)?;
        let directory = self.context.discovery.directory().clone();
        let since = message.since_version.filter(|version| *version > 0).map(Zxid);
        let fresh = since.map_or(Consistency::Linearizable, Consistency::AtLeast);
        directory.wait_fresh(fresh).await.map_err(to_status)?;
        directory.check_access(&directory.service(&name), &identities).map_err(to_status)?;
        let filter = message.filter.unwrap_or_default().into();
        let shared = self.snapshots.get_or_create(name.clone(), SharedSnapshot::default);
        let subscriber = ServiceWatch::new(directory, name, filter, identities, since, shared);
        let updates = futures_util::stream::unfold(subscriber, |mut subscriber| async move {
            let update = subscriber.next().await?;
            Some((update.map_err(to_status), subscriber))
        });
        Ok(streaming_replies(updates, Backlog::default()))
    }

    async fn report(
        &self,
        request: Request<v1::ReportRequest>,
    ) -> Result<Response<v1::ReportResponse>, Status> {
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        let service = ServiceName::new(&message.namespace, &message.service).map_err(to_status)?;
        if message.reports.len() > REPORTS_MAX {
            let detail = format!(
                "reports: {} entries, at most {REPORTS_MAX} are allowed per call",
                message.reports.len()
            );
            return Err(to_status(Error::new(ErrorKind::TooLarge, detail)));
        }
        let reports = message.reports.into_iter().map(report_from_wire).collect::<Result<Vec<_>, _>>()?;
        let repeats = message.repeats.map(ticket_from_wire).transpose()?;
        let discovery = &self.context.discovery;
        let known = discovery.directory().service(&service);
        // An unknown instance may have just registered through another member, and a repeated report may have just
        // been replaced through one. Catch up with the leader before deciding on either.
        if repeats.is_some() || reports.iter().any(|report| known.entry(&report.id).is_none()) {
            discovery.directory().wait_fresh(Consistency::Linearizable).await.map_err(to_status)?;
        }
        let Accepted { unknown, ticket } = discovery
            .reports()
            .report(&service, reports, repeats.as_ref(), &identities)
            .map_err(to_status)?;
        Ok(Response::new(v1::ReportResponse { unknown, ticket: ticket.map(ticket_to_wire) }))
    }

    async fn confirm_report(
        &self,
        request: Request<v1::ConfirmReportRequest>,
    ) -> Result<Response<v1::ConfirmReportResponse>, Status> {
        let message = request.into_inner();
        let service = ServiceName::new(&message.namespace, &message.service).map_err(to_status)?;
        let ticket = message.ticket.ok_or_else(|| to_status(Error::bad_arguments("ticket: is missing")))?;
        let ticket = ticket_from_wire(ticket)?;
        let confirmed = self.context.discovery.reports().confirm(&service, &message.instance_id, &ticket);
        Ok(Response::new(v1::ConfirmReportResponse { confirmed: confirmed.await.map_err(to_status)? }))
    }

    async fn report_check(
        &self,
        request: Request<v1::ReportCheckRequest>,
    ) -> Result<Response<v1::ReportCheckResponse>, Status> {
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        let service = ServiceName::new(&message.namespace, &message.service).map_err(to_status)?;
        let health = health(message.health).map_err(to_status)?;
        let v1::ReportCheckRequest { instance_id, check_id, output, .. } = &message;
        let zxid = self.context.discovery.checks().heartbeats.report(
            &service,
            instance_id,
            check_id,
            health,
            output,
            &identities,
        );
        Ok(Response::new(v1::ReportCheckResponse { zxid: zxid.await.map_err(to_status)?.0 }))
    }

    async fn get_features(
        &self,
        _: Request<v1::GetFeaturesRequest>,
    ) -> Result<Response<v1::GetFeaturesResponse>, Status> {
        let discovery = &self.context.discovery;
        let restore_grace_ms =
            discovery.directory().restore_grace().map_or(0, |grace| grace.left.as_millis() as u32);
        Ok(Response::new(v1::GetFeaturesResponse { extended: true, restore_grace_ms }))
    }

    async fn report_demand(
        &self,
        request: Request<v1::ReportDemandRequest>,
    ) -> Result<Response<v1::ReportDemandResponse>, Status> {
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        let service = ServiceName::new(&message.namespace, &message.service).map_err(to_status)?;
        let discovery = &self.context.discovery;
        let recorded =
            discovery.demand().report(&service, &message.caller, message.waiting, &identities).await;
        recorded.map_err(to_status)?;
        Ok(Response::new(v1::ReportDemandResponse {}))
    }

    async fn get_policy(
        &self,
        request: Request<v1::GetPolicyRequest>,
    ) -> Result<Response<v1::GetPolicyResponse>, Status> {
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        let name = ServiceName::new(&message.namespace, &message.service).map_err(to_status)?;
        let directory = self.context.discovery.directory();
        let consistency = consistency_or_default(message.consistency).map_err(to_status)?;
        directory.wait_fresh(consistency).await.map_err(to_status)?;
        let service = directory.service(&name);
        match directory.visible_policy(&service, &identities) {
            Some(entry) => Ok(Response::new(v1::GetPolicyResponse {
                policy: policy(directory, &service, &identities),
                version: entry.version,
                changed_zxid: entry.changed.0,
                warnings: warnings(directory, &service, &identities),
            })),
            None => {
                directory.check_access(&service, &identities).map_err(to_status)?;
                Err(to_status(match directory.service(&name).policy_entry().and(service.policy_entry()) {
                    Some(_) => Error::new(ErrorKind::NoAuth, name.policy_path()),
                    None => Error::new(ErrorKind::NoNode, format!("{name} has no policy")),
                }))
            }
        }
    }

    async fn set_policy(
        &self,
        request: Request<v1::SetPolicyRequest>,
    ) -> Result<Response<v1::SetPolicyResponse>, Status> {
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        let name = ServiceName::new(&message.namespace, &message.service).map_err(to_status)?;
        let identity = message.policy.as_ref().and_then(|policy| policy.identity.clone());
        let mut keys = message.policy.as_ref().and_then(|policy| policy.keys);
        // A client that does not know the ring's key must not reset it, which would move most keys.
        if let Some(keys) = keys.as_mut().filter(|keys| keys.ring_key.is_none()) {
            let directory = self.context.discovery.directory();
            directory.wait_fresh(Consistency::Linearizable).await.map_err(to_status)?;
            keys.ring_key = v1::KeyOptions::from(directory.service(&name).key_options()).ring_key;
        }
        let parts = PolicyParts {
            routes: message.policy.as_ref().and_then(|policy| policy.routes.clone()).map(Vec::from),
            keys: keys.map(KeyOptions::from),
            identity: identity
                .map(|wire| (!wire.names.is_empty()).then(|| ServiceIdentity::new(wire.names)).transpose())
                .transpose()
                .map_err(to_status)?,
        };
        let policy = message.policy.map(TryInto::try_into).transpose().map_err(to_status)?;
        if message.is_first && (policy.is_none() || message.version.is_some()) {
            return Err(to_status(Error::bad_arguments("is_first: needs a policy, and excludes a version")));
        }
        let expected = match message.version {
            Some(version) => Expected::Version(version),
            None if message.is_first => Expected::Absent,
            None => Expected::Any,
        };
        let policies = self.context.discovery.policies();
        let zxid = match &policy {
            Some(policy) => policies.set(&name, policy, parts, expected, &identities).await,
            None => policies.remove(&name, message.version, &identities).await,
        };
        Ok(Response::new(v1::SetPolicyResponse { zxid: zxid.map_err(to_status)?.0 }))
    }
}

fn register_response(registered: Registered, path: String, warnings: Vec<String>) -> v1::RegisterResponse {
    let lease = registered.lease.map(|(session, password, ttl_ms)| {
        leases::to_wire(Granted { key: (session, password), path, token: registered.zxid, ttl_ms })
    });
    v1::RegisterResponse { lease, zxid: registered.zxid.0, warnings }
}

/// Returns a service's policy, if it has one and the caller may read it.
pub(super) fn policy(
    directory: &Directory,
    service: &Service,
    identities: &[Identity],
) -> Option<v1::Policy> {
    let entry = directory.visible_policy(service, identities)?;
    let routes = (!service.routes().is_empty()).then(|| service.routes().into());
    let keys = Some(service.key_options()).filter(|keys| *keys != KeyOptions::default()).map(Into::into);
    Some(v1::Policy {
        routes,
        keys,
        identity: service.identity().map(Into::into),
        ..entry.policy.clone().into()
    })
}

pub(super) fn warnings(
    directory: &Directory,
    service: &Service,
    identities: &[Identity],
) -> Vec<v1::OwnershipWarning> {
    directory.ownership_warnings(service, identities).iter().map(Into::into).collect()
}

fn check_result(CheckResult { check, last }: CheckResult) -> v1::CheckResult {
    v1::CheckResult {
        kind: check.probe.name().into(),
        id: check.id,
        health: v1::Health::from(check.state.health).into(),
        reason: check.state.reason,
        last: last.map(|last| v1::LastCheckResult {
            health: v1::Health::from(last.health).into(),
            output: last.output,
            age_ms: last.age_ms,
            removal_suspended: last.is_removal_suspended,
        }),
    }
}

fn missing(field: &str) -> Status {
    to_status(Error::bad_arguments(format!("the request's {field} field is missing")))
}

/// Renews a lease while its `Keep` stream is open, even if the client does not read the responses. If the
/// stream breaks, the lease survives until its TTL expires, so that the client can resume on another member.
struct LeaseRenewer {
    first: Option<v1::KeepResponse>,
    response: v1::KeepResponse,
    /// The outcome of the latest lease renewal: this member's last zxid at that time, or the error that
    /// stopped the renewals.
    renewals: watch::Receiver<Result<Zxid, Error>>,
    _task: TaskGuard,
}

impl LeaseRenewer {
    fn new(discovery: Discovery, first: v1::KeepResponse) -> Result<LeaseRenewer, Error> {
        let (session, password) = leases::key(first.lease.as_ref())?;
        let v1::Lease { path, ttl_ms, .. } = first.lease.clone().unwrap_or_default();
        let pause = Duration::from_millis(u64::from(ttl_ms) / 3);
        let (sender, renewals) = watch::channel(Ok(Zxid(first.zxid)));
        let task = TaskGuard::spawn("lease renewal", async move {
            let end = loop {
                sleep_until(discovery.locks().renewal_time(pause)).await;
                match renew(
                    &discovery,
                    CallerSession::new(discovery.locks(), (session, password), &[]),
                    &path,
                )
                .await
                {
                    Ok(()) => drop(sender.send_replace(Ok(discovery.coordinator().view().last_zxid()))),
                    Err(error) => break error,
                }
            };
            drop(sender.send_replace(Err(end)));
        });
        Ok(LeaseRenewer { first: Some(first.clone()), response: first, renewals, _task: task })
    }

    async fn next(&mut self) -> Result<v1::KeepResponse, Error> {
        if let Some(first) = self.first.take() {
            return Ok(first);
        }
        let stopping = |_| Error::new(ErrorKind::Unavailable, "this member is stopping");
        self.renewals.changed().await.map_err(stopping)?;
        let zxid = self.renewals.borrow_and_update().clone()?;
        Ok(v1::KeepResponse { zxid: zxid.0, ..self.response.clone() })
    }
}

async fn renew(
    discovery: &quorate_discovery::Discovery,
    lease: CallerSession<'_>,
    path: &str,
) -> Result<(), Error> {
    loop {
        match discovery.extend(lease, path).await {
            Ok(_) => return Ok(()),
            // Keep retrying, typically until a leader is elected. Sessions do not expire while there is no
            // leader, so the lease survives the wait.
            Err(error) if error.kind.is_retryable() => sleep(Duration::from_millis(100)).await,
            Err(error) => return Err(error),
        }
    }
}

fn report_from_wire(wire: v1::InstanceReport) -> Result<Report, Status> {
    let health = wire.health.map(health).transpose().map_err(to_status)?;
    Ok(Report { id: wire.instance_id, health: health.map(|health| (health, wire.reason)), load: wire.load })
}

fn ticket_from_wire(wire: v1::ReportTicket) -> Result<Ticket, Status> {
    let replaces = wire.replaces.into_iter().map(report_from_wire).collect::<Result<_, _>>()?;
    Ok(Ticket { process: wire.process, serial: wire.serial, replaces })
}

fn ticket_to_wire(Ticket { process, serial, replaces }: Ticket) -> v1::ReportTicket {
    let to_wire = |Report { id, health, load }| {
        let (health, reason) = health.unzip();
        let health = health.map(|health| v1::Health::from(health).into());
        v1::InstanceReport { instance_id: id, health, reason: reason.unwrap_or_default(), load }
    };
    v1::ReportTicket { process, serial, replaces: replaces.into_iter().map(to_wire).collect() }
}
