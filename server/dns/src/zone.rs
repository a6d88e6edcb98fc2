//! Finds the DNS records for a query name in the service registry.
//!
//! - A service name resolves to the instances that [receive the client's traffic](Service::select), in random
//!   order. The client's availability zone is derived from its IP address.
//! - A name that exists but has no records of the requested type gets NODATA (RFC 2308). So does an empty
//!   non-terminal (RFC 8020). NXDOMAIN would mean to resolvers that nothing exists at or below the name.
//! - A response with a CNAME record has no other records (RFC 1034), and is never cached. An SRV target is never an
//!   alias (RFC 2782).

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Deref;
use std::sync::Arc;

use hickory_proto::op::{Query, ResponseCode};
use hickory_proto::rr::rdata::{CNAME, NS, PTR, SOA, SRV, TXT};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use quorate_core::access::acl::Identity;
use quorate_core::access::roles;
use quorate_core::registry::locality::Locale;
use quorate_core::registry::names::to_label;
use quorate_core::registry::{Entry, Instance, ParsedEntry, Service, ServiceName};
use quorate_discovery::Directory;
use quorate_runtime::environment::Environment;

use super::message::Response;
use super::names::{NAME_SERVER, QueryName, ReverseName, ServiceQuery};
use super::responder::{DnsSettings, NOT_READY, PROHIBITED};

/// The maximum length of one string in a TXT record, in bytes.
const TXT_STRING_BYTES_MAX: usize = 255;

/// One question, with everything that is needed to answer it.
pub(super) struct Lookup<'a> {
    pub directory: &'a Directory,
    pub settings: &'a DnsSettings,
    /// The domain that the question is in.
    pub domain: &'a [String],
    pub environment: &'a Environment,
    pub question: &'a Query,
    /// The client's IP address, as the identity whose permissions apply.
    pub identities: [Identity; 1],
    /// The address at which the query arrived.
    pub server: IpAddr,
    /// An upper bound on the number of answer records that fit in the response.
    pub answers_max: usize,
}

/// A group of instances that together receive a share of the traffic: the group's relative weight, and its
/// instances.
type Pool<'a> = (u32, Vec<&'a Instance>);

impl Lookup<'_> {
    /// Builds the response for `subject`, the parsed name of the question.
    pub(super) fn find(&self, subject: &QueryName) -> Response {
        let found = match subject {
            QueryName::Domain => self.domain(),
            QueryName::NameServer => Some(self.answer([self.server.into()])),
            QueryName::EmptyNonTerminal => Some(Response::default()),
            QueryName::Service(query) => self.service(query),
            QueryName::ConsulServices => Some(self.consul_services()),
            QueryName::ConsulService { service, tag, may_be_alias } => {
                self.consul_service(service, tag, *may_be_alias)
            }
            QueryName::ConsulNode(node) => self.consul_node(node),
            QueryName::Address(address) => Some(self.answer([(*address).into()])),
            QueryName::Reverse(reverse) => self.reverse(reverse),
            QueryName::Nonexistent => Some(ResponseCode::NXDomain.into()),
        };
        // `None` means that a record would contain a name that exceeds the 255 bytes that DNS allows.
        let mut response = found.unwrap_or_else(|| ResponseCode::ServFail.into());
        // dnsmasq takes a CNAME without its target's address to mean that the target has none, and keeps that for the
        // CNAME's TTL. Other resolvers would answer SRV queries from a cached CNAME.
        let is_alias = matches!(response.answers[..], [RData::CNAME(_)]);
        response.ttl = if is_alias { 0 } else { self.settings.ttl };
        if response.answers.is_empty()
            && matches!(response.code, ResponseCode::NoError | ResponseCode::NXDomain)
        {
            // Resolvers reject an SOA record whose owner is not at or above the question's name.
            let owner = match subject {
                QueryName::Reverse(_) => Some(self.question.name.clone()),
                _ => self.in_domain(&[]),
            };
            response.authority = owner.zip(self.soa()).map(|(owner, soa)| self.record(owner, soa));
        }
        response
    }

    fn domain(&self) -> Option<Response> {
        let name_server = self.in_domain(&[NAME_SERVER])?;
        let mut response = self.answer([self.soa()?, RData::NS(NS(name_server.clone()))]);
        if self.question.query_type == RecordType::NS {
            response.additionals.push(self.record(name_server, self.server.into()));
        }
        Some(response)
    }

    fn service(&self, query: &ServiceQuery) -> Option<Response> {
        let service = self.directory.service(&query.service);
        let response = self.records(query, &service)?;
        Some(if response.answers.is_empty() { self.explain_absence(&service, response) } else { response })
    }

    /// Replaces an empty response with an error if a denial or a recent restore is its cause.
    pub(super) fn explain_absence(&self, service: &Service, response: Response) -> Response {
        let failure = |code: ResponseCode, detail| Response { extended_error: Some(detail), ..code.into() };
        if self.directory.check_access(service, &self.identities).is_err() {
            return failure(ResponseCode::Refused, (PROHIBITED, "permission denied".into()));
        }
        match self.directory.check_absence() {
            Err(error) if service.candidates().is_empty() => {
                failure(ResponseCode::ServFail, (NOT_READY, error.detail))
            }
            _ => response,
        }
    }

    fn records(&self, query: &ServiceQuery, service: &Service) -> Option<Response> {
        let selector = query.selector.as_str();
        if selector.is_empty() {
            return self.instances(query, &self.select(service, self.visible(service, service.entries())));
        }
        let by_id = service.entry(selector).or_else(|| service.entry(&to_label(selector)));
        if let Some(entry) = self.visible(service, by_id).first() {
            return self.instances(query, &[(1, vec![&entry.instance])]);
        }
        let mut entries = self.visible(service, service.parsed_entries());
        let suffix = format!(".{selector}");
        let has_names_below = entries.iter().any(|entry| {
            let mut names = entry.tags().iter().chain([&entry.instance.id]);
            names.any(|name| name.to_ascii_lowercase().ends_with(&suffix))
        });
        entries.retain(|entry| entry.has_tag(selector));
        if entries.is_empty() {
            let exists = has_names_below && query.port.is_none();
            return Some(if exists { Response::default() } else { ResponseCode::NXDomain.into() });
        }
        self.instances(query, &self.select(service, entries.into_iter().map(ParsedEntry::entry).collect()))
    }

    pub(super) fn visible<'e, E: Deref<Target = Entry>>(
        &self,
        service: &Service,
        entries: impl IntoIterator<Item = &'e E>,
    ) -> Vec<&'e E> {
        self.directory.visible(service.name(), entries, &self.identities)
    }

    /// Selects the instances among `entries` that the querying client should use, according to the service's
    /// policy and the client's availability zone. Returns them in weighted groups.
    fn select<'e>(&self, service: &Service, entries: Vec<&'e Arc<Entry>>) -> Vec<Pool<'e>> {
        let zone = self.settings.zones.iter().find(|(network, _)| roles::is(network, &self.identities));
        let locale =
            Locale { zone: zone.map(|(_, zone)| zone.clone()).unwrap_or_default(), cluster: String::new() };
        let pools = service.select(&service.policy(), &locale, entries, |_| true).pools.into_iter();
        pools
            .map(|pool| (pool.weight, pool.entries.into_iter().map(|entry| &entry.instance).collect()))
            .collect()
    }

    /// Builds the response for a name that resolves to the instances in `pools`.
    fn instances(&self, query: &ServiceQuery, pools: &[Pool<'_>]) -> Option<Response> {
        let kind = self.question.query_type;
        if let Some(port) = &query.port {
            return match kind {
                RecordType::SRV | RecordType::ANY => self.srv(&query.service, port, pools),
                _ => Some(Response::default()),
            };
        }
        let is_alias = |(_, instances): &Pool<'_>| instances.iter().all(|instance| ip(instance).is_none());
        let is_requested = |address: &IpAddr| self.wants(&RData::from(*address));
        let wants_address = matches!(kind, RecordType::A | RecordType::AAAA | RecordType::ANY);
        if wants_address || pools.iter().all(is_alias) {
            // These records have no weights, so each response holds one pool, drawn by weight. A pool of host names
            // must get its share too. Its CNAME is never cached, and so hides no other pool's records.
            let has_records = |pool: &&Pool<'_>| {
                is_alias(pool)
                    || pool.1.iter().filter_map(|instance| ip(instance)).any(|address| is_requested(&address))
            };
            let Some(pool) = self.draw(pools.iter().filter(has_records).map(|pool| (pool.0, pool))) else {
                return Some(Response::default());
            };
            if is_alias(pool) {
                return alias_of(
                    self.draw(pool.1.iter().map(|instance| (instance.weight, &instance.address)))?,
                );
            }
            let addresses: BTreeSet<IpAddr> =
                pool.1.iter().filter_map(|instance| ip(instance)).filter(is_requested).collect();
            return Some(self.answer(self.sample(addresses).into_iter().map(RData::from)));
        }
        match kind {
            RecordType::SRV => self.srv(&query.service, "", pools),
            RecordType::TXT => {
                let instances =
                    self.sample(pools.iter().flat_map(|(_, instances)| instances.iter().copied()));
                Some(self.answer(instances.into_iter().filter_map(txt)))
            }
            _ => Some(Response::default()),
        }
    }

    /// Builds SRV records, whose weights are the instances' shares of the traffic.
    fn srv(&self, service: &ServiceName, port: &str, pools: &[Pool<'_>]) -> Option<Response> {
        // Instances that have the same host name and port become one record.
        let mut targets: BTreeMap<(&str, u16), (&Instance, f64)> = BTreeMap::new();
        for (weight, instances) in pools {
            let with_port =
                || instances.iter().filter_map(|instance| Some((*instance, instance.port(port)?)));
            let total: f64 = with_port().map(|(instance, _)| f64::from(instance.weight)).sum();
            for (instance, port) in with_port() {
                let target = if ip(instance).is_some() { &instance.id } else { &instance.address };
                let (_, share) = targets.entry((target.as_str(), port)).or_insert((instance, 0.0));
                *share += f64::from(*weight) * f64::from(instance.weight) / total;
            }
        }
        let largest = targets.values().map(|(_, share)| *share).fold(0.0, f64::max);
        let is_empty = targets.is_empty();
        let mut response = Response::default();
        for ((_, port), (instance, share)) in self.sample(targets) {
            let target = match ip(instance) {
                Some(_) => self.instance_name(service, &instance.id),
                None => name(instance.address.split('.')),
            };
            let Some(target) = target else { continue };
            if let Some(address) = ip(instance) {
                response.additionals.push(self.record(target.clone(), address.into()));
            }
            // Some clients divide SRV weights by 256, which would round small weights down to 0. So scale all
            // weights up until the largest equals the maximum.
            let weight = (share / largest * f64::from(u16::MAX)) as u16;
            response.answers.push(RData::SRV(SRV::new(0, weight.max(1), port, target)));
        }
        (is_empty || !response.answers.is_empty()).then_some(response)
    }

    /// Builds the response to a reverse lookup. The response is REFUSED unless the name matches the address
    /// of a service instance that the client may see.
    fn reverse(&self, reverse: &ReverseName) -> Option<Response> {
        let mut names = Vec::new();
        for (address, service) in self.directory.services_at(reverse.addresses()) {
            let is_inside = |entry: &&Arc<Entry>| ip(&entry.instance) == Some(address);
            for entry in self.visible(&service, service.entries().iter().filter(is_inside)) {
                if !reverse.is_complete() {
                    return Some(Response::default());
                }
                names.push(self.instance_name(service.name(), &entry.instance.id));
            }
        }
        if names.is_empty() {
            return Some(ResponseCode::Refused.into());
        }
        let pointers: Vec<RData> = names.into_iter().flatten().map(|name| RData::PTR(PTR(name))).collect();
        (!pointers.is_empty()).then(|| self.answer(pointers))
    }

    pub(super) fn wants(&self, data: &RData) -> bool {
        [data.record_type(), RecordType::ANY].contains(&self.question.query_type)
    }

    /// Builds a response from those of `records` that have the requested type.
    pub(super) fn answer(&self, records: impl IntoIterator<Item = RData>) -> Response {
        let mut answers: Vec<RData> = records.into_iter().filter(|data| self.wants(data)).collect();
        // One record set is a sufficient answer to an ANY query (RFC 8482).
        let kind = answers.first().map(RData::record_type);
        answers.retain(|data| Some(data.record_type()) == kind);
        Response { answers, ..Response::default() }
    }

    /// Draws one of the items at random, by weight.
    fn draw<T>(&self, items: impl Iterator<Item = (u32, T)>) -> Option<T> {
        let items: Vec<(u32, T)> = items.collect();
        let total: u64 = items.iter().map(|(weight, _)| u64::from(*weight)).sum();
        let mut point = self.environment.random_u64().checked_rem(total)?;
        items.into_iter().find_map(|(weight, item)| {
            let is_drawn = point < u64::from(weight);
            point = point.saturating_sub(weight.into());
            is_drawn.then_some(item)
        })
    }

    /// Returns the items in random order, without those that cannot fit in the response.
    pub(super) fn sample<T>(&self, items: impl IntoIterator<Item = T>) -> Vec<T> {
        let mut items: Vec<T> = items.into_iter().collect();
        let count = items.len().min(self.answers_max);
        let mut random = self.environment.random_u64();
        for index in 0..count {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let other = index + (random >> 33) as usize % (items.len() - index);
            items.swap(index, other);
        }
        items.truncate(count);
        items
    }

    pub(super) fn record(&self, owner: Name, data: RData) -> Record {
        Record::from_rdata(owner, self.settings.ttl, data)
    }

    fn in_domain(&self, labels: &[&str]) -> Option<Name> {
        name(labels.iter().copied().chain(self.domain.iter().map(String::as_str)))
    }

    fn instance_name(&self, service: &ServiceName, id: &str) -> Option<Name> {
        let labels: Vec<&str> =
            id.split('.').chain([service.service(), service.namespace(), "svc"]).collect();
        self.in_domain(&labels)
    }

    /// Builds the SOA record. Its negative-caching TTL equals the TTL of all other records.
    fn soa(&self) -> Option<RData> {
        let (server, contact) = (self.in_domain(&[NAME_SERVER])?, self.in_domain(&["hostmaster"])?);
        let serial = self.directory.coordinator().view().last_zxid().0 as u32;
        let (refresh, retry, expire) = (60, 10, 3600);
        Some(RData::SOA(SOA::new(server, contact, serial, refresh, retry, expire, self.settings.ttl)))
    }
}

/// Builds the response for a name that stands for `host`.
pub(super) fn alias_of(host: &str) -> Option<Response> {
    let alias = RData::CNAME(CNAME(name(host.split_terminator('.'))?));
    Some(Response { answers: vec![alias], ..Response::default() })
}

/// Builds an absolute name. Returns `None` if it is too long.
pub(super) fn name<'a>(labels: impl Iterator<Item = &'a str>) -> Option<Name> {
    Name::from_labels(labels.map(str::as_bytes)).ok()
}

/// Returns the instance's IP address, or `None` if it has a host name.
pub(super) fn ip(instance: &Instance) -> Option<IpAddr> {
    instance.address.parse().ok()
}

/// Builds an instance's TXT record: `id=billing-1`, `version=2`, the zone and the metadata. Strings that
/// exceed the DNS length limit are omitted.
fn txt(instance: &Instance) -> Option<RData> {
    let own = [("id", &instance.id), ("version", &instance.version), ("zone", &instance.locality.zone)];
    let own = own.into_iter().filter(|(_, value)| !value.is_empty());
    let metadata = instance.user_metadata().map(|(key, value)| (key.as_str(), value));
    let texts = own.chain(metadata).map(|(key, value)| format!("{key}={value}"));
    let texts = texts.filter(|text| text.len() <= TXT_STRING_BYTES_MAX).map(String::into_bytes);
    TXT::try_new(texts).ok().map(RData::TXT)
}
