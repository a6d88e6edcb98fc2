//! Turns DNS queries into responses.
//!
//! A member whose data may be out of date, for example because it has lost the quorum, still responds, and
//! marks its responses as stale with an extended error (RFC 8914). It responds with SERVFAIL if its data is
//! too old or of unknown age.

use std::time::Duration;

use hickory_proto::op::{Query, ResponseCode};
use hickory_proto::rr::{DNSClass, RecordType};
use quorate_coordination::serving::Serving;
use quorate_core::access::acl::Identity;
use quorate_discovery::Directory;
use quorate_runtime::environment::Environment;

use super::message::{Request, Response, Transport};
use super::names::{self, QueryName};
use super::zone::Lookup;
use super::{Origin, consul};

// Extended error codes.
const STALE_ANSWER: u16 = 3;
pub(super) const NOT_READY: u16 = 14;
pub(super) const PROHIBITED: u16 = 18;
const STALE_NXDOMAIN: u16 = 19;

/// Configuration of the DNS frontend.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DnsSettings {
    /// The listen address, for both UDP and TCP.
    pub listen: String,
    /// The domain that this server is authoritative for, as lowercase labels.
    pub domain: Vec<String>,
    /// The datacenter in Consul's names, if those are served.
    pub consul_datacenter: Option<String>,
    /// The TTL of records, in seconds.
    pub ttl: u32,
    /// A stale member responds with SERVFAIL once its data is older than this.
    pub max_stale: Option<Duration>,
    /// Maps client networks to availability zones.
    pub zones: Vec<(Identity, String)>,
}

/// Turns DNS queries into responses.
#[derive(Debug)]
pub struct Responder {
    directory: Directory,
    settings: DnsSettings,
    environment: Environment,
}

impl Responder {
    /// Creates a responder that reads from `directory`.
    pub fn new(directory: Directory, settings: DnsSettings, environment: Environment) -> Responder {
        Responder { directory, settings, environment }
    }

    /// Returns the encoded response to `message`, or `None` if it is not a query.
    pub(super) fn respond(&self, message: &[u8], origin: Origin) -> Option<Vec<u8>> {
        let request = Request::decode(message, origin.transport)?;
        let response = match request.question() {
            Ok(question) => self.answer(question, origin, request.answers_max()),
            Err(code) => code.into(),
        };
        request.encode(&response)
    }

    fn answer(&self, question: &Query, origin: Origin, answers_max: usize) -> Response {
        let is_supported = matches!(question.query_class, DNSClass::IN | DNSClass::ANY)
            && !matches!(question.query_type, RecordType::AXFR | RecordType::IXFR);
        let labels = names::labels(&question.name);
        let own = names::read(&labels, &self.settings.domain);
        // `dns_domain` may itself be `consul`, or below it.
        let datacenter = self
            .settings
            .consul_datacenter
            .as_ref()
            .filter(|_| matches!(own, None | Some(QueryName::Nonexistent)));
        let (subject, domain) = match datacenter.and_then(|datacenter| consul::read(&labels, datacenter)) {
            None => (own, &self.settings.domain[..]),
            subject => (subject, &labels[labels.len() - 1..]),
        };
        let Some(subject) = subject.filter(|_| is_supported) else { return ResponseCode::Refused.into() };
        let coordinator = self.directory.coordinator();
        let stale_age = (coordinator.availability().serving() != Serving::Current)
            .then(|| coordinator.availability().data_age());
        // The age is unknown if the member has not caught up since it started. It may then be missing even
        // long-established services.
        if let Some(age) = stale_age
            && age.is_none_or(|age| self.settings.max_stale.is_some_and(|max| age > max))
        {
            return not_ready(age);
        }
        let lookup = Lookup {
            directory: &self.directory,
            settings: &self.settings,
            domain,
            environment: &self.environment,
            question,
            identities: [Identity { scheme: "ip".into(), id: origin.client.to_string() }],
            server: origin.server,
            answers_max,
        };
        let mut response = lookup.find(&subject);
        if let Some(age) = stale_age {
            let code = if response.code == ResponseCode::NXDomain { STALE_NXDOMAIN } else { STALE_ANSWER };
            response.extended_error.get_or_insert((code, describe_age(age)));
        }
        response
    }
}

/// Returns the encoded response of a member that has no data yet, or `None` if `message` is not a query.
pub(super) fn respond_during_startup(message: &[u8], transport: Transport) -> Option<Vec<u8>> {
    let request = Request::decode(message, transport)?;
    request.encode(&request.question().map_or_else(Response::from, |_| not_ready(None)))
}

fn not_ready(age: Option<Duration>) -> Response {
    Response { extended_error: Some((NOT_READY, describe_age(age))), ..ResponseCode::ServFail.into() }
}

fn describe_age(age: Option<Duration>) -> String {
    age.map_or("data is of unknown age".into(), |age| format!("data is {} s old", age.as_secs()))
}
