//! Answers to questions.
//!
//! - A service is answered with the nearest instances that serve, in random order. The caller's zone follows from its
//!   network, or is the member's.
//! - "Nobody" is not "no such name": resolvers would drop the IPv4 address of a service that has no IPv6 one.
//! - A stale member still responds, and marks its responses with an extended error (RFC 8914).
//! - What does not fit is marked as cut short, always, so that callers ask again over TCP.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::acl::Identity;
use quorate_core::registry::nearness::{Locale, serving};
use quorate_core::registry::{Entry, Instance, Service, ServiceName};
use quorate_core::roles;
use simple_dns::rdata::{A, AAAA, CNAME, NS, OPT, OPTCode, PTR, RData, SOA, SRV, TXT};
use simple_dns::{
    CLASS, CharacterString, Name, OPCODE, Packet, PacketFlag, QCLASS, QTYPE, RCODE, ResourceRecord, TYPE,
};

use super::names::{Subject, read};
use quorate_coordination::serving::Serving;
use quorate_discovery::Discovery;
use quorate_runtime::environment::Environment;

/// An answer over TCP may be so long.
pub const TCP_BYTES_MAX: usize = u16::MAX as usize;
/// An answer over UDP without EDNS.
const UDP_BYTES: u16 = 512;
/// One with EDNS at most: what passes through all networks in one piece.
const EDNS_BYTES_MAX: u16 = 1232;
/// The highest weight in a SRV record.
const SRV_WEIGHT_MAX: u64 = 65_535;

/// The EDNS option "Extended DNS Error", and the three of its codes that a stale member sends (RFC 8914).
const EXTENDED_ERROR: u16 = 15;
const STALE_ANSWER: u16 = 3;
const NOT_READY: u16 = 14;
const STALE_NXDOMAIN: u16 = 19;

/// How this port answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DnsSettings {
    /// Where it listens.
    pub listen: String,
    /// The domain, as labels in small letters.
    pub domain: Vec<String>,
    /// How long answers may be kept, in seconds.
    pub ttl: u32,
    /// A stale member responds with SERVFAIL once its data is older than this.
    pub max_stale: Option<Duration>,
    /// Zones of callers, by network.
    pub zones: Vec<(Identity, String)>,
}

/// Answers questions.
#[derive(Debug)]
pub struct Answers {
    discovery: Discovery,
    settings: DnsSettings,
    environment: Environment,
}

type Record = ResourceRecord<'static>;

/// What is said to one question.
#[derive(Default)]
struct Reply {
    answers: Vec<Record>,
    further: Vec<Record>,
    /// The name does not exist.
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

impl Answers {
    /// On one member.
    pub fn new(discovery: Discovery, settings: DnsSettings, environment: Environment) -> Answers {
        Answers { discovery, settings, environment }
    }

    /// The answer to a message; `None` for what is no question. Without a length, the message says how long it may be.
    pub fn answer(&self, message: &[u8], from: IpAddr, bytes_max: Option<usize>) -> Option<Vec<u8>> {
        // Answers are never answered: two servers would go on for ever.
        let flags = *message.get(2)?;
        if message.len() < 12 || flags & 0x80 != 0 {
            return None;
        }
        let Ok(asked) = Packet::parse(message) else {
            let mut refusal = Packet::new_reply(u16::from_be_bytes([message[0], message[1]]));
            *refusal.rcode_mut() = RCODE::FormatError;
            return refusal.build_bytes_vec().ok();
        };
        let mut reply = Packet::new_reply(asked.id());
        *reply.opcode_mut() = asked.opcode();
        if asked.has_flags(PacketFlag::RECURSION_DESIRED) {
            reply.set_flags(PacketFlag::RECURSION_DESIRED);
        }
        let mut room = UDP_BYTES;
        if let Some(options) = asked.opt() {
            room = options.udp_packet_size.clamp(UDP_BYTES, EDNS_BYTES_MAX);
            *reply.opt_mut() =
                Some(OPT { opt_codes: Vec::new(), udp_packet_size: EDNS_BYTES_MAX, version: 0 });
            if options.version > 0 {
                *reply.rcode_mut() = RCODE::BADVERS;
                return reply.build_bytes_vec().ok();
            }
        }
        let [question] = &asked.questions[..] else {
            *reply.rcode_mut() = RCODE::FormatError;
            return reply.build_bytes_vec().ok();
        };
        reply.questions.push(question.clone());
        if asked.opcode() != OPCODE::StandardQuery {
            *reply.rcode_mut() = RCODE::NotImplemented;
            return reply.build_bytes_vec().ok();
        }
        let lower =
            |label: &simple_dns::Label<'_>| String::from_utf8_lossy(label.as_ref()).to_ascii_lowercase();
        let labels: Vec<String> = question.qname.iter().map(lower).collect();
        let is_ours = matches!(question.qclass, QCLASS::CLASS(CLASS::IN) | QCLASS::ANY);
        let subject = read(&labels, &self.settings.domain).filter(|_| is_ours);
        let found = subject.and_then(|subject| self.find(&subject, question.qtype, &question.qname, from));
        let Some(Reply { answers, further, is_unknown }) = found else {
            *reply.rcode_mut() = RCODE::Refused;
            return reply.build_bytes_vec().ok();
        };
        if self.discovery.coordinator().serving() != Serving::Current {
            let age = self.discovery.coordinator().data_age();
            // A member that has not been current since it started may lack services that have long existed.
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
        (reply.answers, reply.additional_records) = (answers, further);
        fit(reply, bytes_max.unwrap_or(room.into()))
    }

    /// `None` if it is for others to answer.
    fn find(&self, subject: &Subject, wanted: QTYPE, asked: &Name<'_>, from: IpAddr) -> Option<Reply> {
        let owner = asked.clone().into_owned();
        let identities = [Identity { scheme: "ip".into(), id: from.to_string() }];
        let record = |data| ResourceRecord::new(owner.clone(), CLASS::IN, self.settings.ttl, data);
        let wants =
            |kind: TYPE| matches!(wanted, QTYPE::TYPE(wanted) if wanted == kind) || wanted == QTYPE::ANY;
        let mut reply = Reply::default();
        match subject {
            Subject::Domain => {
                if wants(TYPE::SOA) {
                    reply.answers.push(self.soa());
                }
                if wants(TYPE::NS) {
                    reply.answers.push(record(RData::NS(NS(self.server()))));
                }
            }
            Subject::Between => {}
            Subject::Nothing => reply.is_unknown = true,
            Subject::Service(service) => {
                for entry in self.nearest(service, &identities) {
                    let instance = &entry.instance;
                    match instance.address.parse::<IpAddr>() {
                        Ok(address) if wants(type_of(address)) => {
                            reply.answers.push(record(address_data(address)))
                        }
                        _ => {}
                    }
                    if wants(TYPE::TXT) {
                        reply.answers.push(record(text_of(instance)));
                    }
                }
                // Of all that there is, one kind is enough (RFC 8482).
                if wanted == QTYPE::ANY {
                    reply.answers.truncate(1);
                }
            }
            Subject::Port(service, port) => {
                let near = self.nearest(service, &identities);
                let heaviest = near.iter().map(|entry| entry.instance.weight).max().unwrap_or(1);
                for entry in near.iter().filter(|_| wants(TYPE::SRV)) {
                    let instance = &entry.instance;
                    let Some(port) = instance.port(port) else { continue };
                    let target = self.name_of(service, &instance.id);
                    // Some callers divide weights by 256: the heaviest gets the most that there is.
                    let weight = u64::from(instance.weight) * SRV_WEIGHT_MAX / u64::from(heaviest);
                    let weight = weight.max(1) as u16;
                    reply.answers.push(record(RData::SRV(SRV {
                        priority: 0,
                        weight,
                        port,
                        target: target.clone(),
                    })));
                    if let Ok(address) = instance.address.parse() {
                        let further = address_data(address);
                        reply.further.push(ResourceRecord::new(
                            target,
                            CLASS::IN,
                            self.settings.ttl,
                            further,
                        ));
                    }
                }
            }
            Subject::Instance(service, id) => {
                let known = self.discovery.service(service);
                let visible = self.discovery.visible(service, known.entry(id), &identities);
                match visible.first() {
                    Some(entry) => match entry.instance.address.parse::<IpAddr>() {
                        Ok(address) if wants(type_of(address)) => {
                            reply.answers.push(record(address_data(address)))
                        }
                        Err(_) if !wants(TYPE::TXT) || wanted == QTYPE::ANY => {
                            reply.answers.push(record(RData::CNAME(CNAME(name(&entry.instance.address)))));
                        }
                        _ if wants(TYPE::TXT) => reply.answers.push(record(text_of(&entry.instance))),
                        _ => {}
                    },
                    None => reply.is_unknown = true,
                }
            }
            Subject::Address(address) => {
                let text = address.to_string();
                for service in self.discovery.services() {
                    let there = service.entries().iter().filter(|entry| entry.instance.address == text);
                    for entry in self.discovery.visible(service.name(), there, &identities) {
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

    /// Those who serve this caller now, in random order.
    fn nearest(&self, name: &ServiceName, identities: &[Identity]) -> Vec<Arc<Entry>> {
        let service: Arc<Service> = self.discovery.service(name);
        let visible = self.discovery.visible(name, service.entries(), identities);
        let zone = self.settings.zones.iter().find(|(network, _)| roles::is(network, identities));
        let locale =
            Locale { zone: zone.map_or_else(String::new, |(_, zone)| zone.clone()), cluster: String::new() };
        let tiers = serving(&service, &service.policy(), &locale, visible);
        let mut near: Vec<Arc<Entry>> = tiers.into_iter().next().into_iter().flatten().cloned().collect();
        let mut random = self.environment.random_u64();
        for place in (1..near.len()).rev() {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            near.swap(place, ((random >> 33) % (place as u64 + 1)) as usize);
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

    /// How long resolvers may keep that there is nothing: as long as everything else.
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

/// `id=billing-1`, `version=2`, and the metadata. A text longer than DNS takes is left out.
fn text_of(instance: &Instance) -> RData<'static> {
    let own = [("id", &instance.id), ("version", &instance.version), ("zone", &instance.locality.zone)];
    let own =
        own.into_iter().filter(|(_, value)| !value.is_empty()).map(|(key, value)| format!("{key}={value}"));
    let metadata = instance.metadata.iter().map(|(key, value)| format!("{key}={value}"));
    let texts = own.chain(metadata).filter_map(|text| CharacterString::try_from(text).ok());
    RData::TXT(texts.fold(TXT::new(), TXT::with_char_string))
}

/// The message, as long as it may be. What is only helpful goes first; if that is not enough, the answer says that it is
/// cut short.
fn fit(mut reply: Packet<'_>, bytes_max: usize) -> Option<Vec<u8>> {
    let whole = reply.build_bytes_vec_compressed().ok()?;
    if whole.len() <= bytes_max {
        return Some(whole);
    }
    reply.additional_records.clear();
    let mut bytes = reply.build_bytes_vec_compressed().ok()?;
    let is_tcp = bytes_max == TCP_BYTES_MAX;
    while bytes.len() > bytes_max && !reply.answers.is_empty() {
        // Over TCP nobody can ask for more: these are a choice by chance, as their order is.
        if !is_tcp {
            reply.set_flags(PacketFlag::TRUNCATION);
        }
        let fits = reply.answers.len() * bytes_max / bytes.len();
        reply.answers.truncate(fits.min(reply.answers.len() - 1));
        bytes = reply.build_bytes_vec_compressed().ok()?;
    }
    Some(bytes)
}
