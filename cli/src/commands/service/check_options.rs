//! The options of `quorate service register` that define health checks.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use quorate_core::registry::health_check::MAIN_CHECK;
use quorate_core::registry::{HealthCheck, HttpProbe, Probe, ProbeTls};

use crate::failure::{Failure, Outcome};
use crate::values::{milliseconds, parse_duration, read_text};

const SYNTAX: &str =
    "expected tcp, tls, http:/PATH, https:/PATH, grpc[:SERVICE], grpcs[:SERVICE] or ttl:DURATION";

/// The health checks of an instance. Each option applies to all checks that support it.
#[derive(Args, Debug)]
pub struct CheckOptions {
    /// Add a health check: tcp, tls, http:/PATH, https:/PATH, grpc[:SERVICE], grpcs[:SERVICE] or
    /// ttl:DURATION. Can be repeated. A check can also be given an id, and a port by name or number: for
    /// example, ready=http@admin:/ready is an HTTP check with the id `ready` on the port named `admin`.
    #[arg(long, value_parser = parse_check)]
    check: Vec<HealthCheck>,
    /// Interval between health checks.
    #[arg(long, default_value = "10s", value_parser = parse_duration, requires = "check")]
    check_interval: Duration,
    /// Timeout of one health check.
    #[arg(long, value_parser = parse_duration, requires = "check")]
    check_timeout: Option<Duration>,
    /// Number of consecutive successful checks after which the instance is passing.
    #[arg(long, requires = "check")]
    check_rise: Option<u32>,
    /// Number of consecutive failed checks after which the instance is critical.
    #[arg(long, requires = "check")]
    check_fall: Option<u32>,
    /// Request header of HTTP checks. Can be repeated.
    #[arg(long, value_name = "NAME: VALUE", value_parser = parse_header, requires = "check")]
    check_header: Vec<(String, String)>,
    /// Request method of HTTP checks. The default is GET.
    #[arg(long, value_name = "METHOD", value_parser = ["GET", "HEAD", "POST"], requires = "check")]
    check_method: Option<String>,
    /// Status codes that pass an HTTP check, such as 200-299,401. The default is 200-299.
    #[arg(long, value_name = "CODES", value_delimiter = ',', value_parser = parse_statuses, requires = "check")]
    check_status: Vec<(u16, u16)>,
    /// Let HTTP checks follow redirects to the same host.
    #[arg(long, requires = "check")]
    check_follow_redirects: bool,
    /// CA certificates that TLS checks trust besides the members' check_tls_ca, instead of their system's. The
    /// instance stores a copy.
    #[arg(long, value_name = "FILE", requires = "check")]
    check_ca: Option<PathBuf>,
    /// Name that TLS checks verify. The default is the Host header, or else the instance's address.
    #[arg(long, value_name = "NAME", requires = "check")]
    check_server_name: Option<String>,
    /// Let TLS checks accept any certificate.
    #[arg(long, requires = "check", conflicts_with = "check_ca")]
    check_skip_verify: bool,
    /// Remove the instance once it has been critical for this long.
    #[arg(long, value_parser = parse_duration, requires = "check")]
    remove_after: Option<Duration>,
}

impl CheckOptions {
    /// Returns the checks with the options applied. An unnamed check is named after its kind, or `main` if it is
    /// the only one.
    pub fn checks(&self) -> Outcome<Vec<HealthCheck>> {
        self.reject_unused()?;
        let ca_pem = self.check_ca.as_deref().map(read_text).transpose()?.unwrap_or_default();
        let mut checks = self.check.clone();
        for index in 0..checks.len() {
            if checks[index].id.is_empty() {
                let base = if checks.len() == 1 { MAIN_CHECK } else { checks[index].probe.name() };
                let mut ids =
                    std::iter::once(base.to_owned()).chain((2..).map(|number| format!("{base}-{number}")));
                checks[index].id =
                    ids.find(|id| checks.iter().all(|check| check.id != *id)).unwrap_or_default();
            }
            self.apply(&mut checks[index], &ca_pem);
        }
        Ok(checks)
    }

    fn apply(&self, check: &mut HealthCheck, ca_pem: &str) {
        check.interval_ms = milliseconds(self.check_interval);
        let timeout_ms = check.timeout_ms.min(check.interval_ms.max(1000));
        check.timeout_ms = self.check_timeout.map_or(timeout_ms, milliseconds);
        check.rise = self.check_rise.unwrap_or(check.rise);
        check.fall = self.check_fall.unwrap_or(check.fall);
        check.remove_after_ms = self.remove_after.map_or(0, milliseconds);
        if let Probe::Http(http) = &mut check.probe {
            http.method = self.check_method.clone().unwrap_or_default();
            (http.headers, http.statuses) = (self.check_header.clone(), self.check_status.clone());
            http.follows_redirects = self.check_follow_redirects;
        }
        if let Some(tls) = &mut check.tls {
            tls.server_name = self.check_server_name.clone().unwrap_or_default();
            (tls.ca_pem, tls.skips_verification) = (ca_pem.into(), self.check_skip_verify);
        }
    }

    /// Rejects options that apply to none of the checks.
    fn reject_unused(&self) -> Outcome {
        let has_http = self.check.iter().any(|check| matches!(check.probe, Probe::Http(_)));
        let has_tls = self.check.iter().any(|check| check.tls.is_some());
        let (http, tls) = ("an http or https check", "a tls, https or grpcs check");
        for (flag, is_unused, needed) in [
            ("--check-header", !self.check_header.is_empty() && !has_http, http),
            ("--check-method", self.check_method.is_some() && !has_http, http),
            ("--check-status", !self.check_status.is_empty() && !has_http, http),
            ("--check-follow-redirects", self.check_follow_redirects && !has_http, http),
            ("--check-ca", self.check_ca.is_some() && !has_tls, tls),
            ("--check-server-name", self.check_server_name.is_some() && !has_tls, tls),
            ("--check-skip-verify", self.check_skip_verify && !has_tls, tls),
        ] {
            if is_unused {
                return Err(Failure::usage(format!("{flag} requires {needed}")));
            }
        }
        Ok(())
    }
}

/// Parses `[ID=]KIND[@PORT][:ARGUMENT]`.
fn parse_check(text: &str) -> Result<HealthCheck, String> {
    let (kind, argument) = text.split_once(':').unwrap_or((text, ""));
    let (id, kind) = kind.split_once('=').unwrap_or(("", kind));
    let (kind, port) = kind.split_once('@').unwrap_or((kind, ""));
    let probe = match (kind, argument) {
        ("tcp" | "tls", "") => Probe::Tcp,
        ("http" | "https", path) if path.starts_with("//") => {
            return Err(
                "an HTTP health check takes a path, not a URL, because it always connects to the instance's \
                 address; for example: http:/healthz"
                    .into(),
            );
        }
        ("http" | "https", path) => Probe::Http(HttpProbe::new(if path.is_empty() { "/" } else { path })),
        ("grpc" | "grpcs", service) => Probe::Grpc { service: service.into() },
        ("ttl", ttl) if !ttl.is_empty() && port.is_empty() => {
            Probe::Ttl { ttl_ms: milliseconds(parse_duration(ttl)?) }
        }
        _ => return Err(SYNTAX.into()),
    };
    let mut check = HealthCheck::new(id, probe);
    check.tls = matches!(kind, "tls" | "https" | "grpcs").then(ProbeTls::default);
    match port.parse() {
        Ok(number) => check.port_number = Some(number),
        Err(_) => check.port = port.into(),
    }
    Ok(check)
}

fn parse_header(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once([':', '=']).ok_or("expected NAME: VALUE")?;
    Ok((name.trim().into(), value.trim().into()))
}

fn parse_statuses(text: &str) -> Result<(u16, u16), String> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let code =
        |code: &str| code.trim().parse().map_err(|_| "expected a status code or a range, such as 200-299");
    Ok((code(first)?, code(last)?))
}
