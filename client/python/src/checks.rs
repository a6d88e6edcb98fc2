//! Converts the health checks of a registration.

use pyo3::prelude::*;
use quorate::registry::{Health, HealthCheck, HttpProbe, Probe, ProbeTls};

use crate::error::{Error, Result};
use crate::values::seconds;

/// The fields of `quorate.Check`.
#[derive(FromPyObject)]
pub struct NewCheck {
    kind: String,
    target: String,
    id: String,
    port: String,
    tls: bool,
    interval: f64,
    timeout: Option<f64>,
    rise: u32,
    fall: u32,
    remove_after: f64,
}

impl TryFrom<NewCheck> for HealthCheck {
    type Error = Error;

    fn try_from(new: NewCheck) -> Result<HealthCheck> {
        let interval_ms = milliseconds("interval", new.interval)?;
        let probe = match new.kind.as_str() {
            "http" => {
                let mut http = HttpProbe::default();
                http.path = if new.target.is_empty() { "/".into() } else { new.target };
                Probe::Http(http)
            }
            "grpc" => Probe::Grpc { service: new.target },
            "tcp" | "ttl" if !new.target.is_empty() => {
                return Err(Error::bad_arguments("only an http or grpc check has a target"));
            }
            "tcp" => Probe::Tcp,
            "ttl" => Probe::Ttl { ttl_ms: interval_ms },
            _ => return Err(Error::bad_arguments("a check's kind must be tcp, http, grpc or ttl")),
        };
        let mut check = HealthCheck::new(if new.id.is_empty() { &new.kind } else { &new.id }, probe);
        check.remove_after_ms = milliseconds("remove_after", new.remove_after)?;
        if !matches!(check.probe, Probe::Ttl { .. }) {
            check.port = new.port;
            check.tls = new.tls.then(ProbeTls::default);
            check.interval_ms = interval_ms;
            check.timeout_ms = match new.timeout {
                Some(timeout) => milliseconds("timeout", timeout)?,
                None => check.timeout_ms.min(interval_ms),
            };
            check.rise = new.rise;
            check.fall = new.fall;
        }
        Ok(check)
    }
}

pub fn parse_health(name: &str) -> Result<Health> {
    match name {
        "passing" => Ok(Health::Passing),
        "warning" => Ok(Health::Warning),
        "critical" => Ok(Health::Critical),
        _ => Err(Error::bad_arguments("health must be passing, warning or critical")),
    }
}

fn milliseconds(name: &str, value: f64) -> Result<u32> {
    u32::try_from(seconds(name, value)?.as_millis())
        .map_err(|_| Error::bad_arguments(format!("{name} must be less than 49 days, not {value} s")))
}
