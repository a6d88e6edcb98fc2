//! `quorate service policy`: shows or changes a service's load balancing and resilience policy.

mod arguments;
mod display;
mod notes;
mod releases;
mod routes;
mod support;

use quorate_core::error::{Error, ErrorKind};
use quorate_core::registry::routes::Route;
use quorate_core::registry::{KeyOptions, Policy, ServiceName};
use quorate_proto::v1;

pub use self::arguments::PolicyArguments;
use super::reachability::{self, Connection};
use super::show;
use crate::api::{Call, RegistryClient};
use crate::commands::ATTEMPTS_MAX;
use crate::context::Context;
use crate::failure::{Failure, Outcome};

/// A service's effective policy.
#[derive(Clone, Default, PartialEq)]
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

impl Current {
    fn validate(&self) -> Result<(), Error> {
        self.policy.validate()?;
        quorate_core::registry::routes::validate(&self.routes)?;
        self.keys.validate()
    }

    fn connection(&self) -> Connection<'_> {
        Connection { port: &self.policy.port, has_identity: self.identity.is_some() }
    }

    /// Returns the message that replaces `old` with this policy. It omits the parts that stay the same.
    fn changes_since(&self, old: &Current) -> v1::Policy {
        let names = self.identity.clone().unwrap_or_default();
        v1::Policy {
            routes: (self.routes != old.routes).then(|| self.routes[..].into()),
            keys: (self.keys != old.keys).then(|| self.keys.into()),
            identity: (self.identity != old.identity).then_some(v1::ServiceIdentity { names }),
            ..self.policy.clone().into()
        }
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

/// Fails if a change does not fit the service's instances, unless the arguments confirm it.
async fn check_instances(
    arguments: &PolicyArguments,
    context: &mut Context,
    old: &Current,
    new: &Current,
) -> Outcome {
    let (before, after) = (old.connection(), new.connection());
    let removes_nothing = arguments.remove && old.version.is_none();
    if before == after && old.policy.split == new.policy.split && old.routes == new.routes && !removes_nothing
    {
        return Ok(());
    }
    let mut service = match show::discover(context, &arguments.service, None, String::new()).await {
        // The right to change a policy does not depend on the right to read the instances.
        Err(failure) if failure.is(ErrorKind::NoAuth) && !arguments.dry_run => return Ok(()),
        service => service?,
    };
    if removes_nothing && service.instances.is_empty() {
        return Err(Failure::not_found(format!("{} has neither a policy nor instances", arguments.service)));
    }
    if releases::has_empty_name(&service, old, new) {
        return Err(Failure::usage("a release in --split is empty, as with an unset variable"));
    }
    let misspelling = releases::problem(&service, old, new);
    // Without the identity, nothing changes for an instance that got no calls with it.
    let removes_identity = before.has_identity && !after.has_identity;
    service.instances.retain(|instance| {
        releases::is_called(instance, new) && (!removes_identity || releases::is_called(instance, old))
    });
    let unreachable = reachability::problem(&service, before, after).filter(|_| before != after);
    if let Some(problem) = misspelling.or(unreachable)
        && !arguments.force
    {
        return Err(Failure::harm(problem));
    }
    if removes_identity {
        context.output.warn(&format!(
            "without the identity, callers expect the name {} in the instances' certificates, unless they have \
             --no-instance-name-check, and Linkerd's proxies do not use TLS",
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
    let service = &arguments.service;
    let old = read(context, service).await?;
    if arguments.remove && !arguments.apply_to(&old).is_ok_and(|changed| changed == old) {
        return Err(Failure::usage(
            "--remove cannot be used with other settings; set them in a second command",
        ));
    }
    let new = if arguments.remove { Current::default() } else { arguments.apply_to(&old)? };
    if new == old && !arguments.remove {
        return display::show(context, service, old);
    }
    new.validate()?;
    check_instances(arguments, context, &old, &new).await?;
    if new.keys.ring_key != old.keys.ring_key {
        notes::warn_of_ring_key(context, service, new.keys.ring_key).await;
    }
    if arguments.dry_run {
        return show_dry_run(context, &service.to_string());
    }
    let policy = (!arguments.remove).then(|| new.changes_since(&old));
    let zxid = write(context, service, policy, old.version).await?;
    if !arguments.remove {
        let stored = read(context, service).await.map_err(|failure| failure.after("the policy is set"))?;
        notes::print_after_change(context, arguments, &old, &stored).await;
    }
    let document = serde_json::json!({ "service": service.to_string(), "zxid": zxid });
    let state = if arguments.remove { "removed" } else { "set" };
    context.output.show(&document, |_| format!("the policy of {service} is {state}"))
}

/// Warns that an identity or a keyed policy is not exported with its service, and prints the command that copies it.
pub(super) async fn warn_of_export(context: &mut Context, service: &ServiceName) {
    // The right to export does not include the right to read the policy.
    let Current { policy, keys, identity, .. } = read(context, service).await.unwrap_or_default();
    let mut options = Vec::from_iter(identity.map(|names| format!("--identity {}", names.join(","))));
    if policy.balancing.is_keyed() {
        let (balancing, min, max) = (policy.balancing.name(), policy.ring_points_min, policy.ring_points_max);
        let points = keys
            .points_per_weight
            .fixed()
            .filter(|_| min == 0)
            .map_or("auto".into(), |points| points.to_string());
        options.push(format!(
            "--balancing {balancing} --ring-points {min}:{max} --points-per-weight {points} --ring-key {}",
            keys.ring_key.name()
        ));
    }
    if !options.is_empty() {
        context.output.warn(&format!(
            "policies are not exported; so that its callers treat the service alike, run in the importing cluster: \
             quorate service policy {service} {}",
            options.join(" ")
        ));
    }
}

pub(super) async fn read(context: &mut Context, service: &ServiceName) -> Outcome<Current> {
    let request = v1::GetPolicyRequest {
        namespace: service.namespace().into(),
        service: service.service().into(),
        consistency: context.api.consistency(),
        credentials: context.api.credentials(),
    };
    match context.api.call(Call::Read, RegistryClient::get_policy, &request).await {
        Ok(response) => {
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
) -> Outcome<u64> {
    let is_removed = policy.is_none();
    let request = v1::SetPolicyRequest {
        namespace: service.namespace().into(),
        service: service.service().into(),
        is_first: !is_removed && version.is_none(),
        policy,
        version,
        credentials: context.api.credentials(),
    };
    let zxid = context.api.call(Call::Write, RegistryClient::set_policy, &request).await?.zxid;
    context.api.observe_zxid(zxid);
    Ok(zxid)
}
