//! `quorate service watch`: prints one line for each instance that is added, changed or removed.

use std::collections::BTreeMap;

use clap::Args;
use quorate_core::registry::ServiceName;
use quorate_proto::v1;
use serde::Serialize;

use super::{InstanceJson, instance, paint_status, parse_service};
use crate::api::stream_failure;
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::outage::Outage;

/// Watch a service's instances and print changes until Ctrl-C.
///
/// The watch resumes after an outage of any length and prints the changes that it missed.
#[derive(Args, Debug)]
pub struct WatchArguments {
    /// Service, as NAME or NAMESPACE/NAME.
    #[arg(value_parser = parse_service)]
    service: ServiceName,
    /// Stop after this many lines.
    #[arg(short = 'n', long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
}

/// One event in JSON output.
#[derive(Debug, Serialize)]
struct EventJson {
    /// The kind of event: `present` (the instance existed when the watch began), `put` (an instance was added
    /// or changed), `removed`, or `policy` (the service's traffic policy was set or removed).
    event: &'static str,
    version: u64,
    id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    instance: Option<InstanceJson>,
}

pub async fn run(arguments: WatchArguments, context: &mut Context) -> Outcome {
    let WatchArguments { service, count } = arguments;
    let subject = service.to_string();
    let mut left = count.unwrap_or(u64::MAX);
    let mut version = None;
    // The zxid of the last printed change of each instance. When the member resends the full instance list,
    // instances with an unchanged zxid are not printed again.
    let mut known: BTreeMap<String, u64> = BTreeMap::new();
    let mut has_policy = false;
    let mut outage = Outage::default();
    loop {
        let request = v1::WatchServiceRequest {
            namespace: service.namespace().into(),
            service: service.service().into(),
            filter: None,
            since_version: version,
            credentials: context.api.credentials(),
        };
        let (member, mut stream) = match context.api.watch_service(&request).await {
            Ok(opened) => opened,
            Err(failure) if version.is_some() && context.api.may_recover(&failure) => {
                outage.begin(&context.output, &failure);
                outage.pause().await;
                continue;
            }
            Err(failure) => return Err(failure),
        };
        if version.is_none() {
            context.output.note(&format!("watching {subject} (press Ctrl-C to stop)"));
        }
        let failure = loop {
            let update = match stream.message().await {
                Ok(Some(update)) => update,
                Ok(None) => break Failure::unavailable("the member closed the watch stream"),
                Err(status) => break stream_failure(&status, ""),
            };
            outage.end(&context.output);
            let event = if version.is_none() { "present" } else { "put" };
            version = Some(update.version);
            let mut lines = Vec::new();
            if update.snapshot {
                let is_gone = |id: &&String| !update.put.iter().any(|instance| instance.id == **id);
                lines.extend(known.keys().filter(is_gone).cloned().map(|id| ("removed", id, None)));
            }
            lines.extend(update.removed.into_iter().map(|id| ("removed", id, None)));
            for put in update.put {
                if known.insert(put.id.clone(), put.changed_zxid) != Some(put.changed_zxid) {
                    lines.push((event, put.id.clone(), Some(instance(put)?)));
                }
            }
            // A full snapshot never sets `policy_removed`. If the service had a policy and the snapshot has
            // none, the policy was removed.
            if update.policy.is_some() || update.policy_removed || (update.snapshot && has_policy) {
                has_policy = update.policy.is_some();
                lines.push(("policy", String::new(), None));
            }
            for (event, id, instance) in lines {
                if event == "removed" && known.remove(&id).is_none() {
                    continue;
                }
                show(context, EventJson { event, version: update.version, id, instance })?;
                left -= 1;
                if left == 0 {
                    return Ok(());
                }
            }
        };
        if !(failure.is_unavailable() || version.is_some() && context.api.may_recover(&failure)) {
            return Err(failure);
        }
        context.api.admin.abandon(&member);
        outage.begin(&context.output, &failure);
        outage.pause().await;
    }
}

fn show(context: &Context, update: EventJson) -> Outcome {
    context.output.show(&update, |style| {
        let version = update.version;
        match &update.instance {
            Some(instance) => {
                let status = paint_status(instance.status)(style, &format!("{:<11}", instance.status));
                format!("{version:>10}  {:<8} {status}  {}  {}", update.event, instance.id, instance.endpoint)
            }
            None if update.event == "removed" => {
                format!("{version:>10}  {} {:<11}  {}", style.bad("removed "), "", update.id)
            }
            None => format!("{version:>10}  {:<8}", update.event),
        }
    })
}
