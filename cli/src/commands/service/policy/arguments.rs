//! Parses the options of `quorate service policy`, and applies them to a policy.

use std::time::Duration;

use clap::Args;
use quorate_core::registry::policy::{CircuitBreaker, RateLimit, RetryBudget};
use quorate_core::registry::policy_edit::{implied_points, parse_split};
use quorate_core::registry::{
    Balancing, KeyOptions, PointsPerWeight, Policy, RingKey, ServiceIdentity, ServiceName,
};
use quorate_proto::v1;

use super::{Current, routes};
use crate::commands::service::parse_service;
use crate::failure::{Failure, Outcome};
use crate::values::{milliseconds, parse_duration};

/// Show or change a service's load balancing and resilience policy.
///
/// Without options, print the policy. Each option changes one setting. The update is atomic. If another client
/// changes the policy meanwhile, the options are applied to the new policy.
#[derive(Args, Debug)]
pub struct PolicyArguments {
    /// Service, as NAME or NAMESPACE/NAME.
    #[arg(value_parser = parse_service)]
    pub(super) service: ServiceName,
    /// Load balancing algorithm: round-robin, weighted-round-robin, random, weighted-random, least-request,
    /// peak-ewma, least-load, ring-hash or maglev.
    #[arg(long, value_parser = parse_balancing)]
    balancing: Option<Balancing>,
    /// Split traffic by release, for example v1=90,v2=10. An empty value removes the split.
    #[arg(long, value_name = "RELEASE=WEIGHT,…")]
    split: Option<String>,
    /// Add a route, which sends requests that match a path prefix or headers to the given releases of the
    /// service, for example prefix=/api/,header=x-tester:yes,to=v2. Repeat the option for several routes; the
    /// first match wins. The given routes replace all existing ones, and an empty value removes them.
    #[arg(long = "route", value_name = "prefix=PATH,header=NAME[:VALUE],to=RELEASE[=WEIGHT]")]
    routes: Vec<String>,
    /// SPIFFE ids or DNS names, of which an instance's certificate must have one. Callers then use TLS for all
    /// instances. An empty value removes the identity.
    #[arg(long, value_name = "NAME,…")]
    identity: Option<String>,
    /// Request timeout; 0s disables it.
    #[arg(long = "request-timeout", value_parser = parse_duration)]
    request_timeout: Option<Duration>,
    /// Name of the port to call. An empty value selects each instance's main port.
    #[arg(long)]
    port: Option<String>,
    /// Limit each client's request rate and burst size; `none` removes the limit.
    #[arg(long, value_name = "PER_SECOND:BURST|none", value_parser = parse_rate_limit)]
    rate_limit: Option<Setting<RateLimit>>,
    /// Limit each client's in-flight and queued requests per instance; `none` removes the limit.
    #[arg(long, value_name = "REQUESTS:WAITING|none", value_parser = parse_circuit_breaker)]
    circuit_breaker: Option<Setting<CircuitBreaker>>,
    /// Set the retry budget: retries per 1000 requests, retries per second that are always allowed, and
    /// maximum attempts per request.
    #[arg(long, value_name = "PERMILLE:PER_SECOND:ATTEMPTS", value_parser = parse_retries)]
    retries: Option<RetryBudget>,
    /// Eject an instance after this many consecutive failures; 0 disables ejection.
    #[arg(long, value_name = "FAILURES")]
    eject_after: Option<u32>,
    /// Duration of an instance's first ejection. Repeated ejections last longer: the second lasts twice as
    /// long.
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    eject_for: Option<Duration>,
    /// Maximum share of instances that can be ejected at the same time, in thousandths.
    #[arg(long, value_name = "PERMILLE")]
    ejected_max: Option<u32>,
    /// Time for an instance to ramp back up to its full weight after an ejection.
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    slow_start: Option<Duration>,
    /// Prefer instances in the client's own zone.
    #[arg(long, value_name = "true|false")]
    zone_aware: Option<bool>,
    /// Zones to fail over to, in order of preference. An empty value means any order.
    #[arg(long, value_name = "ZONE,…")]
    failover_zones: Option<String>,
    /// Clusters to fail over to, in order of preference. An empty value means any order.
    #[arg(long, value_name = "CLUSTER,…")]
    failover_clusters: Option<String>,
    /// Minimum and maximum number of points on the hash ring. A minimum of 0 sizes the ring automatically.
    /// With 0:4095, gRPC clients agree on the owners of keys at any number of instances.
    #[arg(long, value_name = "MIN:MAX", value_parser = parse_ring_points)]
    ring_points: Option<(u64, u64)>,
    /// Points on the ring for each unit of weight. A fixed number keeps an instance's points independent of the
    /// others' weights. `current` fixes the present number, and is the default when --balancing changes to
    /// ring-hash. `auto` follows the average weight.
    #[arg(long, value_name = "NUMBER|current|auto", value_parser = parse_points_per_weight)]
    pub(super) points_per_weight: Option<PointsPerWeight>,
    /// What the ring hashes to place an instance. With `id`, an instance keeps its keys when it restarts at another
    /// address. A change moves most keys once; --dry-run shows how many.
    #[arg(long, value_name = "id|address", value_parser = parse_ring_key)]
    pub(super) ring_key: Option<RingKey>,
    /// With ring-hash or maglev, prefer availability to ownership: eject failing instances, and send a key to
    /// another instance if its owner fails or is busy.
    #[arg(long, value_name = "true|false")]
    pub(super) key_failover: Option<bool>,
    /// Use all instances when the share of usable ones falls below this threshold, in thousandths.
    #[arg(long, value_name = "PERMILLE")]
    panic_threshold: Option<u32>,
    /// Remove the policy, so that the default applies again.
    #[arg(long)]
    pub(super) remove: bool,
    /// After a change, print all notes on the policy. By default, only new ones for connected clients are printed.
    #[arg(long)]
    pub(super) all_notes: bool,
    /// Make the checks of a change, and store nothing.
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Store a --port, --identity, --split or --route that does not fit the registered instances.
    #[arg(long)]
    pub(super) force: bool,
}

/// An optional policy setting. `None` removes it.
#[derive(Clone, Copy, Debug)]
struct Setting<T>(Option<T>);

/// Parses `N` colon-separated integers. `form` describes the syntax for the error message.
fn parse_numbers<const N: usize>(text: &str, form: &str) -> Result<[u64; N], String> {
    let numbers: Option<Vec<u64>> = text.split(':').map(|part| part.parse().ok()).collect();
    numbers.and_then(|numbers| numbers.try_into().ok()).ok_or_else(|| format!("expected {form} (integers)"))
}

fn parse_small<const N: usize>(text: &str, form: &str) -> Result<[u32; N], String> {
    let numbers = parse_numbers::<N>(text, form)?;
    let max_value = numbers.iter().copied().max().unwrap_or_default();
    match u32::try_from(max_value) {
        Ok(_) => Ok(numbers.map(|number| number as u32)),
        Err(_) => Err(format!("{max_value} is too large; the maximum is 4294967295")),
    }
}

fn parse_rate_limit(text: &str) -> Result<Setting<RateLimit>, String> {
    if text == "none" {
        return Ok(Setting(None));
    }
    let [per_second, burst] = parse_small(text, "PER_SECOND:BURST, or none")?;
    Ok(Setting(Some(RateLimit { per_second, burst })))
}

fn parse_circuit_breaker(text: &str) -> Result<Setting<CircuitBreaker>, String> {
    if text == "none" {
        return Ok(Setting(None));
    }
    let [requests, pending] = parse_small(text, "REQUESTS:WAITING, or none")?;
    Ok(Setting(Some(CircuitBreaker { requests, pending })))
}

fn parse_retries(text: &str) -> Result<RetryBudget, String> {
    let [permille, per_second_min, attempts_max] = parse_small(text, "PERMILLE:PER_SECOND:ATTEMPTS")?;
    Ok(RetryBudget { permille, per_second_min, attempts_max })
}

fn parse_ring_points(text: &str) -> Result<(u64, u64), String> {
    let [min, max] = parse_numbers(text, "MIN:MAX")?;
    Ok((min, max))
}

fn parse_points_per_weight(text: &str) -> Result<PointsPerWeight, String> {
    match text {
        "auto" => Ok(PointsPerWeight::Automatic),
        "current" => Ok(PointsPerWeight::Current),
        _ => {
            text.parse().map(PointsPerWeight::Fixed).map_err(|_| "expected a number, current or auto".into())
        }
    }
}

fn parse_ring_key(text: &str) -> Result<RingKey, &'static str> {
    RingKey::from_name(text).ok_or("expected id or address")
}

fn parse_names(text: &str) -> Vec<String> {
    text.split(',').filter(|name| !name.is_empty()).map(Into::into).collect()
}

/// Returns the names in their stored form, or `None` for an empty list.
fn parse_identity(text: &str) -> Outcome<Option<Vec<String>>> {
    if text.is_empty() {
        return Ok(None);
    }
    let identity = ServiceIdentity::new(text.split(',').map(str::trim));
    let identity =
        identity.map_err(|error| Failure::usage(format!("invalid --identity: {}", error.detail)))?;
    Ok(Some(v1::ServiceIdentity::from(&identity).names))
}

fn parse_balancing(text: &str) -> Result<Balancing, String> {
    Balancing::from_name(text).ok_or_else(|| Balancing::ALL.map(Balancing::name).join(", "))
}

impl PolicyArguments {
    /// Returns `old` with the given options applied.
    pub(super) fn apply_to(&self, old: &Current) -> Outcome<Current> {
        let mut new = old.clone();
        self.apply(&mut new.policy)?;
        if !self.routes.is_empty() {
            new.routes = routes::parse(&self.routes)?;
        }
        if let Some(identity) = &self.identity {
            new.identity = parse_identity(identity)?;
        }
        new.keys = self.apply_to_keys(old.keys, &old.policy, &new.policy)?;
        Ok(new)
    }

    /// Returns `keys` with the given options applied, for a policy that changes from `before` to `after`.
    fn apply_to_keys(&self, keys: KeyOptions, before: &Policy, after: &Policy) -> Outcome<KeyOptions> {
        let has_minimum = after.ring_points_min > 0;
        if has_minimum && self.points_per_weight.is_some_and(|points| points != PointsPerWeight::Automatic) {
            return Err(Failure::usage(
                "--points-per-weight needs a ring without a minimum size: add --ring-points 0:MAX",
            ));
        }
        let points = self.points_per_weight.or(implied_points(before, after));
        Ok(keys
            .with_ring_key(self.ring_key.unwrap_or(keys.ring_key))
            .with_failover(self.key_failover.unwrap_or(keys.failover))
            .with_points_per_weight(points.unwrap_or(keys.points_per_weight)))
    }

    /// Applies the given options to `policy`, leaving other settings unchanged.
    fn apply(&self, policy: &mut Policy) -> Outcome {
        if let Some(balancing) = self.balancing {
            policy.balancing = balancing;
        }
        if let Some(split) = &self.split {
            policy.split = parse_split(split)
                .map_err(|problem| Failure::usage(format!("invalid --split {split}: {problem}")))?;
        }
        if let Some(timeout) = self.request_timeout {
            policy.timeout_ms = milliseconds(timeout);
        }
        if let Some(port) = &self.port {
            policy.port.clone_from(port);
        }
        if let Some(Setting(limit)) = self.rate_limit {
            policy.rate_limit = limit;
        }
        if let Some(Setting(breaker)) = self.circuit_breaker {
            policy.circuit_breaker = breaker;
        }
        policy.retry_budget = self.retries.unwrap_or(policy.retry_budget);
        policy.outlier.failures = self.eject_after.unwrap_or(policy.outlier.failures);
        policy.outlier.ejection_ms = self.eject_for.map_or(policy.outlier.ejection_ms, milliseconds);
        policy.outlier.ejected_permille_max = self.ejected_max.unwrap_or(policy.outlier.ejected_permille_max);
        policy.outlier.slow_start_ms = self.slow_start.map_or(policy.outlier.slow_start_ms, milliseconds);
        policy.is_zone_aware = self.zone_aware.unwrap_or(policy.is_zone_aware);
        if let Some(zones) = &self.failover_zones {
            policy.failover_zones = parse_names(zones);
        }
        if let Some(clusters) = &self.failover_clusters {
            policy.failover_clusters = parse_names(clusters);
        }
        if let Some((min_value, max_value)) = self.ring_points {
            (policy.ring_points_min, policy.ring_points_max) = (min_value, max_value);
        }
        policy.panic_permille = self.panic_threshold.unwrap_or(policy.panic_permille);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        arguments: PolicyArguments,
    }

    fn applied(options: &str) -> Policy {
        let words = ["policy", "orders"].into_iter().chain(options.split_whitespace());
        let mut policy = Policy::default();
        Line::try_parse_from(words).expect("valid").arguments.apply(&mut policy).expect("applied");
        policy
    }

    #[test]
    fn every_policy_setting_can_be_set_and_removed() {
        let policy = applied(
            "--balancing ring-hash --split v1=90,v2=10 --request-timeout 2s --port admin --rate-limit 100:20 \
             --circuit-breaker 64:8 --retries 100:5:4 --eject-after 7 --eject-for 3s --ejected-max 300 \
             --slow-start 4s --zone-aware true --failover-zones a,b --failover-clusters c --panic-threshold 250 \
             --ring-points 1024:4096",
        );
        policy.validate().expect("within bounds");
        let default = Policy::default();
        assert_eq!(policy.balancing, Balancing::RingHash);
        assert_eq!((policy.split.len(), policy.timeout_ms, policy.port.as_str()), (2, 2000, "admin"));
        assert_eq!(policy.rate_limit, Some(RateLimit { per_second: 100, burst: 20 }));
        assert_eq!(policy.circuit_breaker, Some(CircuitBreaker { requests: 64, pending: 8 }));
        let retries = RetryBudget { permille: 100, per_second_min: 5, attempts_max: 4 };
        assert_eq!(policy.retry_budget, retries);
        assert_ne!(policy.outlier, default.outlier);
        assert_eq!((policy.outlier.failures, policy.outlier.ejection_ms), (7, 3000));
        assert_eq!((policy.outlier.ejected_permille_max, policy.outlier.slow_start_ms), (300, 4000));
        assert!(policy.is_zone_aware);
        assert_eq!(
            (policy.failover_zones.concat(), policy.failover_clusters.concat()),
            ("ab".into(), "c".into())
        );
        assert_eq!(
            (policy.panic_permille, policy.ring_points_min, policy.ring_points_max),
            (250, 1024, 4096)
        );
        assert_eq!(applied("--rate-limit none --circuit-breaker none --failover-zones= --split="), default);
    }

    #[test]
    fn malformed_numbers_are_usage_errors() {
        for options in
            ["--rate-limit 5", "--rate-limit x:1", "--retries 1:2", "--circuit-breaker 4294967296:1"]
        {
            let words = ["policy", "orders"].into_iter().chain(options.split_whitespace());
            assert!(Line::try_parse_from(words).is_err(), "{options}");
        }
    }
}
