//! `quorate service policy`: shows or changes a service's load balancing and resilience policy.

mod arguments;
mod display;
mod notes;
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
        context.output.warn(
            "without the identity, Linkerd's proxies do not use TLS, so they cannot call the TLS instances; if the \
             service has such callers, move its traffic to plaintext instances with --split in the same command",
        );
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
        context.output.warn("--remove ignores the other settings; set them in a second command");
    }
    let new = if arguments.remove { Current::default() } else { arguments.apply_to(&old)? };
    if new == old && !arguments.remove {
        return display::show(context, service, old);
    }
    new.validate()?;
    check_reachability(arguments, context, old.connection(), new.connection()).await?;
    if new.keys.ring_key != old.keys.ring_key {
        notes::warn_of_ring_key(context, service, new.keys.ring_key).await;
    }
    if arguments.dry_run {
        return show_dry_run(context, &service.to_string());
    }
    if arguments.remove {
        return write(context, service, None, old.version).await;
    }
    write(context, service, Some(new.changes_since(&old)), old.version).await?;
    let stored = read(context, service).await?;
    notes::print_after_change(context, arguments, &old, &stored).await;
    Ok(())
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
             policy {service} --balancing {balancing} --ring-points {min}:{max} --points-per-weight {points} \
             --ring-key {}", keys.ring_key.name()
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
    let zxid = context.api.call(Call::Write, RegistryClient::set_policy, &request).await?.zxid;
    context.api.observe_zxid(zxid);
    let document = serde_json::json!({ "service": subject, "zxid": zxid });
    context.output.show(&document, |_| match is_removed {
        true => format!("the policy of {subject} is removed"),
        false => format!("the policy of {subject} is set"),
    })
}
