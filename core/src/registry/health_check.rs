//! The health checks of an instance: their settings and their stored results.
//!
//! An instance's health is the worst health among its checks. Checks are stored in one of two ways. If there
//! is only one, and the simpler [`Check`] type can express it, it is stored in a field of the instance that
//! all Quorate releases understand. Otherwise the checks are stored under a reserved metadata key, as an
//! [extension](super::extensions).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::instance::{CONSECUTIVE_RESULTS_MAX, INTERVAL_MS, TEXT_BYTES_MAX};
use super::names::{bad, check_bytes, check_count, check_range, check_text};
use super::probe::{HttpProbe, Probe, ProbeTls, VALUE_BYTES_MAX};
use super::{Check, CheckKind, Health, HealthState, Instance};
use crate::codec::attributes;
use crate::codec::instance_state;
use crate::error::Error;

/// The maximum number of health checks of an instance.
pub const CHECKS_MAX: usize = 32;
/// The id reported for the health check in [`Instance::check`], which has no id of its own.
pub const MAIN_CHECK: &str = "main";
/// The minimum and maximum TTL of a [`Probe::Ttl`] check, in milliseconds: up to 30 days.
pub const TTL_MS: (u32, u32) = (100, 2_592_000_000);

/// One health check of an instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct HealthCheck {
    /// The check's id, which is unique within the instance, ignoring case.
    pub id: String,
    /// A name for display.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// A description for operators.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub notes: String,
    /// How the check determines the health.
    pub probe: Probe,
    /// The host to probe; empty means the instance's address.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub host: String,
    /// The name of the port to probe; empty means the main port.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub port: String,
    /// A port to probe instead of a named one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port_number: Option<u16>,
    /// The TLS settings. Without them, the probe is plaintext.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls: Option<ProbeTls>,
    /// The interval between probes in milliseconds, with 10 % jitter.
    pub interval_ms: u32,
    /// The timeout of one probe in milliseconds.
    pub timeout_ms: u32,
    /// The number of consecutive successes after which a critical check is passing.
    pub rise: u32,
    /// The number of consecutive failures after which the check is critical.
    pub fall: u32,
    /// Deregisters the instance after this check has been critical for this many milliseconds; 0 means never.
    pub remove_after_ms: u32,
    /// The check's health until it has a result.
    pub initial_health: Health,
    /// The check's current state. The cluster maintains it, and ignores the value that a client registers.
    pub state: CheckState,
}

/// The stored state of a health check. It is written when the health changes, not after every probe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CheckState {
    /// The check's health.
    pub health: Health,
    /// The reason for the last change of health.
    pub reason: String,
    /// Whether the check has produced no result yet, so that `health` is still its configured initial value.
    pub is_initial: bool,
}

impl CheckState {
    /// Creates the state for a result. `reason` is truncated, and its control characters are replaced.
    pub fn new(health: Health, reason: &str) -> CheckState {
        let mut reason = reason[..reason.floor_char_boundary(TEXT_BYTES_MAX)].replace(char::is_control, " ");
        reason.truncate(reason.trim_end().len());
        CheckState { health, reason, is_initial: false }
    }

    /// Creates the state of a check that has no result yet.
    pub fn initial(health: Health) -> CheckState {
        let reason =
            if health == Health::Critical { instance_state::reason(HealthState::Unchecked) } else { "" };
        CheckState { health, reason: reason.into(), is_initial: true }
    }
}

impl Default for HealthCheck {
    fn default() -> HealthCheck {
        HealthCheck::from(&Check::new(CheckKind::Tcp))
    }
}

impl From<&Check> for HealthCheck {
    fn from(check: &Check) -> HealthCheck {
        HealthCheck {
            id: MAIN_CHECK.into(),
            name: String::new(),
            notes: String::new(),
            probe: match &check.kind {
                CheckKind::Tcp => Probe::Tcp,
                CheckKind::Http { path } => Probe::Http(HttpProbe::new(path)),
                CheckKind::Grpc { service } => Probe::Grpc { service: service.clone() },
            },
            host: String::new(),
            port: check.port.clone(),
            port_number: None,
            tls: None,
            interval_ms: check.interval_ms,
            timeout_ms: check.timeout_ms,
            rise: check.rise,
            fall: check.fall,
            remove_after_ms: check.remove_after_ms,
            initial_health: Health::Critical,
            state: CheckState::initial(Health::Critical),
        }
    }
}

impl HealthCheck {
    /// Creates a check with the default settings: it starts as critical, and probes every ten seconds.
    pub fn new(id: impl Into<String>, probe: Probe) -> HealthCheck {
        HealthCheck { id: id.into(), probe, ..HealthCheck::default() }
    }

    /// Returns the TTL in milliseconds if the instance sends heartbeats for this check, or `None` if the
    /// cluster probes the instance.
    pub fn ttl_ms(&self) -> Option<u32> {
        match self.probe {
            Probe::Ttl { ttl_ms } => Some(ttl_ms),
            _ => None,
        }
    }

    /// Returns the `host:port` that the check probes.
    pub fn endpoint(&self, instance: &Instance) -> String {
        let port = self.port_number.or_else(|| instance.port(&self.port)).unwrap_or(0);
        match self.host.as_str() {
            "" => instance.endpoint_at(port),
            host if host.contains(':') => format!("[{host}]:{port}"),
            host => format!("{host}:{port}"),
        }
    }

    pub(super) fn uses_consul_options(&self) -> bool {
        let is_slow = self.interval_ms > INTERVAL_MS.1 || self.timeout_ms > self.interval_ms.max(1000);
        !self.host.is_empty()
            || is_slow && self.ttl_ms().is_none()
            || self.notes.len() > 4 * TEXT_BYTES_MAX
            || self.notes.contains(char::is_control)
            || matches!(&self.probe, Probe::Http(http) if http.uses_consul_options())
    }

    /// Returns whether both checks have the same definition, whatever their states.
    pub fn is_same_check(&self, other: &HealthCheck) -> bool {
        *self == HealthCheck { state: self.state.clone(), ..other.clone() }
    }

    /// Converts this health check to the simpler [`Check`] type, unless it uses a setting that a [`Check`]
    /// cannot express.
    fn to_basic(&self) -> Option<Check> {
        let kind = match &self.probe {
            Probe::Tcp => CheckKind::Tcp,
            Probe::Http(http) => CheckKind::Http { path: http.path.clone() },
            Probe::Grpc { service } => CheckKind::Grpc { service: service.clone() },
            Probe::Ttl { .. } => return None,
        };
        let HealthCheck { interval_ms, timeout_ms, rise, fall, remove_after_ms, .. } = *self;
        let basic =
            Check { kind, port: self.port.clone(), interval_ms, timeout_ms, rise, fall, remove_after_ms };
        self.is_same_check(&HealthCheck::from(&basic)).then_some(basic)
    }

    /// Checks that all fields are valid for a check of `instance`.
    ///
    /// # Errors
    /// `BadArguments` or `TooLarge`, naming the field and the limit.
    pub fn validate(&self, instance: &Instance) -> Result<(), Error> {
        if self.id.is_empty() {
            return Err(bad("instance.checks.id", "is empty"));
        }
        // Consul's default check id is the instance's id with a prefix and a suffix.
        check_text("instance.checks.id", &self.id, 2 * TEXT_BYTES_MAX)?;
        check_text("instance.checks.name", &self.name, 2 * TEXT_BYTES_MAX)?;
        check_bytes("instance.checks.notes", self.notes.len(), VALUE_BYTES_MAX)?;
        check_text("instance.checks.host", &self.host, TEXT_BYTES_MAX)?;
        check_text("instance.checks.reason", &self.state.reason, TEXT_BYTES_MAX)?;
        self.probe.validate()?;
        if let Some(ttl_ms) = self.ttl_ms() {
            return check_range("instance.checks.ttl_ms", ttl_ms.into(), TTL_MS.0.into(), TTL_MS.1.into());
        }
        let (interval_min, interval_max) = (INTERVAL_MS.0.into(), TTL_MS.1.into());
        check_range("instance.checks.interval_ms", self.interval_ms.into(), interval_min, interval_max)?;

        check_range("instance.checks.timeout_ms", self.timeout_ms.into(), 10, INTERVAL_MS.1.into())?;
        check_range("instance.checks.rise", self.rise.into(), 1, CONSECUTIVE_RESULTS_MAX.into())?;
        check_range("instance.checks.fall", self.fall.into(), 1, CONSECUTIVE_RESULTS_MAX.into())?;
        match self.port_number {
            Some(port) => check_range("instance.checks.port_number", port.into(), 1, u16::MAX.into())?,
            None if instance.port(&self.port).is_none() => {
                return Err(bad("instance.checks.port", "does not match any port of the instance"));
            }
            None => {}
        }
        self.tls.as_ref().map_or(Ok(()), ProbeTls::validate)
    }
}

impl Instance {
    /// Returns whether the instance has any health checks. If so, they determine its health.
    pub fn has_checks(&self) -> bool {
        self.check.is_some() || self.metadata.contains_key(attributes::CHECKS)
    }

    /// Returns all health checks with their states, including the one in [`Instance::check`].
    pub fn checks(&self) -> Vec<HealthCheck> {
        let Some(check) = &self.check else { return attributes::checks(&self.metadata) };
        let is_initial = self.has_never_passed();
        let state = CheckState { health: self.health, reason: self.reason.clone(), is_initial };
        vec![HealthCheck { state, ..check.into() }]
    }

    /// Replaces all health checks, including [`Instance::check`], and sets the instance's health to the worst of
    /// their states. An instance whose last check is removed is passing.
    pub fn set_checks(&mut self, checks: &[HealthCheck]) {
        if checks.is_empty() && !self.has_checks() {
            return;
        }
        self.check = match checks {
            [only] => only.to_basic(),
            _ => None,
        };
        attributes::set_checks(&mut self.metadata, if self.check.is_none() { checks } else { &[] });
        // `max_by_key` returns the last of equal elements, so reverse the order to prefer the first check.
        let Some(worst) = checks.iter().rev().max_by_key(|check| check.state.health) else {
            instance_state::set_health(self, HealthState::Passing);
            return;
        };
        if worst.state.health == Health::Critical && self.has_never_passed() {
            return;
        }
        let reason = match (&worst.state, checks.len()) {
            (state, _) if state.health == Health::Passing => String::new(),
            (state, 1) if !state.is_initial => state.reason.clone(),
            (state, _) => format!("check {}: {}", worst.id, state.reason),
        };
        (self.health, self.reason) =
            (worst.state.health, CheckState::new(worst.state.health, &reason).reason);
    }

    /// Removes all health checks, and leaves the instance's `health` field unchanged.
    pub(super) fn drop_checks(&mut self) {
        self.check = None;
        attributes::set_checks(&mut self.metadata, &[]);
    }

    pub(super) fn validate_checks(&self) -> Result<(), Error> {
        if !self.metadata.contains_key(attributes::CHECKS) {
            return Ok(());
        }
        if self.check.is_some() {
            return Err(bad("instance.check", "must be unset if the instance has a list of checks"));
        }
        let checks = self.checks();
        if checks.is_empty() {
            return Err(super::extensions::reserved_key_error(attributes::CHECKS));
        }
        check_count("instance.checks", checks.len(), CHECKS_MAX)?;
        let mut ids = BTreeSet::new();
        for check in &checks {
            check.validate(self)?;
            if !ids.insert(check.id.to_ascii_lowercase()) {
                return Err(bad("instance.checks.id", &format!("{:?} occurs twice", check.id)));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_checks(checks: &[HealthCheck]) -> Instance {
        let mut instance = Instance::new("a", "10.0.0.1", 80);
        instance.set_checks(checks);
        instance
    }

    #[test]
    fn a_check_without_options_needs_no_extension() {
        let mut check = HealthCheck::new(MAIN_CHECK, Probe::Http(HttpProbe::new("/healthz")));
        let instance = with_checks(std::slice::from_ref(&check));
        assert_eq!(instance.check, Some(Check::new(CheckKind::Http { path: "/healthz".into() })));
        assert!(!instance.has_extensions());
        check.tls = Some(ProbeTls::default());
        let instance = with_checks(std::slice::from_ref(&check));
        assert_eq!((&instance.check, instance.checks()), (&None, vec![check]));
    }

    #[test]
    fn the_health_is_the_worst_state() {
        let check = |id: &str, health| {
            let state = CheckState::new(health, "disk\nfull");
            HealthCheck { state, ..HealthCheck::new(id, Probe::Ttl { ttl_ms: 1000 }) }
        };
        let mut instance = with_checks(&[check("a", Health::Passing), check("b", Health::Warning)]);
        assert_eq!((instance.health, instance.reason.as_str()), (Health::Warning, "check b: disk full"));
        instance.set_checks(&[]);
        assert_eq!(instance, Instance::new("a", "10.0.0.1", 80));
    }

    #[test]
    fn invalid_checks_are_rejected() {
        let rejected =
            |checks: &[HealthCheck]| with_checks(checks).validate_extensions().expect_err("invalid").detail;
        let tcp = |id: &str| HealthCheck::new(id, Probe::Tcp);
        assert_eq!(rejected(&[tcp("a"), tcp("A")]), "instance.checks.id \"A\" occurs twice");
        assert!(rejected(&vec![tcp("a"); 33]).contains("at most 32"));
        assert!(rejected(&[HealthCheck::new("a", Probe::Ttl { ttl_ms: 0 })]).contains("ttl_ms"));
        for (name, value) in [("X", "a\r\nY: b"), ("X Y", "a"), ("Content-Length", "7")] {
            let http = HttpProbe { headers: vec![(name.into(), value.into())], ..HttpProbe::new("/") };
            assert!(rejected(&[HealthCheck::new("a", Probe::Http(http))]).contains("headers"), "{name}");
        }
    }
}
