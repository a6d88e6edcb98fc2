//! `quorate cluster reconcile`: asks the cluster for one step after another, until it has the wanted members.

use std::time::Duration;

use clap::Args;
use quorate_core::error::ErrorKind;
use quorate_proto::v1;
use serde_json::json;

use super::waiting::Waiting;
use crate::arguments::Format;
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::values::{parse_address, parse_duration};

/// Add, replace and remove members, one at a time, until exactly the given ones remain.
///
/// A member is added or replaced only if an empty server responds at its address. It is safe to repeat the
/// command, to interrupt it, and to run it twice at once.
#[derive(Args, Debug)]
pub struct ReconcileArguments {
    /// Advertised peer addresses of all voters.
    #[arg(required = true, value_name = "HOST:PORT", value_delimiter = ',', value_parser = parse_address)]
    voters: Vec<String>,
    /// Advertised peer addresses of all observers. Observers that are not listed are removed.
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', value_parser = parse_address)]
    observers: Vec<String>,
    /// Only print the steps.
    #[arg(long)]
    dry_run: bool,
    /// Allow reducing the voters to one or two, which tolerate no failure.
    #[arg(long)]
    allow_fewer_than_three: bool,
    /// How long to wait for each step to become possible.
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = parse_duration)]
    wait: Duration,
}

pub async fn run(arguments: ReconcileArguments, context: &mut Context) -> Outcome {
    let ReconcileArguments { voters, observers, dry_run, allow_fewer_than_three, wait } = arguments;
    let request = v1::ReconcileRequest { voters, observers, dry_run, allow_fewer_than_three };
    context.api.admin.check_reachable().await?;
    let (mut steps, mut waiting) = (Vec::new(), Waiting::new(wait));
    let unreachable = loop {
        let call = context.api.admin.reconcile(request.clone());
        let obstacle = match call.await.map_err(Failure::from) {
            Ok(v1::ReconcileResponse { taken, mut remaining, waiting_for, unreachable }) => {
                let has_advanced = taken.is_some();
                for step in taken.into_iter().chain(remaining.extract_if(.., |_| dry_run)) {
                    steps.push(report(context, step)?);
                }
                if remaining.is_empty() && waiting_for.is_empty() {
                    break unreachable;
                }
                if has_advanced {
                    waiting = Waiting::new(wait);
                    continue;
                }
                Failure::unavailable(waiting_for.join("; "))
                    .with_hint("start an empty member at each new address, then run the command again")
            }
            Err(failure) if failure.is_unavailable() || failure.is(ErrorKind::ReconfigInProgress) => failure,
            Err(failure) => return Err(failure),
        };
        if dry_run || !waiting.pause(context, &obstacle.to_string()).await {
            return Err(obstacle);
        }
    };
    for id in &unreachable {
        context.output.warn(&format!(
            "member {id} does not respond, and stays in the cluster; if it has lost its data, start it and \
             run this command again"
        ));
    }
    let summary =
        if dry_run && !steps.is_empty() { "dry run: nothing was changed" } else { "the membership matches" };
    context
        .output
        .show(&json!({ "dry_run": dry_run, "steps": steps, "unreachable": unreachable }), |_| summary.into())
}

/// Prints a step, and returns its JSON form.
fn report(context: &Context, step: v1::ReconcileStep) -> Outcome<serde_json::Value> {
    let v1::ReconcileStep { action, id, peer_address, replaces } = step;
    if context.output.format == Format::Table {
        let swap = replaces.map(|old| format!(", replacing member {old}")).unwrap_or_default();
        context.output.text(&format!("{action} member {id} at {peer_address}{swap}"))?;
    }
    Ok(json!({ "action": action, "id": id, "peer": peer_address, "replaces": replaces }))
}
