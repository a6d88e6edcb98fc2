//! Routes a request to its endpoint, and rejects writes from web browsers.
//!
//! Every write is a PUT or DELETE. Browsers add an `Origin` header to each, even one that DNS rebinding makes look
//! same-origin, and a page cannot remove it. Rejecting writes with that header therefore prevents cross-site
//! request forgery.

use std::sync::Arc;

use axum::extract::{ConnectInfo, Request, State};
use axum::http::{HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use axum::{Json, Router};
use bytes::Bytes;
use quorate_coordination::serving::Serving;
use quorate_core::kv::layout::percent_decode;
use quorate_core::registry::Health;
use quorate_core::registry::names::check_label;
use quorate_transport::security::socket::Caller;

use crate::failure::{Failure, quoted, retry_transient};
use crate::fields::Fields;
use crate::kv::session::{self, Scope};
use crate::query::{NodeShape, Query, Selection, Shape, is_named};
use crate::record::{health_name, parse_health};
use crate::request::Call;
use crate::{Components, Shared, agent, blocking, catalog, kv, node, registration};

/// The maximum size of a request body outside the KV store, in bytes.
const BODY_BYTES_MAX: usize = 128 << 10;

#[derive(Clone, Copy)]
enum Endpoint {
    Read(Read),
    Write(Write),
    Store(Store),
}

impl Endpoint {
    fn is_filtered(self) -> bool {
        use Read::{Node, Nodes, OwnChecks, OwnServices, Service, Services, State};
        matches!(
            self,
            Endpoint::Read(OwnServices | OwnChecks | Services | Nodes | Node(_) | Service(_) | State)
        )
    }
}

#[derive(Clone, Copy)]
enum Store {
    Key,
    Transaction,
    CreateSession,
    RenewSession,
    DestroySession,
    Sessions(Scope),
}

#[derive(Clone, Copy)]
enum Read {
    Agent,
    OwnServices,
    OwnService,
    OwnChecks,
    OwnHealth { is_id: bool },
    Members,
    Datacenters,
    Leader,
    Peers,
    Services,
    Nodes,
    Node(NodeShape),
    Service(Shape),
    State,
}

#[derive(Clone, Copy)]
enum Write {
    Register,
    Deregister,
    Maintenance,
    RegisterCheck,
    DeregisterCheck,
    UpdateCheck,
    Heartbeat(Health),
    RegisterExternal,
    DeregisterExternal,
}

/// The paths below `/v1/`. A path that ends in a slash is followed by a name or an id. The first match wins.
const ROUTES: [(&str, Endpoint); 38] = [
    ("kv/", Endpoint::Store(Store::Key)),
    ("txn", Endpoint::Store(Store::Transaction)),
    ("session/create", Endpoint::Store(Store::CreateSession)),
    ("session/renew/", Endpoint::Store(Store::RenewSession)),
    ("session/destroy/", Endpoint::Store(Store::DestroySession)),
    ("session/info/", Endpoint::Store(Store::Sessions(Scope::Id))),
    ("session/node/", Endpoint::Store(Store::Sessions(Scope::Node))),
    ("session/list", Endpoint::Store(Store::Sessions(Scope::All))),
    ("agent/service/register", Endpoint::Write(Write::Register)),
    ("agent/service/deregister/", Endpoint::Write(Write::Deregister)),
    ("agent/service/maintenance/", Endpoint::Write(Write::Maintenance)),
    ("agent/check/register", Endpoint::Write(Write::RegisterCheck)),
    ("agent/check/deregister/", Endpoint::Write(Write::DeregisterCheck)),
    ("agent/check/update/", Endpoint::Write(Write::UpdateCheck)),
    ("agent/check/pass/", Endpoint::Write(Write::Heartbeat(Health::Passing))),
    ("agent/check/warn/", Endpoint::Write(Write::Heartbeat(Health::Warning))),
    ("agent/check/fail/", Endpoint::Write(Write::Heartbeat(Health::Critical))),
    ("agent/self", Endpoint::Read(Read::Agent)),
    ("agent/services", Endpoint::Read(Read::OwnServices)),
    ("agent/service/", Endpoint::Read(Read::OwnService)),
    ("agent/checks", Endpoint::Read(Read::OwnChecks)),
    ("agent/members", Endpoint::Read(Read::Members)),
    ("agent/health/service/id/", Endpoint::Read(Read::OwnHealth { is_id: true })),
    ("agent/health/service/name/", Endpoint::Read(Read::OwnHealth { is_id: false })),
    ("catalog/register", Endpoint::Write(Write::RegisterExternal)),
    ("catalog/deregister", Endpoint::Write(Write::DeregisterExternal)),
    ("catalog/datacenters", Endpoint::Read(Read::Datacenters)),
    ("catalog/services", Endpoint::Read(Read::Services)),
    ("catalog/service/", Endpoint::Read(Read::Service(Shape::Catalog))),
    ("catalog/nodes", Endpoint::Read(Read::Nodes)),
    ("catalog/node/", Endpoint::Read(Read::Node(NodeShape::ById))),
    ("catalog/node-services/", Endpoint::Read(Read::Node(NodeShape::List))),
    ("health/node/", Endpoint::Read(Read::Node(NodeShape::Checks))),
    ("health/service/", Endpoint::Read(Read::Service(Shape::Health))),
    ("health/checks/", Endpoint::Read(Read::Service(Shape::Checks))),
    ("health/state/", Endpoint::Read(Read::State)),
    ("status/leader", Endpoint::Read(Read::Leader)),
    ("status/peers", Endpoint::Read(Read::Peers)),
];

/// The features of Consul's API that Quorate does not implement, as `(path prefixes, feature name, suggested
/// alternative)`. The name and the alternative appear in the error message.
const UNSUPPORTED: [(&[&str], &str, &str); 3] = [
    (&["connect", "agent/connect", "catalog/connect", "health/connect"], "Consul Connect", "use xDS"),
    (&["acl"], "Consul's ACL API", "use `quorate token` and `quorate role`"),
    (&["agent/maintenance"], "Node maintenance", "use /v1/agent/service/maintenance/ID"),
];

pub fn router(shared: Arc<Shared>) -> Router {
    let elsewhere = || async { Failure::not_found("this port serves Consul's API below /v1/") };
    Router::new().route("/v1/{*path}", any(handle)).fallback(elsewhere).with_state(shared)
}

async fn handle(
    State(shared): State<Arc<Shared>>,
    ConnectInfo(caller): ConnectInfo<Caller>,

    request: Request,
) -> Response {
    // A key need not be UTF-8.
    let Some(bytes) = request.uri().path().strip_prefix("/v1/").and_then(percent_decode) else {
        return Failure::invalid("the path has an invalid percent-encoding").into_response();
    };
    if let Some(location) = cleaned_key_url(request.uri()) {
        return (StatusCode::MOVED_PERMANENTLY, [(header::LOCATION, location)]).into_response();
    }
    let path = String::from_utf8_lossy(&bytes);
    let matches = |route: &str| if route.ends_with('/') { path.starts_with(route) } else { path == route };
    let matched = ROUTES.into_iter().find(|(route, _)| matches(route));
    let for_endpoint = |failure: Failure| match matched {
        Some((_, Endpoint::Store(_))) => failure.for_lock_clients(),
        _ => failure,
    };
    let Some(components) = shared.components.get() else {
        let message = shared.switch.unready_reason();
        return for_endpoint(Failure::new(StatusCode::SERVICE_UNAVAILABLE, message)).into_response();
    };
    let (route, result) = match matched {
        None => ("unknown", Err(unsupported(&path))),
        Some((route, endpoint)) => match check_request(&shared, route, endpoint, &path, &request) {
            Ok(()) => {
                (route, serve(&shared, components, caller, endpoint, &bytes[route.len()..], request).await)
            }
            Err(failure) => (route, Err(failure)),
        },
    };
    let result = result.map_err(for_endpoint);
    let outcome = result.as_ref().map_or_else(Failure::outcome, |_| "ok");
    let requests = &components.backend.coordinator.metrics().requests;
    requests.with_label_values(&["consul", route.trim_end_matches('/'), outcome]).inc();
    let mut response = result.into_response();
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    if components.backend.coordinator.availability().serving() != Serving::Current {
        // Even after a successful stale read, a client behind a load balancer should move to a current member.
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// Returns a key's URL without empty segments, `.` and `..`, if it has any. Clients rely on Consul's redirect to it.
fn cleaned_key_url(url: &Uri) -> Option<String> {
    let given = url.path().strip_prefix("/v1/kv").filter(|rest| rest.is_empty() || rest.starts_with('/'))?;
    let mut segments = vec![""];
    for segment in given.split('/') {
        match segment {
            "" | "." => {}
            ".." => segments.truncate(segments.len().max(2) - 1),
            _ => segments.push(segment),
        }
    }
    if given.ends_with('/') || segments.len() == 1 {
        segments.push("");
    }
    let cleaned = segments.join("/");
    (cleaned != given).then(|| {
        format!("/v1/kv{cleaned}{}", url.query().map(|query| format!("?{query}")).unwrap_or_default())
    })
}

fn unsupported(path: &str) -> Failure {
    let known = UNSUPPORTED.iter().find(|(prefixes, ..)| prefixes.iter().any(|own| path.starts_with(own)));
    let message = match known {
        Some((_, feature, advice)) => format!("{feature} is not supported by Quorate; {advice}"),
        None => {
            format!("{} is not supported: Quorate serves Consul's discovery, KV and sessions", quoted(path))
        }
    };
    Failure::new(StatusCode::NOT_IMPLEMENTED, message)
}

/// Validates a request's host, method and path, and rejects writes from web browsers. These checks do not
/// depend on the caller's identity.
fn check_request(
    shared: &Shared,
    route: &str,
    endpoint: Endpoint,
    path: &str,
    request: &Request,
) -> Result<(), Failure> {
    if let Some(host) = shared.settings.hosts.disallowed_host(request) {
        let message =
            format!("host name {} is not allowed on this port: add it to consul_hosts", quoted(host));
        return Err(Failure::new(StatusCode::MISDIRECTED_REQUEST, message));
    }
    let methods: &[&str] = match endpoint {
        Endpoint::Store(Store::Key) => &["GET", "PUT", "DELETE"],
        Endpoint::Read(_) | Endpoint::Store(Store::Sessions(_)) => &["GET"],
        Endpoint::Write(_) | Endpoint::Store(_) => &["PUT"],
    };
    let is_write = request.method() != Method::GET;
    if !methods.contains(&request.method().as_str()) {
        let message = format!("method {} not allowed: use {}", request.method(), methods.join(" or "));
        return Err(Failure::new(StatusCode::METHOD_NOT_ALLOWED, message));
    }
    if is_write && ["origin", "sec-fetch-site"].into_iter().any(|name| request.headers().contains_key(name)) {
        let message = "web pages may not write: the request has an Origin or Sec-Fetch-Site header";
        return Err(Failure::new(StatusCode::FORBIDDEN, message));
    }
    if route.ends_with('/') && path == route && !matches!(endpoint, Endpoint::Store(Store::Key)) {
        return Err(Failure::invalid(format!("Missing name or id after /v1/{route}")));
    }
    Ok(())
}

async fn serve(
    shared: &Shared,
    components: &Components,
    mut caller: Caller,
    endpoint: Endpoint,
    key: &[u8],
    request: Request,
) -> Result<Response, Failure> {
    let (head, body) = request.into_parts();
    let (method, name) = (head.method.clone(), &*String::from_utf8_lossy(key));
    // Sessions belong to the client's own address, and a check may do more there.
    let needs_client =
        matches!(endpoint, Endpoint::Store(_) | Endpoint::Write(Write::Register | Write::RegisterCheck));
    let remote = caller.address.filter(|_| needs_client);
    let forwarded =
        remote.and_then(|remote| node::forwarded_identity(&shared.settings, remote.ip(), &head.headers));
    caller.is_upkeep = match endpoint {
        Endpoint::Store(Store::Key) => {
            method == Method::PUT && head.uri.query().is_some_and(|query| query.contains("release="))
        }
        Endpoint::Store(store) => matches!(store, Store::RenewSession | Store::DestroySession),
        Endpoint::Write(write) => {
            !matches!(write, Write::Register | Write::RegisterCheck | Write::RegisterExternal)
        }
        Endpoint::Read(_) => false,
    };
    let mut call = Call::new(shared, components, caller, head).await?;
    // Ignoring a filter would give a wrong result.
    if !endpoint.is_filtered() && call.values("filter").any(|text| !text.is_empty()) {
        return Err(Failure::invalid("filter is not supported on this route"));
    }
    // Writes are boxed, so that their large futures do not add to the memory of every blocking query.
    call.identities.extend(forwarded);
    match endpoint {
        Endpoint::Read(endpoint) => retry_transient(|| read(&call, endpoint, name)).await,
        Endpoint::Write(endpoint) => {
            let fields = match endpoint {
                Write::Register
                | Write::RegisterCheck
                | Write::RegisterExternal
                | Write::DeregisterExternal => {
                    let body = call.body(body, BODY_BYTES_MAX).await?;
                    namespaced_body(&mut call, &body)?
                }
                Write::UpdateCheck => Fields::parse(&call.body(body, BODY_BYTES_MAX).await?)?,
                _ => Fields::default(),
            };
            retry_transient(|| Box::pin(write(&call, endpoint, name, fields.clone()))).await?;
            Ok(match endpoint {
                Write::RegisterExternal | Write::DeregisterExternal => Json(true).into_response(),
                _ => StatusCode::OK.into_response(),
            })
        }
        Endpoint::Store(endpoint) => {
            let body = call.body(body, kv::BYTES_MAX).await?;
            retry_transient(|| store(&call, endpoint, &method, key, &body)).await
        }
    }
}

async fn store(
    call: &Call<'_>,
    endpoint: Store,
    method: &Method,
    key: &[u8],
    body: &Bytes,
) -> Result<Response, Failure> {
    let name = String::from_utf8_lossy(key);
    match endpoint {
        Store::Key if method == Method::GET => kv::get(call, key).await,
        Store::Key if method == Method::PUT => Box::pin(kv::put(call, key, body.clone())).await,
        Store::Key => Box::pin(kv::delete(call, key)).await,
        Store::Transaction => Box::pin(kv::txn::run(call, body)).await,
        Store::CreateSession => Box::pin(session::create(call, body)).await,
        Store::RenewSession => Box::pin(session::renew(call, &name)).await,
        Store::DestroySession => Box::pin(session::destroy(call, &name)).await,
        Store::Sessions(scope) => session::list(call, scope, &name).await,
    }
}

async fn read(call: &Call<'_>, endpoint: Read, name: &str) -> Result<Response, Failure> {
    let selection = match endpoint {
        Read::Agent => return agent::describe(call),
        Read::OwnServices => return agent::services(call).await,
        Read::OwnService => return agent::service(call, name).await,
        Read::OwnChecks => return agent::checks(call).await,
        Read::OwnHealth { is_id } => return agent::health(call, name, is_id).await,
        Read::Members => return agent::members(call).await,
        Read::Datacenters => return Ok(agent::datacenters(call)),
        Read::Leader => return Ok(agent::leader(call).await),
        Read::Peers => return agent::peers(call).await,
        Read::Services => Selection::Services,
        Read::Nodes => Selection::Nodes,
        Read::Node(shape) => Selection::Node(name.to_ascii_lowercase(), shape),
        Read::State if name == "any" => Selection::State(None),
        // Consul still accepts this status, which no check has.
        Read::State if name == "unknown" => Selection::State(Some("unknown")),
        Read::State => Selection::State(Some(parse_health(name).map(health_name).ok_or_else(|| {
            Failure::invalid(format!(
                "the state must be any, passing, warning or critical, not {}",
                quoted(name)
            ))
        })?)),
        Read::Service(shape) => {
            let tags = call.values("tag").filter(|tag| shape != Shape::Checks && !tag.is_empty());
            Selection::Service {
                name: call.queried_service(name)?,
                shape,
                tags: tags.map(str::to_ascii_lowercase).collect(),
                is_passing_only: shape == Shape::Health && call.flag("passing")? == Some(true),
            }
        }
    };
    let pairs = call.values("node-meta").filter(|pair| !pair.is_empty());
    let node_metadata = pairs
        .map(|pair| pair.split_once(':').unwrap_or((pair, "")))
        .map(|(key, value)| (key.into(), value.into()))
        .collect();
    let namespace = match &selection {
        Selection::Service { name, .. } => name.namespace().into(),
        _ => call.namespace.clone(),
    };
    let filter = call.filter(selection.item_type())?;
    let own_node = match &selection {
        Selection::Node(name, _) => call.node().ok().filter(|own| is_named(&own.name, name)),
        _ => None,
    };
    blocking::respond(call, &Query { namespace, selection, filter, own_node, node_metadata }).await
}

async fn write(call: &Call<'_>, endpoint: Write, id: &str, fields: Fields) -> Result<(), Failure> {
    match endpoint {
        Write::Register => registration::register(call, fields).await,
        Write::RegisterCheck => registration::register_check(call, fields).await,
        Write::RegisterExternal => catalog::register(call, fields).await,
        Write::DeregisterExternal => catalog::deregister(call, fields).await,
        Write::Deregister => registration::deregister(call, id).await,
        Write::Maintenance => registration::maintenance(call, id).await,
        Write::DeregisterCheck => registration::deregister_check(call, id).await,
        Write::UpdateCheck => registration::update_check(call, id, fields).await,
        Write::Heartbeat(health) => {
            registration::heartbeat(call, id, health, call.nonempty("note").unwrap_or_default()).await
        }
    }
}

/// Parses the request's JSON body. Its `Namespace` field, if set, overrides the request's namespace.
fn namespaced_body(call: &mut Call<'_>, body: &[u8]) -> Result<Fields, Failure> {
    let mut fields = Fields::parse(body)?;
    let mut namespace = fields.text("Namespace")?;
    if namespace.is_empty() {
        // The catalog's registration has it in its service.
        namespace = fields.clone().object("Service")?.text("Namespace")?;
    }
    if !namespace.is_empty() {
        check_label("Namespace", &namespace)?;
        call.namespace = namespace;
    }
    if !["", "default"].contains(&fields.text("Partition")?.as_str()) {
        return Err(fields.invalid("Partition", "is not supported: Quorate has no admin partitions"));
    }
    // Consul's API also ignores this field; it is meant for definitions in an agent's configuration files.
    fields.text("Token")?;
    Ok(fields)
}
