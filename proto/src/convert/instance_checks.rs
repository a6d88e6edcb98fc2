//! Converts the health check definitions of service instances to and from protobuf messages.

use quorate_core::registry::{CheckState, Health, HealthCheck, HttpProbe, Probe, ProbeTls};

use super::registry::{health, or_default};
use super::{WireError, required};
use crate::v1;
use crate::v1::instance_check::Probe as WireProbe;

impl From<HealthCheck> for v1::InstanceCheck {
    fn from(check: HealthCheck) -> v1::InstanceCheck {
        v1::InstanceCheck {
            id: check.id,
            name: check.name,
            notes: check.notes,
            probe: match check.probe {
                Probe::Tcp => Some(WireProbe::Tcp(v1::TcpCheck {})),
                Probe::Http(http) => Some(WireProbe::Http(http.into())),
                Probe::Grpc { service } => Some(WireProbe::Grpc(v1::GrpcCheck { service })),
                Probe::Ttl { ttl_ms } => Some(WireProbe::TtlMs(ttl_ms)),
                _ => None,
            },
            port: check.port,
            port_number: check.port_number.unwrap_or(0).into(),
            tls: check.tls.map(|tls| v1::ProbeTls {
                server_name: tls.server_name,
                ca_pem: tls.ca_pem,
                skip_verification: tls.skips_verification,
            }),
            interval_ms: check.interval_ms,
            timeout_ms: check.timeout_ms,
            rise: check.rise,
            fall: check.fall,
            remove_after_ms: check.remove_after_ms,
            initial_health: Some(v1::Health::from(check.initial_health).into()),
        }
    }
}

impl TryFrom<v1::InstanceCheck> for HealthCheck {
    type Error = WireError;

    fn try_from(wire: v1::InstanceCheck) -> Result<HealthCheck, WireError> {
        let probe = match required(wire.probe, "instance.checks.probe")? {
            WireProbe::Tcp(v1::TcpCheck {}) => Probe::Tcp,
            WireProbe::Http(http) => Probe::Http(http.into()),
            WireProbe::Grpc(v1::GrpcCheck { service }) => Probe::Grpc { service },
            WireProbe::TtlMs(ttl_ms) => Probe::Ttl { ttl_ms },
        };
        let too_large =
            WireError::Malformed { field: "instance.checks.port_number", problem: "is above 65535" };
        let port_number = u16::try_from(wire.port_number).map_err(|_| too_large)?;
        let mut check = HealthCheck::new(wire.id, probe);
        (check.name, check.notes, check.port) = (wire.name, wire.notes, wire.port);
        check.port_number = (port_number > 0).then_some(port_number);
        check.tls = wire.tls.map(|wire| {
            let mut tls = ProbeTls::default();
            (tls.server_name, tls.ca_pem) = (wire.server_name, wire.ca_pem);
            tls.skips_verification = wire.skip_verification;
            tls
        });
        check.interval_ms = or_default(wire.interval_ms, check.interval_ms);
        check.timeout_ms = or_default(wire.timeout_ms, check.timeout_ms.min(check.interval_ms.max(1000)));
        check.rise = or_default(wire.rise, check.rise);
        check.fall = or_default(wire.fall, check.fall);
        check.remove_after_ms = wire.remove_after_ms;
        check.initial_health = wire.initial_health.map_or(Ok(Health::Critical), health)?;
        check.state = CheckState::initial(check.initial_health);
        Ok(check)
    }
}

impl From<HttpProbe> for v1::HttpProbe {
    fn from(http: HttpProbe) -> v1::HttpProbe {
        let range = |(first, last): (u16, u16)| v1::StatusRange { first: first.into(), last: last.into() };
        v1::HttpProbe {
            path: http.path,
            method: http.method,
            headers: http.headers.into_iter().map(|(name, value)| v1::ProbeHeader { name, value }).collect(),
            body: http.body,
            statuses: http.statuses.into_iter().map(range).collect(),
            follow_redirects: http.follows_redirects,
        }
    }
}

impl From<v1::HttpProbe> for HttpProbe {
    fn from(wire: v1::HttpProbe) -> HttpProbe {
        // Validation rejects a saturated code, and names the valid range.
        let code = |code: u32| u16::try_from(code).unwrap_or(u16::MAX);
        let range = |range: v1::StatusRange| (code(range.first), code(or_default(range.last, range.first)));
        let mut http = HttpProbe::new(wire.path);
        (http.method, http.body, http.follows_redirects) = (wire.method, wire.body, wire.follow_redirects);
        http.headers = wire.headers.into_iter().map(|header| (header.name, header.value)).collect();
        http.statuses = wire.statuses.into_iter().map(range).collect();
        http
    }
}
