//! Builds DNS responses from the service registry.
//!
//! - A service name resolves to its nearest serving instances, in random order. The client's zone is derived
//!   from its network, and defaults to this member's zone.
//! - An existing name without records of the requested type gets NODATA, not NXDOMAIN. NXDOMAIN for an AAAA
//!   query would make resolvers discard the service's A records too.
//! - A stale member still responds, and marks its responses with an extended error (RFC 8914).
//! - A UDP response whose answers do not all fit always has the TC flag set, so that the client retries over
//!   TCP.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::acl::Identity;
use quorate_core::registry::locality::{Locale, serving};
use quorate_core::registry::{Entry, Instance, Service, ServiceName};
use quorate_core::roles;
use simple_dns::rdata::{A, AAAA, CNAME, NS, OPT, OPTCode, PTR, RData, SOA, SRV, TXT};
use simple_dns::{
    CLASS, CharacterString, Name, OPCODE, Packet, PacketFlag, QCLASS, QTYPE, RCODE, ResourceRecord, TYPE,
};

use super::names::{QueryName, read};
use quorate_coordination::serving::Serving;
use quorate_discovery::Discovery;
use quorate_runtime::environment::Environment;

/// Maximum size of a response over TCP, in bytes.
pub const TCP_BYTES_MAX: usize = u16::MAX as usize;
/// Maximum size of a UDP response without EDNS.
const UDP_BYTES: u16 = 512;
/// Maximum size of a UDP response with EDNS, chosen to avoid IP fragmentation.
const EDNS_BYTES_MAX: u16 = 1232;
/// The highest weight in a SRV record.
const SRV_WEIGHT_MAX: u64 = 65_535;

/// The EDNS option code of "Extended DNS Error" (RFC 8914). The next three constants are the extended error
/// codes that a stale member sends.
const EXTENDED_ERROR: u16 = 15;
const STALE_ANSWER: u16 = 3;
const NOT_READY: u16 = 14;
const STALE_NXDOMAIN: u16 = 19;

/// Configuration of the DNS frontend.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DnsSettings {
    /// The listen address, for both UDP and TCP.
    pub listen: String,
    /// The domain that this server is authoritative for, as lowercase labels.
    pub domain: Vec<String>,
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
    discovery: Discovery,
    settings: DnsSettings,
    environment: Environment,
}

type Record = ResourceRecord<'static>;

/// The records that answer one question.
#[derive(Default)]
struct Reply {
    answers: Vec<Record>,
    additional: Vec<Record>,
    /// The name does not exist (NXDOMAIN).
    is_unknown: bool,
}

fn name(text: &str) -> Name<'static> {
    Name::new_unchecked(text).into_owned()
}

fn address_data(address: IpAddr) -> RData<'static> {
    match address {
        IpAddr::V4(address) => RData::A(A { address: address.into() }),
        IpAddr::V6(address) => RData::AAAA(AAAA { address: address.into() }),
    }
}

impl Responder {
    /// Creates a responder that reads from `discovery`.
    pub fn new(discovery: Discovery, settings: DnsSettings, environment: Environment) -> Responder {
        Responder { discovery, settings, environment }
    }

    /// Returns the encoded response to `message`, or `None` if it is not a query. If `bytes_max` is `None`,
    /// the size limit is the query's EDNS payload size, or 512 bytes without EDNS.
    pub fn respond(&self, message: &[u8], from: IpAddr, bytes_max: Option<usize>) -> Option<Vec<u8>> {
        // Ignore messages with the QR bit set: responding to a response could make two servers loop forever.
        let flags = *message.get(2)?;
        if message.len() < 12 || flags & 0x80 != 0 {
            return None;
        }
        let Ok(query) = Packet::parse(message) else {
            let mut format_error = Packet::new_reply(u16::from_be_bytes([message[0], message[1]]));
            *format_error.rcode_mut() = RCODE::FormatError;
            return format_error.build_bytes_vec().ok();
        };
        let mut reply = Packet::new_reply(query.id());
        *reply.opcode_mut() = query.opcode();
        if query.has_flags(PacketFlag::RECURSION_DESIRED) {
            reply.set_flags(PacketFlag::RECURSION_DESIRED);
        }
        let mut udp_bytes_max = UDP_BYTES;
        if let Some(options) = query.opt() {
            udp_bytes_max = options.udp_packet_size.clamp(UDP_BYTES, EDNS_BYTES_MAX);
            *reply.opt_mut() =
                Some(OPT { opt_codes: Vec::new(), udp_packet_size: EDNS_BYTES_MAX, version: 0 });
            if options.version > 0 {
                *reply.rcode_mut() = RCODE::BADVERS;
                return reply.build_bytes_vec().ok();
            }
        }
        let [question] = &query.questions[..] else {
            *reply.rcode_mut() = RCODE::FormatError;
            return reply.build_bytes_vec().ok();
        };
        reply.questions.push(question.clone());
        if query.opcode() != OPCODE::StandardQuery {
            *reply.rcode_mut() = RCODE::NotImplemented;
            return reply.build_bytes_vec().ok();
        }
        let lower =
            |label: &simple_dns::Label<'_>| String::from_utf8_lossy(label.as_ref()).to_ascii_lowercase();
        let labels: Vec<String> = question.qname.iter().map(lower).collect();
        let is_ours = matches!(question.qclass, QCLASS::CLASS(CLASS::IN) | QCLASS::ANY);
        let subject = read(&labels, &self.settings.domain).filter(|_| is_ours);
        let found = subject.and_then(|subject| self.find(&subject, question.qtype, &question.qname, from));
        let Some(Reply { answers, additional, is_unknown }) = found else {
            *reply.rcode_mut() = RCODE::Refused;
            return reply.build_bytes_vec().ok();
        };
        if self.discovery.coordinator().serving() != Serving::Current {
            let age = self.discovery.coordinator().data_age();
            // Respond with SERVFAIL if the data is too old or its age is unknown. The age is unknown if the
            // member has not caught up since it started, in which case it may be missing even
            // long-established services.
            if age.is_none_or(|age| self.settings.max_stale.is_some_and(|max| age > max)) {
                add_extended_error(&mut reply, NOT_READY, age);
                *reply.rcode_mut() = RCODE::ServerFailure;
                return reply.build_bytes_vec().ok();
            }
            add_extended_error(&mut reply, if is_unknown { STALE_NXDOMAIN } else { STALE_ANSWER }, age);
        }
        reply.set_flags(PacketFlag::AUTHORITATIVE_ANSWER);
        if is_unknown {
            *reply.rcode_mut() = RCODE::NameError;
        }
        if answers.is_empty() {
            reply.name_servers.push(self.soa());
        }
        (reply.answers, reply.additional_records) = (answers, additional);
        encode_within(reply, bytes_max.unwrap_or(udp_bytes_max.into()))
    }

    /// Looks up the records for `subject`. Returns `None` if this server is not authoritative for it.
    fn find(&self, subject: &QueryName, qtype: QTYPE, query: &Name<'_>, from: IpAddr) -> Option<Reply> {
        let owner = query.clone().into_owned();
        let identities = [Identity { scheme: "ip".into(), id: from.to_string() }];
        let record = |data| ResourceRecord::new(owner.clone(), CLASS::IN, self.settings.ttl, data);
        let wants = |kind: TYPE| matches!(qtype, QTYPE::TYPE(qtype) if qtype == kind) || qtype == QTYPE::ANY;
        let mut reply = Reply::default();
        match subject {
            QueryName::Domain => {
                if wants(TYPE::SOA) {
                    reply.answers.push(self.soa());
                }
                if wants(TYPE::NS) {
                    reply.answers.push(record(RData::NS(NS(self.server()))));
                }
            }
            QueryName::EmptyNonTerminal => {}
            QueryName::Nonexistent => reply.is_unknown = true,
            QueryName::Service(service) => {
                for entry in self.nearest(service, &identities) {
                    let instance = &entry.instance;
                    match instance.address.parse::<IpAddr>() {
                        Ok(address) if wants(type_of(address)) => {
                            reply.answers.push(record(address_data(address)))
                        }
                        _ => {}
                    }
                    if wants(TYPE::TXT) {
                        reply.answers.push(record(txt_record(instance)));
                    }
                }
                // A single record is a sufficient answer to an ANY query (RFC 8482).
                if qtype == QTYPE::ANY {
                    reply.answers.truncate(1);
                }
            }
            QueryName::Port(service, port) => {
                let near = self.nearest(service, &identities);
                let heaviest = near.iter().map(|entry| entry.instance.weight).max().unwrap_or(1);
                for entry in near.iter().filter(|_| wants(TYPE::SRV)) {
                    let instance = &entry.instance;
                    let Some(port) = instance.port(port) else { continue };
                    let target = self.name_of(service, &instance.id);
                    // Some clients divide SRV weights by 256, which would round small weights down to 0. So
                    // scale all weights up until the largest equals the SRV maximum.
                    let weight = u64::from(instance.weight) * SRV_WEIGHT_MAX / u64::from(heaviest);
                    let weight = weight.max(1) as u16;
                    reply.answers.push(record(RData::SRV(SRV {
                        priority: 0,
                        weight,
                        port,
                        target: target.clone(),
                    })));
                    if let Ok(address) = instance.address.parse() {
                        let additional = address_data(address);
                        reply.additional.push(ResourceRecord::new(
                            target,
                            CLASS::IN,
                            self.settings.ttl,
                            additional,
                        ));
                    }
                }
            }
            QueryName::Instance(service, id) => {
                let known = self.discovery.service(service);
                let visible = self.discovery.visible(service, known.entry(id), &identities);
                match visible.first() {
                    Some(entry) => match entry.instance.address.parse::<IpAddr>() {
                        Ok(address) if wants(type_of(address)) => {
                            reply.answers.push(record(address_data(address)))
                        }
                        Err(_) if !wants(TYPE::TXT) || qtype == QTYPE::ANY => {
                            reply.answers.push(record(RData::CNAME(CNAME(name(&entry.instance.address)))));
                        }
                        _ if wants(TYPE::TXT) => reply.answers.push(record(txt_record(&entry.instance))),
                        _ => {}
                    },
                    None => reply.is_unknown = true,
                }
            }
            QueryName::Address(address) => {
                let text = address.to_string();
                for service in self.discovery.services() {
                    let matching = service.entries().iter().filter(|entry| entry.instance.address == text);
                    for entry in self.discovery.visible(service.name(), matching, &identities) {
                        reply
                            .answers
                            .push(record(RData::PTR(PTR(self.name_of(service.name(), &entry.instance.id)))));
                    }
                }
                if reply.answers.is_empty() {
                    return None;
                }
                reply.answers.retain(|_| wants(TYPE::PTR));
            }
        }
        Some(reply)
    }

    /// Returns the nearest serving instances that this client may read, in random order.
    fn nearest(&self, name: &ServiceName, identities: &[Identity]) -> Vec<Arc<Entry>> {
        let service: Arc<Service> = self.discovery.service(name);
        let visible = self.discovery.visible(name, service.entries(), identities);
        let zone = self.settings.zones.iter().find(|(network, _)| roles::is(network, identities));
        let locale =
            Locale { zone: zone.map_or_else(String::new, |(_, zone)| zone.clone()), cluster: String::new() };
        let tiers = serving(&service, &service.policy(), &locale, visible);
        let mut near: Vec<Arc<Entry>> = tiers.into_iter().next().into_iter().flatten().cloned().collect();
        let mut random = self.environment.random_u64();
        for index in (1..near.len()).rev() {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            near.swap(index, ((random >> 33) % (index as u64 + 1)) as usize);
        }
        near
    }

    fn domain(&self) -> String {
        self.settings.domain.join(".")
    }

    fn server(&self) -> Name<'static> {
        name(&format!("ns.{}", self.domain()))
    }

    fn name_of(&self, service: &ServiceName, id: &str) -> Name<'static> {
        name(&format!("{id}.{}.{}.svc.{}", service.service(), service.namespace(), self.domain()))
    }

    /// Builds the SOA record. Its negative-caching TTL equals the TTL of all other records.
    fn soa(&self) -> Record {
        let ttl = self.settings.ttl;
        let data = SOA {
            mname: self.server(),
            rname: name(&format!("hostmaster.{}", self.domain())),
            serial: self.discovery.coordinator().last_zxid().0 as u32,
            refresh: 60,
            retry: 10,
            expire: 3600,
            minimum: ttl,
        };
        ResourceRecord::new(name(&self.domain()), CLASS::IN, ttl, RData::SOA(data))
    }
}

/// Adds an extended error that states the data's age, if the query used EDNS.
fn add_extended_error(reply: &mut Packet<'_>, code: u16, age: Option<Duration>) {
    if let Some(options) = reply.opt_mut() {
        let text =
            age.map_or("data is of unknown age".into(), |age| format!("data is {} s old", age.as_secs()));
        let data = [&code.to_be_bytes(), text.as_bytes()].concat();
        options.opt_codes.push(OPTCode { code: EXTENDED_ERROR, data: data.into() });
    }
}

fn type_of(address: IpAddr) -> TYPE {
    if address.is_ipv4() { TYPE::A } else { TYPE::AAAA }
}

/// Builds an instance's TXT record: `id=billing-1`, `version=2`, the zone and the metadata. Strings that
/// exceed the DNS length limit are omitted.
fn txt_record(instance: &Instance) -> RData<'static> {
    let own = [("id", &instance.id), ("version", &instance.version), ("zone", &instance.locality.zone)];
    let own =
        own.into_iter().filter(|(_, value)| !value.is_empty()).map(|(key, value)| format!("{key}={value}"));
    let metadata = instance.metadata.iter().map(|(key, value)| format!("{key}={value}"));
    let texts = own.chain(metadata).filter_map(|text| CharacterString::try_from(text).ok());
    RData::TXT(texts.fold(TXT::new(), TXT::with_char_string))
}

/// Encodes `reply` in at most `bytes_max` bytes. Additional records are dropped first. If that is not enough,
/// answers are dropped too, and a UDP response gets the TC flag.
fn encode_within(mut reply: Packet<'_>, bytes_max: usize) -> Option<Vec<u8>> {
    let whole = reply.build_bytes_vec_compressed().ok()?;
    if whole.len() <= bytes_max {
        return Some(whole);
    }
    reply.additional_records.clear();
    let mut bytes = reply.build_bytes_vec_compressed().ok()?;
    let is_tcp = bytes_max == TCP_BYTES_MAX;
    while bytes.len() > bytes_max && !reply.answers.is_empty() {
        // The TC flag tells a UDP client to retry over TCP. A TCP client has no such fallback, so it gets the
        // answers that fit, without the flag.
        if !is_tcp {
            reply.set_flags(PacketFlag::TRUNCATION);
        }
        let fits = reply.answers.len() * bytes_max / bytes.len();
        reply.answers.truncate(fits.min(reply.answers.len() - 1));
        bytes = reply.build_bytes_vec_compressed().ok()?;
    }
    Some(bytes)
}
