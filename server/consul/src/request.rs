//! An authenticated request, and the parameters that all endpoints share.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Query;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use bytes::Bytes;
use futures_util::StreamExt;
use quorate_coordination::Coordinator;
use quorate_coordination::client_memory::{Backlog, with_charge};
use quorate_core::access::Access;
use quorate_core::access::acl::Identity;
use quorate_core::access::teams::Payer;
use quorate_core::codec::reason::Reason;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::operations::request::Consistency;
use quorate_core::registry::layout::NAMESPACE;
use quorate_core::registry::names::{check_label, to_label};
use quorate_core::registry::{ParsedEntry, ServiceName};
use quorate_discovery::{Directory, Discovery};
use quorate_frontends::credentials::authenticate;
use quorate_transport::security::socket::Caller;
use tokio::time::timeout;

use crate::failure::{Failure, quoted, retry_transient};
use crate::filter::{Filter, schema};
use crate::node::Node;
use crate::{Components, Shared, duration};

/// How long a client may take to send a request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the server keeps reading and discarding an oversized request body before it responds with an
/// error. Most clients read the response only after they have sent the whole body.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);
/// The query parameters that are rejected, because ignoring them would give a wrong result. Each is paired
/// with the name of the missing feature, for the error message.
const UNSUPPORTED: [(&str, &str); 2] = [
    ("peer", "cluster peering; instances imported from linked clusters are listed with the local ones"),
    ("sameness-group", "sameness groups"),
];

/// A request whose caller has been authenticated.
pub struct Call<'a> {
    pub shared: &'a Shared,
    pub components: &'a Components,
    pub caller: Caller,
    pub identities: Vec<Identity>,
    /// A snapshot of the cluster's roles and access policy, taken just before the caller was authenticated. A
    /// blocking query compares it with the current state to detect changes to the caller's permissions.
    pub access: Arc<Access>,
    pub namespace: String,
    headers: HeaderMap,
    parameters: Vec<(String, String)>,
}

impl<'a> Call<'a> {
    /// Authenticates the caller, and validates the shared parameters.
    pub async fn new(
        shared: &'a Shared,
        components: &'a Components,
        caller: Caller,
        head: Parts,
    ) -> Result<Call<'a>, Failure> {
        let Query(parameters) = Query::<Vec<(String, String)>>::try_from_uri(&head.uri)
            .map_err(|error| Failure::invalid(error.body_text()))?;
        let (coordinator, headers) = (&components.backend.coordinator, head.headers);
        let (access, identities, namespace) = (coordinator.authorizer().access(), Vec::new(), String::new());
        let mut call =
            Call { shared, components, caller, identities, access, namespace, headers, parameters };
        if let Some(token) = call.nonempty("token").map(HeaderValue::from_str) {
            let token = token.map_err(|_| Failure::invalid("token contains a control character"))?;
            call.headers.insert("x-consul-token", token);
        }
        call.identities =
            authenticate(&components.authenticator, coordinator, &call.caller, &call.headers).await?;
        coordinator.authorizer().admit_connection(&call.caller, &call.identities)?;
        let in_header = call.headers.get("x-consul-namespace").and_then(|value| value.to_str().ok());
        let namespace =
            call.nonempty("ns").or(in_header).filter(|name| !name.is_empty()).unwrap_or(NAMESPACE);
        check_label("ns", namespace)?;
        call.namespace = namespace.to_owned();
        call.check_supported()?;
        Ok(call)
    }

    fn check_supported(&self) -> Result<(), Failure> {
        for (name, feature) in UNSUPPORTED {
            if self.values(name).any(|value| !value.is_empty()) {
                return Err(Failure::invalid(format!("{name} is not supported: Quorate has no {feature}")));
            }
        }
        if self.nonempty("partition").is_some_and(|partition| partition != "default") {
            return Err(Failure::invalid("partition is not supported: Quorate has no admin partitions"));
        }
        self.check_datacenter("dc", self.nonempty("dc").unwrap_or_default())
    }

    /// Fails if the parameter or field `name` selects another datacenter.
    pub fn check_datacenter(&self, name: &str, given: &str) -> Result<(), Failure> {
        if given.is_empty() || given.eq_ignore_ascii_case(self.datacenter()) {
            return Ok(());
        }
        Err(Failure::invalid(format!(
            "No path to datacenter: {name} is {}, but consul_datacenter is {:?}",
            quoted(given),
            self.datacenter()
        )))
    }

    /// Returns the request's filter for items of this type.
    pub fn filter(&self, item: &'static schema::Type) -> Result<Filter, Failure> {
        let mut given = self.values("filter").filter(|text| !text.is_empty());
        match (given.next(), given.next()) {
            (None, _) => Ok(Filter::default()),
            (Some(text), None) => {
                Filter::parse(text, item).map_err(|problem| Failure::invalid(format!("filter: {problem}")))
            }
            _ => Err(Failure::invalid("filter: give only one, and join its conditions with `and`")),
        }
    }

    pub fn coordinator(&self) -> &'a Coordinator {
        &self.components.backend.coordinator
    }

    pub fn discovery(&self) -> &'a Discovery {
        &self.components.backend.discovery
    }

    /// Returns this member's copy of the services.
    pub fn directory(&self) -> &'a Directory {
        self.discovery().directory()
    }

    pub fn datacenter(&self) -> &'a str {
        &self.shared.settings.datacenter
    }

    /// Returns the team or address that the caller's use of memory is counted against.
    pub fn client(&self) -> Option<Payer> {
        self.coordinator().authorizer().payer_of(&self.identities)
    }

    pub fn backlog(&self) -> Backlog {
        self.coordinator().backlog().for_client(self.client())
    }

    /// Fails unless the caller may read the instance.
    pub fn check_visible(&self, service: &ServiceName, entry: &ParsedEntry) -> Result<(), Failure> {
        match self.directory().visible(service, [entry], &self.identities).is_empty() {
            true => Err(Failure::denied()),
            false => Ok(()),
        }
    }

    /// Returns the caller's node.
    pub fn node(&self) -> Result<Node, Failure> {
        let remote =
            self.caller.address.ok_or_else(|| Failure::invalid("the caller's address is unknown"))?;
        Node::of_caller(&self.shared.settings, &self.components.backend, remote.ip(), &self.headers)
    }

    /// Returns the registry's name for the service that a client calls `name`.
    pub fn service_name(&self, name: &str) -> Result<ServiceName, Failure> {
        Ok(ServiceName::new(&self.namespace, &to_label(name))?)
    }

    /// Like [`Call::service_name`], but also accepts `SERVICE.NAMESPACE.svc`, for clients that cannot send a namespace.
    pub fn queried_service(&self, name: &str) -> Result<ServiceName, Failure> {
        let literal = self.service_name(name)?;
        let parts = name.strip_suffix(".svc").and_then(|rest| rest.split_once('.'));
        let qualified = parts.and_then(|(service, namespace)| ServiceName::new(namespace, service).ok());
        // A service may have been registered under such a name, but it must not take another namespace's callers.
        let exists = |name: &ServiceName| self.directory().service(name).has_instances();
        Ok(qualified.filter(|qualified| exists(qualified) || !exists(&literal)).unwrap_or(literal))
    }

    /// Converts an error about a service that the caller has named. A team's denial says how to grant `permissions`.
    pub fn explain(&self, error: Error, service: &ServiceName, permissions: &str) -> Failure {
        let Some(team) = self.access.team_of(&self.identities) else { return error.into() };
        if error.kind != ErrorKind::NoAuth
            || service.namespace() != NAMESPACE
            || !matches!(Reason::of(&error), Reason::Node(_))
        {
            return error.into();
        }
        let message = format!(
            "Permission denied: the request names no namespace, and team {team} has no right to {service}. Send \
             ns={team}, or have an admin run: quorate role allow {team} {permissions} {}",
            service.path()
        );
        Failure::new(StatusCode::FORBIDDEN, message)
    }

    /// Returns whether the client accepts a response in gzip.
    pub fn accepts_gzip(&self) -> bool {
        let values =
            self.headers.get_all(header::ACCEPT_ENCODING).iter().filter_map(|value| value.to_str().ok());
        values.flat_map(|value| value.split(',')).any(|coding| {
            let (name, weight) = coding.split_once(';').unwrap_or((coding, "q=1"));
            name.trim().eq_ignore_ascii_case("gzip") && weight.contains(|digit| matches!(digit, '1'..='9'))
        })
    }

    /// Returns all values of a query parameter.
    pub fn values(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.parameters.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// Returns the first value of a query parameter, unless it is empty.
    pub fn nonempty(&self, name: &'static str) -> Option<&str> {
        self.values(name).next().filter(|value| !value.is_empty())
    }

    /// Returns whether the request has a query parameter, whatever its value.
    pub fn has(&self, name: &'static str) -> bool {
        self.values(name).next().is_some()
    }

    /// Returns a query parameter that is a number.
    pub fn number(&self, name: &'static str) -> Result<Option<u64>, Failure> {
        let invalid =
            |text| Failure::invalid(format!("Invalid {name}: {} is not an unsigned integer", quoted(text)));
        self.values(name).next().map(|text| text.parse().map_err(|_| invalid(text))).transpose()
    }

    /// Returns a boolean query parameter. One without a value is true.
    pub fn flag(&self, name: &'static str) -> Result<Option<bool>, Failure> {
        match self.values(name).next() {
            None => Ok(None),
            Some("") => Ok(Some(true)),
            Some(text) => match parse_flag(text) {
                None => Err(Failure::invalid(format!("{name} must be true or false, not {}", quoted(text)))),
                flag => Ok(flag),
            },
        }
    }

    /// Returns a query parameter that is a duration.
    pub fn duration(&self, name: &'static str) -> Result<Option<Duration>, Failure> {
        self.nonempty(name).map(|text| duration::parse(name, text)).transpose()
    }

    /// Returns the consistency level for a read. The default is linearizable. A request that accepts stale
    /// data gets a local read instead, unless this member's data is older than the request's `max_stale`.
    pub fn consistency(&self) -> Result<Consistency, Failure> {
        let age_max = self.duration("max_stale")?;
        let allows_stale = self.has("stale") || self.has("cached") || age_max.is_some();
        if allows_stale && self.has("consistent") {
            return Err(Failure::invalid("consistent cannot be combined with stale, max_stale or cached"));
        }
        let is_too_old = age_max
            .is_some_and(|max| self.coordinator().availability().data_age().is_none_or(|age| age > max));
        Ok(if allows_stale && !is_too_old { Consistency::Session } else { Consistency::Linearizable })
    }

    /// Reads the request body. It counts against the client's memory until it is dropped.
    pub async fn body(&self, body: Body, bytes_max: usize) -> Result<Bytes, Failure> {
        let declared = self.headers.get(header::CONTENT_LENGTH);
        let declared: usize = declared.and_then(|value| value.to_str().ok()?.parse().ok()).unwrap_or(0);
        let mut charge = self.coordinator().request_budget().charge(self.client());
        let (mut chunks, mut received) = (body.into_data_stream(), Vec::new());
        // Requests that each held a part of their memory could wait for one another.
        if declared <= bytes_max {
            retry_transient(|| ready(charge.add(declared).map_err(Failure::from))).await?;
        }
        let receive = async {
            while declared.max(received.len()) <= bytes_max {
                let Some(chunk) = chunks.next().await else { return Ok::<_, Failure>(true) };
                let chunk =
                    chunk.map_err(|error| Failure::invalid(format!("cannot read the body: {error}")))?;
                if declared == 0 {
                    charge.add(chunk.len())?;
                }
                received.extend_from_slice(&chunk);
            }
            Ok(false)
        };
        let is_complete = timeout(BODY_TIMEOUT, receive).await.map_err(|_| {
            let message = format!("the request body did not arrive within {} s", BODY_TIMEOUT.as_secs());
            Failure::new(StatusCode::REQUEST_TIMEOUT, message)
        })??;
        if is_complete {
            return Ok(with_charge(received.into(), charge));
        }
        let _ = timeout(DISCARD_TIMEOUT, async { while let Some(Ok(_)) = chunks.next().await {} }).await;
        // Terraform splits its state into chunks if the text has "too large".
        let message = format!("the request body is too large: the limit is {bytes_max} bytes");
        Err(Failure::new(StatusCode::PAYLOAD_TOO_LARGE, message))
    }
}

/// Accepts the same spellings as Go's `strconv.ParseBool`.
pub fn parse_flag(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => Some(true),
        "0" | "f" | "F" | "false" | "False" | "FALSE" => Some(false),
        _ => None,
    }
}
