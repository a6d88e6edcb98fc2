//! An instance of a service: its address, weight, health and mode.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use super::InstanceState;
use super::names::{bad, check_address, check_bytes, check_count, check_label, check_range, check_text};
use crate::error::Error;

/// The maximum weight of an instance.
pub const WEIGHT_MAX: u32 = 65_535;
/// The maximum number of named ports of an instance.
pub const PORTS_MAX: usize = 16;
/// The maximum number of metadata entries of an instance.
pub const METADATA_ENTRIES_MAX: usize = 64;
/// The maximum length of a metadata key in bytes.
pub const METADATA_KEY_BYTES_MAX: usize = 128;
/// The maximum total size of an instance's metadata keys and values, in bytes.
pub const METADATA_BYTES_MAX: usize = 16 * 1024;
/// The maximum length in bytes of most free-text fields, such as an instance's software version, the reason
/// for its status, or the HTTP path of a health check.
pub const TEXT_BYTES_MAX: usize = 256;
/// The maximum reported load, in thousandths of the instance's capacity.
pub const LOAD_MAX: u32 = 1_000_000;
/// The maximum drain timeout in milliseconds: one hour. A draining instance that has not deregistered within
/// its timeout is removed.
pub const DRAIN_MS_MAX: u32 = 3_600_000;
/// The minimum and maximum interval between health checks, in milliseconds.
pub const INTERVAL_MS: (u32, u32) = (100, 3_600_000);
/// The maximum value of [`Check::rise`] and [`Check::fall`].
pub const CONSECUTIVE_RESULTS_MAX: u32 = 100;

/// One instance of a service, as stored in its znode's data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instance {
    // The order of the fields is part of the stored format. Any change to them requires a new format version.
    /// The instance id: a DNS label that is unique within the service.
    pub id: String,
    /// An IP address or host name, without a port.
    pub address: String,
    /// Ports by name.
    pub ports: BTreeMap<String, u16>,
    /// The application protocol, such as `grpc`, `http` or `tcp`. A DNS label, or empty.
    pub protocol: String,
    /// The load-balancing weight relative to other instances, from 1 to 65,535.
    pub weight: u32,
    /// The region and zone in which the instance runs.
    pub locality: Locality,
    /// Arbitrary key-value pairs, for filtering and display. A few reserved keys store other attributes, such as
    /// tags; [`Instance::user_metadata`] omits them.
    pub metadata: BTreeMap<String, String>,
    /// The version of the instance's software. Traffic splits select instances by it.
    pub version: String,
    /// A number, chosen by the registrant, that orders registrations of the same instance id. A registration
    /// with a higher generation immediately replaces the existing one.
    pub generation: u64,
    /// The health, as determined by health checks or reported by the instance.
    pub health: Health,
    /// A human-readable reason for the current status.
    pub reason: String,
    /// The operating mode, as set by the operator.
    pub mode: Mode,
    /// The self-reported load, in thousandths of the instance's capacity.
    pub load: Option<u32>,
    /// The cluster that the instance belongs to; empty means the cluster in which it is registered.
    pub cluster: String,
    /// The failover priority. Instances with a lower value are preferred. Instances with a higher value are
    /// used only when too few preferred instances are available.
    pub priority: u32,
    /// The health check that the cluster runs against the instance, if any. For more options or several checks,
    /// use [`Instance::set_checks`].
    pub check: Option<Check>,
}

/// Where an instance runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Locality {
    /// The cloud provider's region. A DNS label, or empty.
    pub region: String,
    /// The zone within the region. A DNS label, or empty.
    pub zone: String,
    /// The sub-zone within the zone. A DNS label, or empty.
    pub sub_zone: String,
}

/// The health of an instance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Health {
    // The order of the variants is part of the stored format.
    /// The instance is healthy.
    #[default]
    Passing,
    /// The instance is degraded, but still receives traffic.
    Warning,
    /// The instance is unhealthy and should not receive traffic.
    Critical,
}

/// The operating mode of an instance, as set by its operator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Mode {
    // The order of the variants is part of the stored format.
    /// The instance receives traffic if its health allows.
    #[default]
    Serving,
    /// The instance is shutting down and receives no new requests. If it does not deregister within
    /// `window_ms`, the cluster removes it.
    Draining {
        /// How long the instance may drain before it is removed, in milliseconds. The time starts when the
        /// leader notices the drain. 0 means no deadline.
        window_ms: u32,
    },
    /// The instance receives no traffic until the operator changes its mode.
    Maintenance,
}

/// The health and mode of an instance combined, as shown to users and clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Status {
    /// Serving, with [`Health::Passing`].
    Passing,
    /// Serving, with [`Health::Warning`].
    Warning,
    /// Serving, with [`Health::Critical`].
    Critical,
    /// In [`Mode::Draining`], regardless of health.
    Draining,
    /// In [`Mode::Maintenance`], regardless of health.
    Maintenance,
}

/// A health check that the cluster runs against an instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    /// The kind of probe.
    pub kind: CheckKind,
    /// The name of the port to probe; empty means the main port.
    pub port: String,
    /// The interval between checks in milliseconds, with 10 % jitter.
    pub interval_ms: u32,
    /// The timeout of one check in milliseconds.
    pub timeout_ms: u32,
    /// The number of consecutive successes after which the instance is passing.
    pub rise: u32,
    /// The number of consecutive failures after which the instance is critical.
    pub fall: u32,
    /// Deregisters the instance after it has been critical for this many milliseconds; 0 means never.
    pub remove_after_ms: u32,
}

/// The kind of probe that a health check uses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CheckKind {
    // The order of the variants is part of the stored format. Add new variants only at the end.
    /// Passes if a TCP connection can be opened.
    Tcp,
    /// Passes if an HTTP GET returns 2xx. Status 429 is a warning.
    Http {
        /// The request path, which must start with a slash.
        path: String,
    },
    /// Passes if the grpc.health.v1 service returns SERVING.
    Grpc {
        /// The gRPC service to check; empty means the whole server.
        service: String,
    },
}

impl Instance {
    /// Creates a healthy instance with weight 1 and one port named `main`.
    pub fn new(id: impl Into<String>, address: impl Into<String>, port: u16) -> Instance {
        Instance {
            id: id.into(),
            address: address.into(),
            ports: BTreeMap::from([("main".to_string(), port)]),
            protocol: String::new(),
            weight: 1,
            locality: Locality::default(),
            metadata: BTreeMap::new(),
            version: String::new(),
            generation: 0,
            health: Health::Passing,
            reason: String::new(),
            mode: Mode::Serving,
            load: None,
            cluster: String::new(),
            priority: 0,
            check: None,
        }
    }

    /// Checks that all fields are valid and within their limits.
    ///
    /// # Errors
    /// [`BadArguments`](crate::error::ErrorKind::BadArguments) or
    /// [`TooLarge`](crate::error::ErrorKind::TooLarge), naming the field and the limit.
    pub fn validate(&self) -> Result<(), Error> {
        check_label("instance.id", &self.id)?;
        check_address("instance.address", &self.address)?;
        check_count("instance.ports", self.ports.len(), PORTS_MAX)?;
        for (name, port) in &self.ports {
            check_label("instance.ports", name)?;
            check_range("instance.ports", (*port).into(), 1, u16::MAX.into())?;
        }
        check_range("instance.weight", self.weight.into(), 1, WEIGHT_MAX.into())?;
        for (field, label) in [
            ("instance.protocol", &self.protocol),
            ("instance.locality.region", &self.locality.region),
            ("instance.locality.zone", &self.locality.zone),
            ("instance.locality.sub_zone", &self.locality.sub_zone),
            ("instance.cluster", &self.cluster),
        ] {
            if !label.is_empty() {
                check_label(field, label)?;
            }
        }
        self.validate_metadata()?;
        check_text("instance.version", &self.version, TEXT_BYTES_MAX)?;
        check_text("instance.reason", &self.reason, TEXT_BYTES_MAX)?;
        if let Mode::Draining { window_ms } = self.mode {
            check_range("instance.drain_window_ms", window_ms.into(), 0, DRAIN_MS_MAX.into())?;
        }
        check_range("instance.load", self.load.unwrap_or(0).into(), 0, LOAD_MAX.into())?;
        check_range("instance.priority", self.priority.into(), 0, 255)?;
        match &self.check {
            Some(check) => check.validate(self),
            None => Ok(()),
        }
    }

    pub(crate) fn validate_metadata(&self) -> Result<(), Error> {
        check_count("instance.metadata", self.metadata.len(), METADATA_ENTRIES_MAX)?;
        let bytes: usize = self.metadata.iter().map(|(key, value)| key.len() + value.len()).sum();
        check_bytes("instance.metadata", bytes, METADATA_BYTES_MAX)?;
        for (key, value) in &self.metadata {
            if key.is_empty() {
                return Err(bad("instance.metadata", "has an empty key"));
            }
            check_text("instance.metadata key", key, METADATA_KEY_BYTES_MAX)?;
            check_text("instance.metadata value", value, METADATA_BYTES_MAX)?;
        }
        Ok(())
    }

    /// Returns the status that combines the instance's health and mode.
    pub fn status(&self) -> Status {
        Status::of(self.mode, self.health)
    }

    /// Returns whether the instance is expected to serve traffic, even if it is currently unhealthy. Only
    /// such instances count when deciding whether enough of a service is healthy.
    ///
    /// Returns false if the instance is draining, in maintenance or [withheld](Instance::is_withheld). A
    /// withheld instance is critical and must not receive traffic even as a last resort.
    pub fn is_in_rotation(&self) -> bool {
        InstanceState::from(self).is_in_rotation()
    }

    /// Returns the port with this name. An empty name selects the main port: the one named `main`, else the
    /// one named after the protocol, else the first in name order.
    pub fn port(&self, name: &str) -> Option<u16> {
        if !name.is_empty() {
            return self.ports.get(name).copied();
        }
        let named = |name: &str| self.ports.get(name).copied();
        named("main").or_else(|| named(&self.protocol)).or_else(|| self.ports.values().next().copied())
    }

    /// Returns `address:port`, with brackets around an IPv6 address. Clients connect to this endpoint, and
    /// the hash ring uses it as the instance's key. IP addresses are normalised as in gRPC and Envoy, so that
    /// those clients build the same ring.
    pub fn endpoint(&self, port: &str) -> String {
        self.endpoint_at(self.port(port).unwrap_or(0))
    }

    pub(super) fn endpoint_at(&self, port: u16) -> String {
        match self.address.parse::<IpAddr>() {
            Ok(address) => SocketAddr::new(address, port).to_string(),
            Err(_) => format!("{}:{port}", self.address),
        }
    }
}

impl Status {
    pub(super) fn of(mode: Mode, health: Health) -> Status {
        match (mode, health) {
            (Mode::Draining { .. }, _) => Status::Draining,
            (Mode::Maintenance, _) => Status::Maintenance,
            (Mode::Serving, Health::Passing) => Status::Passing,
            (Mode::Serving, Health::Warning) => Status::Warning,
            (Mode::Serving, Health::Critical) => Status::Critical,
        }
    }

    /// Returns the lowercase name of the status.
    pub fn name(self) -> &'static str {
        match self {
            Status::Passing => "passing",
            Status::Warning => "warning",
            Status::Critical => "critical",
            Status::Draining => "draining",
            Status::Maintenance => "maintenance",
        }
    }

    /// Returns whether an instance with this status may receive new requests.
    pub fn is_usable(self) -> bool {
        matches!(self, Status::Passing | Status::Warning)
    }
}

impl Check {
    /// Creates a check with the default settings, which runs every ten seconds.
    pub fn new(kind: CheckKind) -> Check {
        Check {
            kind,
            port: String::new(),
            interval_ms: 10_000,
            timeout_ms: 2_000,
            rise: 2,
            fall: 3,
            remove_after_ms: 0,
        }
    }

    fn validate(&self, instance: &Instance) -> Result<(), Error> {
        let (min, max) = INTERVAL_MS;
        check_range("instance.check.interval_ms", self.interval_ms.into(), min.into(), max.into())?;
        check_range(
            "instance.check.timeout_ms",
            self.timeout_ms.into(),
            10,
            self.interval_ms.max(1000).into(),
        )?;
        check_range("instance.check.rise", self.rise.into(), 1, CONSECUTIVE_RESULTS_MAX.into())?;
        check_range("instance.check.fall", self.fall.into(), 1, CONSECUTIVE_RESULTS_MAX.into())?;
        if instance.port(&self.port).is_none() {
            return Err(bad("instance.check.port", "does not match any port of the instance"));
        }
        match &self.kind {
            CheckKind::Tcp => Ok(()),
            CheckKind::Http { path } => {
                check_text("instance.check.http.path", path, TEXT_BYTES_MAX)?;
                match path.starts_with('/') && !path.contains(' ') {
                    true => Ok(()),
                    false => {
                        Err(bad("instance.check.http.path", "must start with a slash and contain no spaces"))
                    }
                }
            }
            CheckKind::Grpc { service } => check_text("instance.check.grpc.service", service, TEXT_BYTES_MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::HealthState;
    use super::*;
    use crate::error::ErrorKind;

    fn rejected(change: impl FnOnce(&mut Instance)) -> Error {
        let mut instance = Instance::new("a-1", "10.0.0.1", 80);
        instance.validate().expect("the unmodified instance is valid");
        change(&mut instance);
        instance.validate().expect_err("the modified instance is invalid")
    }

    #[test]
    fn an_endpoint_is_the_same_text_however_its_address_was_written() {
        let endpoint = |address: &str| Instance::new("a", address, 80).endpoint("");
        for written in ["2001:db8::1", "2001:0DB8:0:0:0:0:0:1", "2001:db8:0::0:1"] {
            assert_eq!(endpoint(written), "[2001:db8::1]:80");
        }
        assert_eq!((&*endpoint("10.0.0.1"), &*endpoint("a.example")), ("10.0.0.1:80", "a.example:80"));
    }

    #[test]
    fn invalid_fields_are_rejected_and_named_in_the_error() {
        let weight = rejected(|instance| instance.weight = 0);
        assert_eq!(weight.detail, "instance.weight is 0, must be between 1 and 65535");
        assert_eq!(rejected(|instance| instance.weight = u32::MAX).kind, ErrorKind::BadArguments);
        let large = rejected(|instance| {
            instance.metadata.insert("blob".into(), "x".repeat(1 << 20));
        });
        assert_eq!(large.kind, ErrorKind::TooLarge);
        assert_eq!(large.detail, "instance.metadata has 1048580 bytes, but at most 16384 are allowed");
        let many = rejected(|instance| {
            instance.metadata = (0..65).map(|key| (key.to_string(), String::new())).collect();
        });
        assert_eq!(many.detail, "instance.metadata has 65 entries, but at most 64 are allowed");
        rejected(|instance| instance.id = "../x".into());
        rejected(|instance| instance.address = "10.0.0.1:80".into());
        rejected(|instance| instance.ports = BTreeMap::from([("x".into(), 0)]));
        rejected(|instance| instance.version = "v1\n".into());
        rejected(|instance| instance.mode = Mode::Draining { window_ms: u32::MAX });
        let check = |kind| Some(Check::new(kind));
        rejected(|instance| instance.check = check(CheckKind::Http { path: "x".into() }));
        rejected(|instance| instance.check = check(CheckKind::Http { path: "/ HTTP/1.1\r\nX: y".into() }));
        rejected(|instance| {
            instance.check = Some(Check { port: "no".into(), ..Check::new(CheckKind::Tcp) });
        });
        rejected(|instance| {
            instance.check = Some(Check { interval_ms: 1, ..Check::new(CheckKind::Tcp) });
        });
    }

    #[test]
    fn a_checked_instance_starts_critical_or_inherits_its_health() {
        let mut plain = Instance::new("a", "10.0.0.1", 80);
        plain.init_health(None);
        assert_eq!(plain.health, Health::Passing);
        let mut checked = Instance { check: Some(Check::new(CheckKind::Tcp)), ..plain.clone() };
        let again = checked.clone();
        checked.init_health(Some(&plain));
        assert_eq!(InstanceState::from(&checked).health, HealthState::Unchecked);
        checked.health = Health::Warning;
        let mut again = Instance { weight: 2, ..again };
        again.init_health(Some(&checked));
        assert_eq!((again.health, again.weight), (Health::Warning, 2));
        let mut newer = Instance { generation: 1, ..again };
        newer.init_health(Some(&checked));
        assert_eq!(newer.health, Health::Critical, "a new generation does not inherit health");
    }

    #[test]
    fn the_main_port_is_found() {
        let mut instance = Instance::new("a", "::1", 80);
        assert_eq!(instance.endpoint(""), "[::1]:80");
        instance.ports = BTreeMap::from([("admin".into(), 1), ("grpc".into(), 2)]);
        assert_eq!((instance.port(""), instance.port("grpc"), instance.port("x")), (Some(1), Some(2), None));
        instance.protocol = "grpc".into();
        assert_eq!(instance.port(""), Some(2));
    }
}
