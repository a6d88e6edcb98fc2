//! Converts a check definition from Consul's API into one of the registry's health checks.
//!
//! In Consul, an agent on the instance's host runs the check. In Quorate the leader does, so a target such as
//! `localhost` is replaced with the address of the host that registers.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use axum::http::Uri;
use base64::prelude::{BASE64_STANDARD, Engine};
use quorate_core::kv::layout::{percent_decode, percent_encode};
use quorate_core::registry::instance::CONSECUTIVE_RESULTS_MAX;
use quorate_core::registry::names::check_address;
use quorate_core::registry::{CheckState, HealthCheck, HttpProbe, Instance, Probe, ProbeTls};
use quorate_core::text::HostPort;
use serde_json::Value;

use crate::failure::Failure;
use crate::fields::{Fields, is_empty};
use crate::node::Node;
use crate::record::parse_health;
use crate::request::Call;

/// Consul's minimum interval between probes. A shorter one is raised to it.
const INTERVAL_MS_MIN: u32 = 1000;
/// Consul's default timeout of a probe.
const TIMEOUT_MS: u32 = 10_000;
/// The registry's minimum timeout of a probe.
const TIMEOUT_MS_MIN: u32 = 10;
/// Consul's minimum for `DeregisterCriticalServiceAfter`. Smaller values are raised to it, as in Consul, so
/// that a service is not deregistered while it is still starting.
const REMOVE_AFTER_MS_MIN: u32 = 60_000;

/// What the meaning of a check's definition depends on.
pub struct Context<'a> {
    /// The instance's address.
    address: &'a str,
    /// The address that `localhost` means.
    local: &'a str,
}

impl<'a> Context<'a> {
    pub fn new(call: &Call<'_>, node: &'a Node, instance: &'a Instance) -> Context<'a> {
        let address = instance.address.as_str();
        // With shared ids, the caller's address is that of a proxy.
        let local = if call.shared.settings.has_shared_ids { address } else { &node.address };
        Context { address, local }
    }

    /// Returns the value of `HealthCheck::host` for the host in a check's target.
    fn host(&self, given: &str) -> String {
        let host = match given.parse::<IpAddr>() {
            Ok(IpAddr::V6(Ipv6Addr::LOCALHOST)) if self.local.parse() == Ok(Ipv4Addr::LOCALHOST) => given,
            Ok(IpAddr::V4(Ipv4Addr::LOCALHOST) | IpAddr::V6(Ipv6Addr::LOCALHOST)) => self.local,
            Ok(ip) if ip.is_unspecified() => self.local,
            Ok(ip) if self.address.parse() == Ok(ip) => self.address,
            _ if given.is_empty() || given.eq_ignore_ascii_case("localhost") => self.local,
            _ => given,
        };
        if host.eq_ignore_ascii_case(self.address) { String::new() } else { host.into() }
    }
}

/// Consumes the fields `Check` and `Checks` of a registration. Returns each definition with its path.
pub fn listed(fields: &mut Fields) -> Result<Vec<(String, Value)>, Failure> {
    let single = fields.value("Check").map(|check| ("Check".to_owned(), check));
    let listed = fields.take::<Vec<Value>>("Checks", "a list of objects")?.into_iter().enumerate();
    let all = single.into_iter().chain(listed.map(|(index, check)| (format!("Checks[{index}]"), check)));
    Ok(all.filter(|(_, check)| !is_empty(check)).collect())
}

/// Parses a Consul check definition. The check's id and name are empty unless the definition sets them.
pub fn parse(mut fields: Fields, context: &Context<'_>) -> Result<HealthCheck, Failure> {
    fields.reject(&["Args", "ScriptArgs", "Script", "Shell", "DockerContainerID"], "script checks")?;
    fields.reject(&["AliasNode", "AliasService"], "alias checks")?;
    fields.reject(&["UDP", "H2PING", "H2PingUseTLS", "OSService"], "checks of this kind")?;

    let mut check = HealthCheck::new(fields.text("CheckID")?, Probe::Tcp);
    (check.name, check.notes) = (fields.text("Name")?, fields.text("Notes")?);
    let status = fields.text("Status")?;
    if !status.is_empty() {
        let invalid = || fields.invalid("Status", "must be passing, warning or critical");
        check.initial_health = parse_health(&status).ok_or_else(invalid)?;
        check.state = CheckState::initial(check.initial_health);
    }
    check.remove_after_ms = match fields.milliseconds("DeregisterCriticalServiceAfter")? {
        0 => 0,
        given => given.max(REMOVE_AFTER_MS_MIN),
    };
    check.rise = consecutive_results(&mut fields, "SuccessBeforePassing")?;
    check.fall = consecutive_results(&mut fields, "FailuresBeforeCritical")?;
    // Failures below the threshold leave the status unchanged, and the stored output has a fixed limit.
    fields.number("FailuresBeforeWarning")?;
    fields.take::<u64>("OutputMaxSize", "a positive integer")?;
    set_probe(&mut check, &mut fields, context)?;
    fields.finish()?;
    Ok(check)
}

fn consecutive_results(fields: &mut Fields, name: &str) -> Result<u32, Failure> {
    match u32::from(fields.number(name)?) {
        count if count <= CONSECUTIVE_RESULTS_MAX => Ok(count.max(1)),
        _ => Err(fields.invalid(name, &format!("must be at most {CONSECUTIVE_RESULTS_MAX}"))),
    }
}

/// Consumes the fields that select the kind of probe, such as HTTP or TCP, and configures `check` from them.
fn set_probe(check: &mut HealthCheck, fields: &mut Fields, context: &Context<'_>) -> Result<(), Failure> {
    let (http, tcp, grpc) = (fields.text("HTTP")?, fields.text("TCP")?, fields.text("GRPC")?);
    let (ttl_ms, interval_ms) = (fields.milliseconds("TTL")?, fields.milliseconds("Interval")?);
    let timeout_ms = Some(fields.milliseconds("Timeout")?).filter(|given| *given > 0).unwrap_or(TIMEOUT_MS);
    let (tcp_uses_tls, grpc_uses_tls) = (fields.flag("TCPUseTLS")?, fields.flag("GRPCUseTLS")?);
    let (mut request, mut tls) = (http_request(fields)?, ProbeTls::default());
    (tls.server_name, tls.skips_verification) =
        (fields.text("TLSServerName")?, fields.flag("TLSSkipVerify")?);

    // Of several targets, Consul probes the first in this order.
    if [&http, &tcp, &grpc].iter().all(|target| target.is_empty()) && ttl_ms == 0 {
        return Err(Failure::invalid("Invalid check: set one of TTL, HTTP, TCP and GRPC"));
    }
    if (ttl_ms > 0) == (interval_ms > 0) {
        return Err(
            fields.invalid("Interval", "is required with HTTP, TCP and GRPC, and not allowed with TTL")
        );
    }
    if ttl_ms > 0 {
        check.probe = Probe::Ttl { ttl_ms };
        return Ok(());
    }
    check.interval_ms = interval_ms.max(INTERVAL_MS_MIN);
    check.timeout_ms = timeout_ms.max(TIMEOUT_MS_MIN);
    let (field, target, uses_tls) = if !http.is_empty() {
        let (target, uses_tls) = apply_url(&mut request, &http)
            .ok_or_else(|| fields.invalid("HTTP", "must be an http:// or https:// URL"))?;
        request.emulates_consul = true;
        check.probe = Probe::Http(request);
        ("HTTP", target, uses_tls)
    } else if !tcp.is_empty() {
        ("TCP", tcp, tcp_uses_tls)
    } else {
        let (target, service) = grpc.split_once('/').unwrap_or((&grpc, ""));
        check.probe = Probe::Grpc { service: service.into() };
        ("GRPC", target.to_owned(), grpc_uses_tls)
    };
    let parts = HostPort::split(&target).and_then(|target| Some((target.bare_host(), target.port_number()?)));
    let Some((host, port @ 1..)) = parts else {
        return Err(fields.invalid(field, "must name a host and a port from 1 to 65535"));
    };
    if tls.server_name.is_empty() && check_address(field, host).is_ok() {
        tls.server_name = host.into();
    }
    (check.host, check.port_number, check.tls) = (context.host(host), Some(port), uses_tls.then_some(tls));
    Ok(())
}

/// Sets a probe's path, and the headers that `url` implies. Returns its `HOST:PORT`, and whether it uses TLS.
fn apply_url(request: &mut HttpProbe, url: &str) -> Option<(String, bool)> {
    let url: Uri = percent_encode(url.as_bytes(), b"\"<>`").parse().ok()?;
    let (uses_tls, default_port) = match url.scheme_str()? {
        "http" => (false, 80),
        "https" => (true, 443),
        _ => return None,
    };
    let authority = url.authority()?.as_str();
    let (credentials, authority) = authority.rsplit_once('@').unwrap_or(("", authority));
    if !credentials.is_empty() && request.header("authorization").is_none() {
        let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
        let encoded = BASE64_STANDARD.encode(percent_decode(&format!("{user}:{password}"))?);
        request.headers.push(("Authorization".into(), format!("Basic {encoded}")));
    }
    if request.header("host").is_none() {
        request.headers.push(("Host".into(), authority.into()));
    }
    request.path =
        url.query().map_or_else(|| url.path().to_owned(), |query| format!("{}?{query}", url.path()));
    Some((
        if url.host() == Some(authority) { format!("{authority}:{default_port}") } else { authority.into() },
        uses_tls,
    ))
}

/// Consumes the fields that configure an HTTP probe, and returns the probe's settings without its path.
fn http_request(fields: &mut Fields) -> Result<HttpProbe, Failure> {
    let mut request = HttpProbe::default();
    (request.method, request.body) = (fields.text("Method")?, fields.text("Body")?);
    request.follows_redirects = !fields.flag("DisableRedirects")?;
    let headers: BTreeMap<String, Option<Vec<String>>> =
        fields.take("Header", "an object with lists of strings")?;
    // Like Consul, the probe frames its body itself.
    let is_framing =
        |name: &str| ["content-length", "transfer-encoding"].contains(&name.to_ascii_lowercase().as_str());
    for (name, values) in headers.into_iter().filter(|(name, _)| !is_framing(name)) {
        request.headers.extend(values.into_iter().flatten().map(|value| (name.clone(), value)));
    }
    Ok(request)
}
