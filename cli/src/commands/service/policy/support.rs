//! Finds the settings of a service's policy that Envoy, gRPC, DNS or Linkerd clients ignore. The Rust SDK
//! applies all settings.
//!
//! Only settings that differ from the default are reported. docs/develop/policies.md describes which client supports
//! which setting.

use std::collections::BTreeMap;

use quorate_core::registry::routes::Route;
use quorate_core::registry::{Balancing, Policy};

pub(super) const ENVOY: &str = "envoy";
pub(super) const GRPC: &str = "grpc";
const DNS: &str = "dns";
const LINKERD: &str = "linkerd";

/// Maps each kind of client, such as `envoy`, to the policy settings that it ignores, at least in part. A
/// setting is identified by its command-line option, such as `--rate-limit`.
pub(super) type NotApplied = BTreeMap<&'static str, Vec<&'static str>>;

/// Returns the options of this policy that some kind of client ignores.
pub(super) fn not_applied(policy: &Policy, routes: &[Route], has_identity: bool) -> NotApplied {
    let default = Policy::default();
    let (outlier, retries) = (policy.outlier, policy.retry_budget);
    let ignoring_balancing: &[&str] = match policy.balancing {
        Balancing::RoundRobin => &[],
        Balancing::WeightedRoundRobin | Balancing::LeastRequest | Balancing::RingHash => &[DNS, LINKERD],
        Balancing::Random | Balancing::WeightedRandom | Balancing::Maglev => &[GRPC, DNS, LINKERD],
        Balancing::PeakEwma => &[ENVOY, GRPC, DNS],
        Balancing::LeastLoad => &[ENVOY, GRPC, DNS, LINKERD],
    };
    let has_own_budget = (retries.permille, retries.per_second_min)
        != (default.retry_budget.permille, default.retry_budget.per_second_min);
    let is_retry_free = retries.attempts_max == 1 || (retries.permille, retries.per_second_min) == (0, 0);
    let exceeds_grpc = !is_retry_free && (has_own_budget || retries.attempts_max > 5);
    let ignoring_retries: &[&str] = if exceeds_grpc { &[GRPC, DNS, LINKERD] } else { &[DNS, LINKERD] };
    // Linkerd cannot limit its ejections, so they are brief unless the policy has no limit.
    let ignoring_ejection: &[&str] =
        if outlier.ejected_permille_max == 1000 || outlier.failures == 0 { &[DNS] } else { &[DNS, LINKERD] };
    let settings: [(&str, bool, &[&str]); 14] = [
        ("--balancing", true, ignoring_balancing),
        // Linkerd routes HTTP and gRPC, but not the connections that it passes through.
        ("--route", !routes.is_empty(), &[DNS, LINKERD]),
        ("--identity", has_identity, &[DNS]),
        ("--request-timeout", policy.timeout_ms > 0, &[DNS]),
        ("--port", !policy.port.is_empty(), &[DNS]),
        ("--rate-limit", policy.rate_limit.is_some(), &[GRPC, DNS, LINKERD]),
        ("--circuit-breaker", policy.circuit_breaker.is_some(), &[DNS, LINKERD]),
        ("--retries", retries != default.retry_budget, ignoring_retries),
        ("--eject-after", outlier.failures != default.outlier.failures, &[DNS]),
        ("--eject-for", outlier.ejection_ms != default.outlier.ejection_ms, ignoring_ejection),
        (
            "--ejected-max",
            outlier.ejected_permille_max != default.outlier.ejected_permille_max,
            ignoring_ejection,
        ),
        (
            "--slow-start",
            outlier.slow_start_ms != default.outlier.slow_start_ms,
            &[ENVOY, GRPC, DNS, LINKERD],
        ),
        ("--zone-aware", policy.is_zone_aware, &[LINKERD]),
        ("--failover-zones", !policy.failover_zones.is_empty(), &[LINKERD]),
    ];
    let mut found = NotApplied::new();
    for (option, _, clients) in settings.into_iter().filter(|(_, is_set, _)| *is_set) {
        for client in clients {
            found.entry(*client).or_default().push(option);
        }
    }
    found
}

/// Describes the result of [`not_applied`], with one line for each kind of client.
pub(super) fn describe(not_applied: &NotApplied) -> impl Iterator<Item = (&'static str, String)> {
    not_applied.iter().map(|(client, options)| {
        let qualify = |option: &&'static str| match (*client, *option) {
            (LINKERD, "--route") => "--route (except to HTTP and gRPC)",
            _ => option,
        };
        let options: Vec<&str> = options.iter().map(qualify).collect();
        (*client, format!("these policy options are not applied by {client} clients: {}", options.join(", ")))
    })
}

#[cfg(test)]
mod tests {
    use quorate_core::registry::policy::RateLimit;

    use super::*;

    #[test]
    fn only_changed_settings_are_reported_for_the_clients_that_ignore_them() {
        assert_eq!(not_applied(&Policy::default(), &[], false), NotApplied::new());
        let rate_limit = Some(RateLimit { per_second: 1, burst: 1 });
        let found = not_applied(&Policy { rate_limit, timeout_ms: 5, ..Policy::default() }, &[], false);
        assert_eq!(found.get(ENVOY), None);
        assert_eq!(found[GRPC], ["--rate-limit"]);
        assert_eq!(found[DNS], ["--request-timeout", "--rate-limit"]);
    }
}
