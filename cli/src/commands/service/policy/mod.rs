//! `quorate service policy`: shows or changes a service's load balancing and resilience policy.

mod notes;
mod routes;
mod support;

use std::time::Duration;

use clap::Args;
use quorate_core::error::ErrorKind;
use quorate_core::registry::policy::{CircuitBreaker, RateLimit, RetryBudget, Split};
use quorate_core::registry::routes::Route;
use quorate_core::registry::{Balancing, KeyOptions, PointsPerWeight, Policy, ServiceIdentity, ServiceName};
use quorate_proto::v1;
use serde::Serialize;

use self::notes::Note;
use self::routes::RouteJson;
use self::support::NotApplied;
use super::reachability::{self, Connection};
use super::warnings::{WarningJson, report};
use super::{parse_service, show};
use crate::api::Call;
use crate::commands::ATTEMPTS_MAX;
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::output::table::{Cell, Table};
use crate::values::parse_duration;

/// Show or change a service's load balancing and resilience policy.
///
/// Without options, print the policy. Each option changes one setting. The update is atomic. If another client
/// changes the policy meanwhile, the options are applied to the new policy.
#[derive(Args, Debug)]
pub struct PolicyArguments {
    /// Service, as NAME or NAMESPACE/NAME.
    #[arg(value_parser = parse_service)]
    service: ServiceName,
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
    /// ring-hash. `auto` follows the average weight, as SDKs up to 0.3.0 always do.
    #[arg(long, value_name = "NUMBER|current|auto", value_parser = parse_points_per_weight)]
    points_per_weight: Option<PointsPerWeight>,
    /// With ring-hash or maglev, prefer availability to ownership: eject failing instances, and send a key to
    /// another instance if its owner fails or is busy.
    #[arg(long, value_name = "true|false")]
    key_failover: Option<bool>,
    /// Use all instances when the share of usable ones falls below this threshold, in thousandths.
    #[arg(long, alias = "panic", value_name = "PERMILLE")]
    panic_threshold: Option<u32>,
    /// Remove the policy, so that the default applies again.
    #[arg(long)]
    remove: bool,
    /// After a change, print all notes on the policy. By default, only new ones for connected clients are printed.
    #[arg(long)]
    all_notes: bool,
    /// Store nothing. Fail if a change of --identity or --port may cut callers off from instances.
    #[arg(long)]
    dry_run: bool,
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
    let [min_value, max_value] = parse_numbers(text, "MIN:MAX")?;
    Ok((min_value, max_value))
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

fn milliseconds(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}

fn parse_balancing(text: &str) -> Result<Balancing, String> {
    Balancing::from_name(text).ok_or_else(|| Balancing::ALL.map(Balancing::name).join(", "))
}

fn parse_split(text: &str) -> Outcome<Vec<Split>> {
    let part = |part: &str| {
        let (version, weight) = part.split_once('=')?;
        Some(Split { version: version.into(), weight: weight.parse().ok()? })
    };
    let parts = text.split(',').filter(|text| !text.is_empty());
    let parts: Option<Vec<Split>> = parts.map(part).collect();
    parts.ok_or_else(|| Failure::usage(format!("invalid --split {text}: expected RELEASE=WEIGHT,…")))
}

#[derive(Debug, Serialize)]
struct PolicyJson {
    service: String,
    version: Option<i32>,
    changed_zxid: u64,
    balancing: &'static str,
    split: Vec<(String, u32)>,
    timeout_ms: u32,
    port: String,
    rate_limit: Option<RateLimitJson>,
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
    #[serde(skip_serializing_if = "Option::is_none")]
    identity: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<WarningJson>,
}

/// A service's effective policy.
#[derive(Default)]
pub(super) struct Current {
    pub policy: Policy,
    keys: KeyOptions,
    /// The names of the identity, which are empty if it is damaged.
    identity: Option<Vec<String>>,
    warnings: Vec<v1::OwnershipWarning>,
    routes: Vec<Route>,
    /// The version of the stored policy, or `None` if the service has no stored policy and uses the default.
    version: Option<i32>,
    changed_zxid: u64,
}

#[derive(Debug, Serialize)]
struct RateLimitJson {
    per_second: u32,
    burst: u32,
}

#[derive(Debug, Serialize)]
struct CircuitBreakerJson {
    requests: u32,
    waiting: u32,
}

impl PolicyArguments {
    /// Returns `keys` with the given options applied, for a policy that changes from `before` to `after`.
    fn apply_to_keys(&self, keys: KeyOptions, before: &Policy, after: &Policy) -> Outcome<KeyOptions> {
        let has_minimum = after.ring_points_min > 0;
        if has_minimum && self.points_per_weight.is_some_and(|points| points != PointsPerWeight::Automatic) {
            return Err(Failure::usage(
                "--points-per-weight needs a ring without a minimum size: add --ring-points 0:MAX",
            ));
        }
        let is_new_ring =
            after.balancing == Balancing::RingHash && before.balancing != after.balancing && !has_minimum;
        let points = self.points_per_weight.or(is_new_ring.then_some(PointsPerWeight::Current));
        Ok(keys
            .with_failover(self.key_failover.unwrap_or(keys.failover))
            .with_points_per_weight(points.unwrap_or(keys.points_per_weight)))
    }

    /// Applies the given options to `policy`, leaving other settings unchanged.
    fn apply(&self, policy: &mut Policy) -> Outcome {
        if let Some(balancing) = self.balancing {
            policy.balancing = balancing;
        }
        if let Some(split) = &self.split {
            policy.split = parse_split(split)?;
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

pub async fn run(arguments: PolicyArguments, context: &mut Context) -> Outcome {
    // The leader writes policies too, when it fixes the points per weight.
    for _ in 1..ATTEMPTS_MAX {
        match attempt(&arguments, context).await {
            Err(failure) if failure.is(ErrorKind::BadVersion) => {}
            outcome => return outcome,
        }
    }
    attempt(&arguments, context).await
}

/// Warns before a change that may cut callers off. In a dry run, fails instead.
async fn check_reachability(
    arguments: &PolicyArguments,
    context: &mut Context,
    old: Connection<'_>,
    new: Connection<'_>,
) -> Outcome {
    if old == new {
        return Ok(());
    }
    let service = match show::discover(context, &arguments.service, None, String::new()).await {
        // The right to change a policy does not depend on the right to read the instances.
        Err(failure) if failure.is(ErrorKind::NoAuth) && !arguments.dry_run => return Ok(()),
        service => service?,
    };
    match reachability::problem(&service, old, new) {
        Some(problem) if arguments.dry_run => return Err(Failure::conflict(problem)),
        Some(problem) => context.output.warn(&problem),
        None => {}
    }
    if old.has_identity && !new.has_identity {
        context.output.warn(&format!(
            "without the identity, callers expect the name {} in the instances' certificates; if those lack it, all calls \
             fail, except from callers with --no-instance-name-check",
            arguments.service.host()
        ));
    }
    Ok(())
}

fn show_dry_run(context: &Context, service: &str) -> Outcome {
    let document = serde_json::json!({"service": service, "dry_run": true});
    context
        .output
        .show(&document, |_| format!("found no obstacle; the policy of {service} is unchanged (dry run)"))
}

async fn attempt(arguments: &PolicyArguments, context: &mut Context) -> Outcome {
    let service = arguments.service.clone();
    let subject = service.to_string();
    let Current {
        mut policy,
        keys: old_keys,
        identity: old_identity,
        warnings,
        routes: old_routes,
        version,
        changed_zxid,
    } = read(context, &service).await?;
    let before = policy.clone();
    let old = Connection { port: &before.port, has_identity: old_identity.is_some() };
    if arguments.remove {
        check_reachability(arguments, context, old, Connection { port: "", has_identity: false }).await?;
        if arguments.dry_run {
            return show_dry_run(context, &subject);
        }
        return write(context, &service, None, version).await;
    }
    arguments.apply(&mut policy)?;
    let routes =
        if arguments.routes.is_empty() { old_routes.clone() } else { routes::parse(&arguments.routes)? };
    let identity = arguments.identity.as_deref().map_or_else(|| Ok(old_identity.clone()), parse_identity)?;
    let not_applied = support::not_applied(&policy, &routes, identity.is_some());
    let keys = arguments.apply_to_keys(old_keys, &before, &policy)?;
    let mut notes = notes::of_policy(&policy, &routes, keys, identity.is_some());
    if policy != before || routes != old_routes || keys != old_keys || identity != old_identity {
        let changed_identity = (identity != old_identity)
            .then(|| v1::ServiceIdentity { names: identity.clone().unwrap_or_default() });
        let checked = policy.validate().and_then(|()| quorate_core::registry::routes::validate(&routes));
        checked.and_then(|()| keys.validate()).map_err(|error| Failure::from_cluster(&error, ""))?;
        let new = Connection { port: &policy.port, has_identity: identity.is_some() };
        check_reachability(arguments, context, old, new).await?;
        if arguments.dry_run {
            return show_dry_run(context, &subject);
        }
        let changed_routes = (routes != old_routes).then(|| v1::RouteList::from(&routes[..]));
        let has_new_routes = changed_routes.is_some() && !routes.is_empty();
        let changed_keys = (keys != old_keys).then(|| keys.into());
        write(
            context,
            &service,
            Some(v1::Policy {
                routes: changed_routes,
                keys: changed_keys,
                identity: changed_identity,
                ..policy.into()
            }),
            version,
        )
        .await?;
        let stored = read(context, &service).await?;
        if stored.keys.points_per_weight != old_keys.points_per_weight
            && arguments.points_per_weight.is_none()
        {
            notes.push(Note::fixed_points());
        }
        notes.extend(stored.warnings.iter().map(Note::of_warning));
        if arguments.all_notes {
            notes.iter().for_each(|note| note.print(&context.output));
        } else {
            let mut earlier = notes::of_policy(&before, &old_routes, old_keys, old_identity.is_some());
            earlier.extend(warnings.iter().map(Note::of_warning));
            notes.retain(|note| !earlier.contains(note));
            notes::print_relevant(context, notes).await;
        }
        let is_explicit = arguments.key_failover.is_some() || arguments.points_per_weight.is_some();
        if is_explicit && keys != KeyOptions::default() && stored.keys == KeyOptions::default() {
            return Err(Failure::other(
                "--key-failover and --points-per-weight were not stored, because a member runs an older release; \
                 upgrade all members",
            ));
        }
        if identity.is_some() && stored.identity.is_none() {
            return Err(Failure::other(
                "the identity was not stored, because a member runs an older release; upgrade all members, then run: \
                 quorate cluster upgrade",
            ));
        }
        // A member of an earlier release ignores the routes in the request.
        if has_new_routes && stored.routes.is_empty() {
            return Err(Failure::other(
                "the routes were not stored, because a member runs an older release that does not support \
                 routes; upgrade all members, then run: quorate cluster upgrade",
            ));
        }
        return Ok(());
    }
    let split = policy.split.iter().map(|part| (part.version.clone(), part.weight)).collect();
    let document = PolicyJson {
        service: subject,
        version,
        changed_zxid,
        balancing: policy.balancing.name(),
        split,
        timeout_ms: policy.timeout_ms,
        port: policy.port,
        rate_limit: policy
            .rate_limit
            .map(|limit| RateLimitJson { per_second: limit.per_second, burst: limit.burst }),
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
        identity,
        warnings: report(&context.output, warnings),
    };
    context.output.show(&document, |style| {
        let split: Vec<String> =
            document.split.iter().map(|(version, weight)| format!("{version}={weight}")).collect();
        let facts = [
            (
                "version",
                document.version.map_or("none (default policy)".into(), |version| version.to_string()),
            ),
            ("balancing", document.balancing.to_string()),
            ("split", if split.is_empty() { "none".into() } else { split.join(",") }),
            (
                "timeout",
                if document.timeout_ms == 0 { "none".into() } else { format!("{} ms", document.timeout_ms) },
            ),
            ("port", or_default_text(&document.port, "main port")),
            (
                "rate limit",
                document.rate_limit.as_ref().map_or("none".into(), |limit| {
                    format!("{} per second, burst {}, per client", limit.per_second, limit.burst)
                }),
            ),
            (
                "circuit breaker",
                document.circuit_breaker.as_ref().map_or("none".into(), |breaker| {
                    format!("{} in flight per instance, {} queued", breaker.requests, breaker.waiting)
                }),
            ),
            ("zone-aware", document.zone_aware.to_string()),
            ("failover zones", or_default_text(&document.failover_zones.join(","), "any order")),
            ("failover clusters", or_default_text(&document.failover_clusters.join(","), "any order")),
            ("panic threshold", format!("{} ‰ usable", document.panic_permille)),
            (
                "retries",
                format!(
                    "up to {} ‰ of requests (always allowing {} per second), at most {} attempts per request",
                    document.retries_permille, document.retries_per_second_min, document.attempts_max
                ),
            ),
            (
                "ejection",
                format!(
                    "after {} failures, eject an instance for {} ms; at most {} ‰ of instances at once; \
                     back at full weight after {} ms",
                    document.ejected_after_failures,
                    document.ejection_ms,
                    document.ejected_permille_max,
                    document.slow_start_ms
                ),
            ),
            (
                "ring points",
                match document.ring_points_min {
                    0 => format!("automatic, at most {}", document.ring_points_max),
                    min_value => format!("{min_value} to {}", document.ring_points_max),
                },
            ),
            (
                "points per weight",
                match keys.points_per_weight {
                    PointsPerWeight::Fixed(points) => points.to_string(),
                    PointsPerWeight::Current => "fixed once the ring has an instance".into(),
                    _ => "follow the average weight".into(),
                },
            ),
            ("key failover", document.key_failover.to_string()),
        ];
        let names = |names: &Vec<String>| or_default_text(&names.join(","), "damaged: no instance is called");
        let identity = document.identity.as_ref().map(|identity| ("identity", names(identity)));
        let routes = routes.iter().map(|route| ("route", routes::format(route)));
        let notes = notes.into_iter().map(|note| ("note", note.text));
        let facts = facts
            .into_iter()
            .chain(identity)
            .chain(routes)
            .chain(notes)
            .map(|(name, value)| (name, Cell::text(value)));
        Table::facts(style, &facts.collect::<Vec<_>>())
    })
}

/// Warns that an identity or a keyed policy is not exported with its service, and prints the command that copies it.
pub(super) async fn warn_of_export(context: &mut Context, service: &ServiceName) {
    // The right to export does not include the right to read the policy.
    let Current { policy, keys, identity, .. } = read(context, service).await.unwrap_or_default();
    if let Some(names) = identity {
        context.output.warn(&format!(
            "policies are not exported; to verify the instances, run in the importing cluster: quorate service policy \
             {service} --identity {}",
            names.join(",")
        ));
    }
    if policy.balancing.is_keyed() {
        let (balancing, min, max) = (policy.balancing.name(), policy.ring_points_min, policy.ring_points_max);
        let points = keys
            .points_per_weight
            .fixed()
            .filter(|_| min == 0)
            .map_or("auto".into(), |points| points.to_string());
        context.output.warn(&format!(
            "policies are not exported; for the same owners of keys, run in the importing cluster: quorate service \
             policy {service} --balancing {balancing} --ring-points {min}:{max} --points-per-weight {points}"
        ));
    }
}

fn or_default_text(text: &str, word: &str) -> String {
    if text.is_empty() { word.into() } else { text.into() }
}

pub(super) async fn read(context: &mut Context, service: &ServiceName) -> Outcome<Current> {
    let request = v1::GetPolicyRequest {
        namespace: service.namespace().into(),
        service: service.service().into(),
        consistency: context.api.consistency(),
        credentials: context.api.credentials(),
    };
    let response = context.api.registry(Call::Read, async |client| client.get_policy(request.clone()).await);
    match response.await {
        Ok(response) => {
            let response = response.into_inner();
            let mut policy = response.policy.unwrap_or_default();
            let routes = policy.routes.take().map(Vec::from).unwrap_or_default();
            let keys = policy.keys.map(KeyOptions::from).unwrap_or_default();
            let identity = policy.identity.take().map(|identity| identity.names);
            let policy = Policy::try_from(policy).map_err(Failure::invalid_response)?;
            Ok(Current {
                policy,
                routes,
                keys,
                identity,
                warnings: response.warnings,
                version: Some(response.version),
                changed_zxid: response.changed_zxid,
            })
        }
        Err(Failure::Message { kind: "no_node", .. }) => Ok(Current::default()),
        Err(failure) => Err(failure),
    }
}

async fn write(
    context: &mut Context,
    service: &ServiceName,
    policy: Option<v1::Policy>,
    version: Option<i32>,
) -> Outcome {
    let is_removed = policy.is_none();
    let request = v1::SetPolicyRequest {
        namespace: service.namespace().into(),
        service: service.service().into(),
        is_first: !is_removed && version.is_none(),
        policy,
        version,
        credentials: context.api.credentials(),
    };
    let subject = service.to_string();
    let response = context.api.registry(Call::Write, async |client| client.set_policy(request.clone()).await);
    let zxid = response.await?.into_inner().zxid;
    context.api.observe_zxid(zxid);
    let document = serde_json::json!({ "service": subject, "zxid": zxid });
    context.output.show(&document, |_| match is_removed {
        true => format!("the policy of {subject} is removed"),
        false => format!("the policy of {subject} is set"),
    })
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
