//! Prints a service's policy, as JSON or as a table.

use quorate_core::registry::policy::RateLimit;
use quorate_core::registry::{PointsPerWeight, ServiceName};
use quorate_proto::v1;
use serde::Serialize;

use super::routes::{self, RouteJson};
use super::support::{self, NotApplied};
use super::{Current, notes};
use crate::commands::service::warnings::report;
use crate::context::Context;
use crate::failure::Outcome;
use crate::output::table::{Cell, Table};

#[derive(Debug, Serialize)]
struct PolicyJson {
    service: String,
    version: Option<i32>,
    changed_zxid: u64,
    balancing: &'static str,
    split: Vec<(String, u32)>,
    timeout_ms: u32,
    port: String,
    rate_limit: Option<RateLimit>,
    circuit_breaker: Option<CircuitBreakerJson>,
    zone_aware: bool,
    failover_zones: Vec<String>,
    failover_clusters: Vec<String>,
    panic_permille: u32,
    retries_permille: u32,
    retries_per_second_min: u32,
    attempts_max: u32,
    ejected_after_failures: u32,
    ejection_ms: u32,
    ejected_permille_max: u32,
    slow_start_ms: u32,
    ring_points_min: u64,
    ring_points_max: u64,
    routes: Vec<RouteJson>,
    not_applied: NotApplied,
    key_failover: bool,
    /// `None` while the number follows the average weight.
    points_per_weight: Option<u32>,
    ring_key: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    identity: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<v1::OwnershipWarning>,
}

#[derive(Debug, Serialize)]
struct CircuitBreakerJson {
    requests: u32,
    waiting: u32,
}

pub(super) fn show(context: &Context, service: &ServiceName, current: Current) -> Outcome {
    let facts = facts(&current);
    let Current { policy, keys, identity, warnings, routes, version, changed_zxid } = current;
    let not_applied = support::not_applied(&policy, &routes, identity.is_some());
    let split = policy.split.iter().map(|part| (part.version.clone(), part.weight)).collect();
    let document = PolicyJson {
        service: service.to_string(),
        version,
        changed_zxid,
        balancing: policy.balancing.name(),
        split,
        timeout_ms: policy.timeout_ms,
        port: policy.port,
        rate_limit: policy.rate_limit,
        circuit_breaker: policy
            .circuit_breaker
            .map(|breaker| CircuitBreakerJson { requests: breaker.requests, waiting: breaker.pending }),
        zone_aware: policy.is_zone_aware,
        failover_zones: policy.failover_zones,
        failover_clusters: policy.failover_clusters,
        panic_permille: policy.panic_permille,
        retries_permille: policy.retry_budget.permille,
        retries_per_second_min: policy.retry_budget.per_second_min,
        attempts_max: policy.retry_budget.attempts_max,
        ejected_after_failures: policy.outlier.failures,
        ejection_ms: policy.outlier.ejection_ms,
        ejected_permille_max: policy.outlier.ejected_permille_max,
        slow_start_ms: policy.outlier.slow_start_ms,
        ring_points_min: policy.ring_points_min,
        ring_points_max: policy.ring_points_max,
        routes: routes.iter().map(RouteJson::from).collect(),
        not_applied,
        key_failover: keys.failover,
        points_per_weight: keys.points_per_weight.fixed(),
        ring_key: keys.ring_key.name(),
        identity,
        warnings: report(&context.output, warnings),
    };
    context.output.show(&document, |style| Table::facts(style, &facts))
}

/// Returns the rows of the table.
fn facts(current: &Current) -> Vec<(&'static str, Cell)> {
    let Current { policy, keys, .. } = current;
    let split = Vec::from_iter(policy.split.iter().map(|part| format!("{}={}", part.version, part.weight)));
    let rate_limit = policy
        .rate_limit
        .map(|limit| format!("{} per second, burst {}, per client", limit.per_second, limit.burst));
    let breaker = policy
        .circuit_breaker
        .map(|limit| format!("{} in flight per instance, {} queued", limit.requests, limit.pending));
    let retries = format!(
        "up to {} ‰ of requests (always allowing {} per second), at most {} attempts per request",
        policy.retry_budget.permille, policy.retry_budget.per_second_min, policy.retry_budget.attempts_max
    );
    let outlier = policy.outlier;
    let ejection = format!(
        "after {} failures, eject an instance for {} ms; at most {} ‰ of instances at once; back at full weight \
         after {} ms",
        outlier.failures, outlier.ejection_ms, outlier.ejected_permille_max, outlier.slow_start_ms
    );
    let ring_points = match policy.ring_points_min {
        0 => format!("automatic, at most {}", policy.ring_points_max),
        min => format!("{min} to {}", policy.ring_points_max),
    };
    let points_per_weight = match keys.points_per_weight {
        PointsPerWeight::Fixed(points) => points.to_string(),
        PointsPerWeight::Current => "fixed once the ring has an instance".into(),
        _ => "follow the average weight".into(),
    };
    let mut facts = vec![
        ("version", current.version.map_or("none (default policy)".into(), |version| version.to_string())),
        ("balancing", policy.balancing.name().into()),
        ("split", or_default_text(&split.join(","), "none")),
        ("timeout", if policy.timeout_ms == 0 { "none".into() } else { format!("{} ms", policy.timeout_ms) }),
        ("port", or_default_text(&policy.port, "main port")),
        ("rate limit", rate_limit.unwrap_or("none".into())),
        ("circuit breaker", breaker.unwrap_or("none".into())),
        ("zone-aware", policy.is_zone_aware.to_string()),
        ("failover zones", or_default_text(&policy.failover_zones.join(","), "any order")),
        ("failover clusters", or_default_text(&policy.failover_clusters.join(","), "any order")),
        ("panic threshold", format!("{} ‰ usable", policy.panic_permille)),
        ("retries", retries),
        ("ejection", ejection),
        ("ring points", ring_points),
        ("points per weight", points_per_weight),
        ("ring key", keys.ring_key.name().into()),
        ("key failover", keys.failover.to_string()),
    ];
    if let Some(names) = &current.identity {
        facts.push(("identity", or_default_text(&names.join(","), "damaged: no instance is called")));
    }
    facts.extend(current.routes.iter().map(|route| ("route", routes::format(route))));
    facts.extend(notes::of_policy(current).into_iter().map(|note| ("note", note.text)));
    facts.into_iter().map(|(name, value)| (name, Cell::text(value))).collect()
}

fn or_default_text(text: &str, word: &str) -> String {
    if text.is_empty() { word.into() } else { text.into() }
}
