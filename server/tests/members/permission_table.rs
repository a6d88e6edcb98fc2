//! Lists every gRPC method of a member, with a sample request and the permission that it requires.
//! [`crate::permissions`] makes the calls.
//!
//! The requests refer to the znode `/closed` and the registry namespace `shop`, which only the role `shop`
//! may access. If a client with that role sends the requests in the listed order, every non-administrative
//! request must succeed.

use bytes::Bytes;
use linkerd2_proxy_api::destination::GetDestination;
use linkerd2_proxy_api::outbound::{TrafficSpec, traffic_spec};
use prost::Message;
use quorate_proto::{keda, v1, xds};

use self::Needs::{Lease, Nothing, PathRole, PathRoleToFind, PathRoleToSee, Role};
use crate::roles::create;
use crate::support::has;

/// A string that the tests put in restricted values and names. If it appears in a response to an unauthorized
/// client, data has leaked.
pub const SECRET: &str = "secret";
/// The IP address and port of the service instance in the sample requests.
const ENDPOINT: &str = "10.0.0.1:80";

/// The permission that a call requires, in addition to a certificate from the cluster's CA.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needs {
    /// No permission: the call neither reveals nor changes other clients' data.
    Nothing,
    /// The call requires this built-in role, or a more privileged one.
    Role(&'static str),
    /// The call requires a role that grants access to the requested path. Other callers get
    /// `PERMISSION_DENIED`.
    PathRole,
    /// The call requires a role that grants access to the requested path. Other callers get `NOT_FOUND`.
    PathRoleToFind,
    /// The call succeeds for everyone, but the response includes restricted data (marked with [`SECRET`])
    /// only if the caller has a role that grants access to that data's path.
    PathRoleToSee,
    /// The call requires the password of the lease that the request names.
    Lease,
}

/// One gRPC method, its required permission and an encoded sample request.
pub struct Row {
    /// The method's full name, as `PACKAGE.SERVICE/METHOD`.
    pub call: String,
    pub needs: Needs,
    pub request: Bytes,
}

/// Builds a `quorate.v1` message with the given fields, and defaults for the rest.
macro_rules! message {
    ($name:ident $(, $field:ident: $value:expr)*) => {{
        #[allow(clippy::needless_update)] // some messages have no further field
        let message = v1::$name { $($field: $value.into(),)* ..Default::default() };
        message
    }};
}
pub(crate) use message;

/// Like `message!`, with the namespace and service set to `shop/web`.
macro_rules! of_web {
    ($name:ident $(, $field:ident: $value:expr)*) => {
        message!($name, namespace: "shop", service: "web" $(, $field: $value)*)
    };
}
pub(crate) use of_web;

/// Returns every gRPC method with its required permission and a sample request. Requests that need a lease
/// use `lease`.
pub fn rows(lease: &v1::Lease) -> Vec<Row> {
    [administration(), znodes(), locks(lease), meshes(), registry(lease)].into_iter().flatten().collect()
}

/// Returns whether a response reveals restricted data: the marker string [`SECRET`], or the restricted
/// service instance's address, 10.0.0.1, in the binary form that Linkerd's API uses.
pub fn shows_secret(response: &[u8]) -> bool {
    has(response, SECRET.as_bytes()) || has(response, &[1, 0, 0, 10])
}

/// Returns an instance whose id and zone are both `name`.
pub fn instance(name: &str) -> v1::Instance {
    let locality = message!(Locality, zone: name);
    message!(Instance, id: name, address: "10.0.0.1", ports: [("main".into(), 80)], locality: locality)
}

/// Returns the first frame of a session stream, containing one request.
pub fn session_with(operation: v1::request::Operation) -> v1::ClientFrame {
    let request = message!(Request, xid: 1_u64, operation: operation);
    message!(ClientFrame, connect: message!(Connect), requests: [request])
}

fn row(call: &str, needs: Needs, request: impl Message) -> Row {
    let call = if call.contains('.') { call.into() } else { format!("quorate.v1.{call}") };
    Row { call, needs, request: request.encode_to_vec().into() }
}

/// Returns the table rows for the administrative methods. Their sample requests are empty messages that name
/// nothing to change, so even an authorized caller can send them safely.
fn administration() -> Vec<Row> {
    vec![
        row("Cluster/Time", Nothing, ()),
        row("Cluster/ListSubtreeQuotas", Nothing, message!(ListSubtreeQuotasRequest, path: "/closed")),
        row("Cluster/Status", Nothing, ()),
        row("Cluster/Health", Nothing, ()),
        row("Cluster/Digest", Role("reader"), ()),
        row("Cluster/ListQuotas", Role("reader"), ()),
        row("Cluster/ListXdsClients", Role("reader"), ()),
        row("Cluster/Snapshot", Role("operator"), ()),
        row("Cluster/ListSessions", Role("operator"), ()),
        row(
            "Cluster/DescribeSessions",
            Role("operator"),
            message!(DescribeSessionsRequest, session_ids: [1]),
        ),
        row("Cluster/GetSession", Role("operator"), message!(GetSessionRequest, session_id: 1_u64)),
        row("Cluster/ListLocks", Role("operator"), ()),
        row("Cluster/ListChanges", Role("admin"), ()),
        row("Cluster/ListWatchers", Role("operator"), message!(ListWatchersRequest, path: "/closed")),
        row("Cluster/ListEvents", Role("operator"), ()),
        row("Cluster/Top", Role("operator"), message!(TopRequest, duration_ms: 100_u32)),
        row("Cluster/Log", Role("operator"), ()),
        row("Cluster/ReportBackup", Role("operator"), ()),
        row("Cluster/RetireBackup", Role("operator"), ()),
        row("Cluster/AddLearner", Role("admin"), ()),
        row("Cluster/Promote", Role("admin"), ()),
        row("Cluster/RemoveMember", Role("admin"), ()),
        row("Cluster/Reconcile", Role("admin"), ()),
        row("Cluster/ReplaceMember", Role("admin"), ()),
        row("Cluster/Upgrade", Role("admin"), ()),
        row("Cluster/TransferLeader", Role("admin"), ()),
        row("Cluster/CloseSession", Role("admin"), ()),
        row("Cluster/CloseSessions", Role("admin"), ()),
        row("Bulk/Describe", Role("admin"), ()),
        row("Bulk/Write", Role("admin"), ()),
        row("Bulk/Read", Role("admin"), ()),
        row("Bulk/ListDeletions", Role("admin"), ()),
        row("Access/GetAccessPolicy", Role("reader"), ()),
        row("Access/CheckAccess", Role("operator"), ()),
        row("Access/ListUsers", Role("operator"), ()),
        row("Access/ListTokens", Role("operator"), ()),
        row("Access/SetAccessPolicy", Role("admin"), ()),
        row("Access/AddUser", Role("admin"), ()),
        row("Access/ChangePassword", Role("admin"), ()),
        row("Access/RemoveUser", Role("admin"), ()),
        row("Access/CreateToken", Role("admin"), ()),
        row("Access/RevokeToken", Role("admin"), ()),
        row("Links/List", Role("reader"), ()),
        row("Links/Create", Role("admin"), ()),
        row("Links/Remove", Role("admin"), ()),
    ]
}

fn znodes() -> Vec<Row> {
    let open =
        message!(Acl, entries: [message!(AclEntry, permissions: 31_u32, scheme: "world", id: "anyone")]);
    let check = v1::multi_operation::Operation::Check(message!(Check, path: "/closed"));
    let since = message!(Position, zxid: 1_u64);
    let watch = message!(WatchRequest, path: "/closed", kind: v1::WatchKind::Recursive, since: since, with_value: true);
    let get = v1::request::Operation::Get(message!(Get, path: "/closed"));
    vec![
        row("Session/Open", PathRoleToSee, session_with(get)),
        row("Znodes/Create", PathRole, create("/closed/a", "")),
        row("Znodes/Delete", PathRole, message!(DeleteRequest, path: "/closed/a")),
        row("Znodes/Get", PathRole, message!(GetRequest, path: "/closed")),
        row("Znodes/Exists", PathRole, message!(ExistsRequest, path: "/closed")),
        row("Znodes/Set", PathRole, message!(SetRequest, path: "/closed")),
        row("Znodes/List", PathRole, message!(ListRequest, path: "/closed")),
        row("Znodes/Scan", PathRole, message!(ScanRequest, path: "/closed")),
        row("Znodes/History", PathRole, message!(HistoryRequest, path: "/closed")),
        row("Znodes/GetAcl", PathRole, message!(GetAclRequest, path: "/closed")),
        row("Znodes/SetAcl", PathRole, message!(SetAclRequest, path: "/closed", acl: open)),
        row(
            "Znodes/Multi",
            PathRole,
            message!(MultiRequest, operations: [message!(MultiOperation, operation: check)]),
        ),
        row("Znodes/Sync", Nothing, message!(SyncRequest, path: "/closed")),
        row("Znodes/Watch", PathRole, watch),
    ]
}

fn locks(lease: &v1::Lease) -> Vec<Row> {
    let lock = lease.path.rsplit_once('/').map_or("", |(lock, _)| lock);
    vec![
        row("Locks/Acquire", PathRole, message!(AcquireRequest, path: "/closed/b", ttl_ms: 40_000_u32)),
        row("Locks/Observe", PathRole, message!(ObserveRequest, path: "/closed/lock")),
        row("Locks/Extend", Lease, message!(ExtendRequest, lease: lease.clone())),
        row("Locks/Enqueue", Lease, message!(EnqueueRequest, lease: lease.clone(), path: "/closed/b")),
        row(
            "Locks/Dequeue",
            Lease,
            message!(DequeueRequest, lease: lease.clone(), path: lock, token: lease.token),
        ),
        row("Locks/Release", Lease, message!(ReleaseRequest, lease: lease.clone())),
        row("Elections/Campaign", PathRole, message!(CampaignRequest, path: "/closed/c", ttl_ms: 40_000_u32)),
        row("Elections/Leader", PathRole, message!(LeaderRequest, path: "/closed/lock")),
        row("Elections/Observe", PathRole, message!(ObserveLeaderRequest, path: "/closed/lock")),
        row("Elections/Proclaim", Lease, message!(ProclaimRequest, lease: lease.clone())),
        row("Elections/Resign", Lease, message!(ResignRequest, lease: lease.clone())),
    ]
}

fn registry(lease: &v1::Lease) -> Vec<Row> {
    let report = message!(InstanceReport, instance_id: "known", load: 1);
    vec![
        row("Ring/GetRing", PathRole, of_web!(GetRingRequest)),
        row("Ring/WatchRing", PathRole, of_web!(WatchRingRequest)),
        row("Routing/Watch", PathRole, of_web!(WatchRoutingRequest)),
        row("Shards/Renew", Lease, message!(RenewRequest, lease: lease.clone())),
        row("Shards/Watch", PathRole, of_web!(WatchShardsRequest)),
        row("Ring/Locate", PathRole, of_web!(LocateRequest)),
        row("Links/Export", PathRole, of_web!(ExportRequest, to: "east")),
        row("Links/Follow", PathRoleToSee, message!(FollowRequest, name: "west")),
        row("Registry/ListServices", PathRoleToSee, message!(ListServicesRequest)),
        row("Registry/Discover", PathRole, of_web!(DiscoverRequest)),
        row("Registry/WatchService", PathRole, of_web!(WatchServiceRequest)),
        row("Registry/Register", PathRole, {
            let ttl = message!(InstanceCheck, id: "ttl", probe: v1::instance_check::Probe::TtlMs(60_000));
            of_web!(RegisterRequest, instance: v1::Instance { checks: vec![ttl], ..instance("a") })
        }),
        row("Registry/Keep", PathRole, of_web!(RegisterRequest, instance: instance("b"), ttl_ms: 40_000_u32)),
        row("Registry/Heartbeat", Lease, message!(HeartbeatRequest, lease: lease.clone())),
        row("Registry/Report", PathRole, of_web!(ReportRequest, reports: [report])),
        row(
            "Registry/ConfirmReport",
            Nothing,
            of_web!(ConfirmReportRequest, ticket: v1::ReportTicket::default()),
        ),
        row("Registry/ReportCheck", PathRole, of_web!(ReportCheckRequest, instance_id: "a")),
        row("Registry/GetFeatures", Nothing, message!(GetFeaturesRequest)),
        row("Registry/ReportDemand", PathRole, of_web!(ReportDemandRequest, caller: "a", waiting: 9_u32)),
        row(
            "Registry/SetMode",
            PathRole,
            of_web!(SetModeRequest, instance_id: "known", mode: v1::Mode::Maintenance),
        ),
        row("Registry/Deregister", PathRole, of_web!(DeregisterRequest, instance_id: "known")),
        row("Registry/GetPolicy", PathRole, of_web!(GetPolicyRequest)),
        row("Registry/SetPolicy", PathRole, of_web!(SetPolicyRequest, policy: message!(Policy))),
    ]
}

fn meshes() -> Vec<Row> {
    const XDS: &str = "envoy.service.discovery.v3.AggregatedDiscoveryService";
    const DESTINATION: &str = "io.linkerd.proxy.destination.Destination";
    const POLICIES: &str = "io.linkerd.proxy.outbound.OutboundPolicies";
    const SCALER: &str = "externalscaler.ExternalScaler";
    let type_url = || "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment".to_owned();
    let web = || vec!["shop/web".to_owned()];
    let whole = xds::DiscoveryRequest { type_url: type_url(), resource_names: web(), ..Default::default() };
    let delta = xds::DeltaDiscoveryRequest {
        type_url: type_url(),
        resource_names_subscribe: web(),
        ..Default::default()
    };
    let destination = |path: &str| GetDestination { path: path.into(), ..Default::default() };
    let address: std::net::SocketAddr = ENDPOINT.parse().expect("an address");
    let traffic =
        TrafficSpec { target: Some(traffic_spec::Target::Addr(address.into())), ..Default::default() };
    let scaled = keda::ScaledObjectRef {
        scaler_metadata: [("service".into(), "shop/web".into())].into(),
        ..Default::default()
    };
    let metric = keda::GetMetricsRequest {
        scaled_object_ref: Some(scaled.clone()),
        metric_name: "quorate-waiting".into(),
    };
    vec![
        row(&format!("{XDS}/StreamAggregatedResources"), PathRole, whole),
        row(&format!("{XDS}/DeltaAggregatedResources"), PathRole, delta),
        row(&format!("{DESTINATION}/Get"), PathRole, destination("web.shop.svc.local")),
        row(&format!("{DESTINATION}/GetProfile"), PathRoleToSee, destination(ENDPOINT)),
        row(&format!("{POLICIES}/Get"), PathRoleToFind, traffic.clone()),
        row(&format!("{POLICIES}/Watch"), PathRoleToFind, traffic),
        row(&format!("{SCALER}/IsActive"), PathRole, scaled.clone()),
        row(&format!("{SCALER}/StreamIsActive"), PathRole, scaled.clone()),
        row(&format!("{SCALER}/GetMetricSpec"), Nothing, scaled),
        row(&format!("{SCALER}/GetMetrics"), PathRole, metric),
    ]
}
