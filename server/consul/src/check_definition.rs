//! Converts a check definition from Consul's API into one of the registry's health checks.
//!
//! In Consul, an agent on the instance's host runs the check, and may probe any target. In Quorate, the
//! leader runs it, and probes only the instance's own address. So only the port and the protocol settings of
//! the definition's target are used, not its host.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use axum::http::Uri;
use quorate_core::registry::instance::CONSECUTIVE_RESULTS_MAX;
use quorate_core::registry::{CheckState, HealthCheck, HttpProbe, Probe, ProbeTls};

use crate::failure::{Failure, quoted};
use crate::fields::Fields;
use crate::record::parse_health;

/// Consul's minimum interval between probes. A shorter one is raised to it.
const INTERVAL_MS_MIN: u32 = 1000;
/// Consul's default timeout of a probe.
const TIMEOUT_MS: u32 = 10_000;
/// The registry's minimum timeout of a probe.
const TIMEOUT_MS_MIN: u32 = 10;
/// Consul's minimum for `DeregisterCriticalServiceAfter`. Smaller values are raised to it, as in Consul, so
/// that a service is not deregistered while it is still starting.
const REMOVE_AFTER_MS_MIN: u32 = 60_000;

/// Parses a Consul check definition for the instance at `address`. The check's id and name are empty unless
/// the definition sets them.
pub fn parse(mut fields: Fields, address: &str) -> Result<HealthCheck, Failure> {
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
    set_probe(&mut check, &mut fields, address)?;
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
fn set_probe(check: &mut HealthCheck, fields: &mut Fields, address: &str) -> Result<(), Failure> {
    let (http, tcp, grpc) = (fields.text("HTTP")?, fields.text("TCP")?, fields.text("GRPC")?);
    let (ttl_ms, interval_ms) = (fields.milliseconds("TTL")?, fields.milliseconds("Interval")?);
    let timeout_ms = Some(fields.milliseconds("Timeout")?).filter(|given| *given > 0).unwrap_or(TIMEOUT_MS);
    let (tcp_uses_tls, grpc_uses_tls) = (fields.flag("TCPUseTLS")?, fields.flag("GRPCUseTLS")?);
    let (mut request, mut tls) = (http_request(fields)?, ProbeTls::default());
    (tls.server_name, tls.skips_verification) =
        (fields.text("TLSServerName")?, fields.flag("TLSSkipVerify")?);

    let kinds = [!http.is_empty(), !tcp.is_empty(), !grpc.is_empty(), ttl_ms > 0];
    if kinds.into_iter().filter(|is_set| *is_set).count() != 1 {
        return Err(Failure::invalid("Invalid check: set exactly one of TTL, HTTP, TCP and GRPC"));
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
    check.timeout_ms = timeout_ms.clamp(TIMEOUT_MS_MIN, check.interval_ms);
    let (port, uses_tls) = if !http.is_empty() {
        let url = http.parse::<Uri>().ok().filter(|url| matches!(url.scheme_str(), Some("http" | "https")));
        let url = url.ok_or_else(|| fields.invalid("HTTP", "must be an http:// or https:// URL"))?;
        let (authority, uses_tls) =
            (url.authority().map_or("", |own| own.as_str()), url.scheme_str() == Some("https"));
        if authority.contains('@') {
            return Err(fields.invalid("HTTP", "must not contain credentials; send them in Header"));
        }
        request.path =
            url.query().map_or_else(|| url.path().to_owned(), |query| format!("{}?{query}", url.path()));
        check.probe = Probe::Http(request);
        let target = match url.host() == Some(authority) {
            true => format!("{authority}:{}", if uses_tls { 443 } else { 80 }),
            false => authority.to_owned(),
        };
        (port_of(fields, "HTTP", &target, address)?, uses_tls)
    } else if !grpc.is_empty() {
        let (target, service) = grpc.split_once('/').unwrap_or((&grpc, ""));
        check.probe = Probe::Grpc { service: service.into() };
        (port_of(fields, "GRPC", target, address)?, grpc_uses_tls)
    } else {
        (port_of(fields, "TCP", &tcp, address)?, tcp_uses_tls)
    };
    (check.port_number, check.tls) = (Some(port), uses_tls.then_some(tls));
    Ok(())
}

/// Consumes the fields that configure an HTTP probe, and returns the probe's settings without its path.
fn http_request(fields: &mut Fields) -> Result<HttpProbe, Failure> {
    let mut request = HttpProbe::default();
    (request.method, request.body) = (fields.text("Method")?.to_ascii_uppercase(), fields.text("Body")?);
    request.follows_redirects = !fields.flag("DisableRedirects")?;
    let headers: BTreeMap<String, Vec<String>> = fields.take("Header", "an object with lists of strings")?;
    for (name, values) in headers {
        request.headers.extend(values.into_iter().map(|value| (name.clone(), value)));
    }
    Ok(request)
}

/// Returns the port of a check's `target`, which is `HOST:PORT`. Fails unless `HOST` is the instance's
/// `address` or means the local machine, as `localhost` does.
fn port_of(fields: &Fields, name: &str, target: &str, address: &str) -> Result<u16, Failure> {
    let parts = target.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
    let Some((host, port @ 1..)) = parts else {
        return Err(fields.invalid(name, "must name a host and a port from 1 to 65535"));
    };
    let host = host.trim_matches(['[', ']']);
    let is_instance = match host.parse::<IpAddr>() {
        Ok(IpAddr::V4(Ipv4Addr::LOCALHOST) | IpAddr::V6(Ipv6Addr::LOCALHOST)) => true,
        Ok(host) => host.is_unspecified() || address.parse::<IpAddr>() == Ok(host),
        Err(_) => ["", "localhost", address].iter().any(|own| own.eq_ignore_ascii_case(host)),
    };
    if is_instance {
        return Ok(port);
    }
    let reason = format!(
        "names the host {}, but a check may probe only its instance's Address ({}), which must be within \
         check_targets",
        quoted(host),
        quoted(address)
    );
    Err(fields.invalid(name, &reason))
}
