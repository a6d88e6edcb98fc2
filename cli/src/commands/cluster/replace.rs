//! `quorate cluster replace`: replaces a member that has lost its disk, under a new id.

use std::convert::Infallible;
use std::time::Duration;

use clap::Args;
use quorate_proto::v1;
use tokio::time::sleep;

use super::{Addresses, CATCH_UP_TIMEOUT, MemberJson, MembershipJson, settings_of, start_steps, steps_text};
use crate::arguments::Format;
use crate::context::Context;
use crate::failure::{Failure, Outcome, UNAVAILABLE};
use crate::values::parse_member_id;

/// How often the membership is fetched until it lists the new member.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long `cluster replace` waits before it prints how to start the new member, when it resumes an
/// interrupted replacement. The delay gives the leader time to reject the request first, so that no
/// misleading instructions are printed.
const RESUME_DELAY: Duration = Duration::from_secs(2);

/// Replace a member that has lost its disk. The replacement needs a new id: the old member's record of its
/// Raft votes is lost, so reusing its id could cast two votes in one term. The new member takes over the old
/// member's role: voter or observer.
#[derive(Args, Debug)]
pub struct ReplaceArguments {
    /// Id of the member to replace.
    #[arg(value_parser = parse_member_id)]
    old: u64,
    /// Id of the new member. Ids cannot be reused.
    #[arg(value_parser = parse_member_id)]
    new: u64,
    /// Replace the member even if it is still responding.
    #[arg(long)]
    allow_healthy: bool,
    #[command(flatten)]
    addresses: Addresses,
}

pub async fn run(arguments: ReplaceArguments, context: &mut Context) -> Outcome {
    let ReplaceArguments { old, new, allow_healthy, addresses } = arguments;
    let known = members(context).await?;
    let is_resumed = known.iter().any(|member| member.id == new);
    let staying: Vec<MemberJson> = known.into_iter().filter(|member| member.id != old).collect();
    let security = crate::commands::policy::security_settings(context).await?;
    let settings = settings_of(new, &addresses, &staying) + &security;
    let mut polling = context.duplicate()?;
    context.api.admin.extend_timeout(CATCH_UP_TIMEOUT);
    let request = v1::ReplaceMemberRequest {
        old_id: old,
        new_id: new,
        peer_address: addresses.peer.clone(),
        client_address: addresses.client.clone(),
        even_if_healthy: allow_healthy,
    };
    let response = context.api.admin.replace_member(request);
    let response = tokio::select! {
        response = response => response,
        printed = print_steps_once_accepted(&mut polling, new, is_resumed, &settings) => match printed? {},
    };
    let response = match response {
        Ok(response) => response,
        Err(error) => return Err(with_resume_hint(context, error.into(), new).await),
    };
    let members = response.members.iter().map(Into::into).collect();
    let mut next =
        vec![format!("Do not restart member {old}. Delete its data directory if it still exists.")];
    if response.members.iter().any(|member| member.id == new && member.role() == v1::MemberRole::Learner) {
        next.push(format!(
            "Member {new} is an observer. If it should vote, run: quorate cluster promote {new}"
        ));
    }
    let settings = Some(settings).filter(|_| context.output.format == Format::Json);
    MembershipJson { members, settings, next }.show(context)
}

/// Waits until the leader has added the member `new`, and prints how to start it. This runs concurrently with
/// the `ReplaceMember` call, which returns only after the new member has started and caught up.
async fn print_steps_once_accepted(
    context: &mut Context,
    new: u64,
    is_resumed: bool,
    settings: &str,
) -> Outcome<Infallible> {
    if context.output.format == Format::Table {
        sleep(if is_resumed { RESUME_DELAY } else { POLL_INTERVAL }).await;
        while !members(context).await.is_ok_and(|members| members.iter().any(|member| member.id == new)) {
            sleep(POLL_INTERVAL).await;
        }
        let steps = steps_text(&start_steps(), Some(settings));
        context.output.text(&format!("Start member {new} now, unless it is already running:\n{steps}"))?;
        context.output.note(&format!("waiting until member {new} has caught up…"));
    }
    std::future::pending().await
}

/// Fetches the current membership.
async fn members(context: &mut Context) -> Outcome<Vec<MemberJson>> {
    let status = context.api.admin.status().await?;
    Ok(status.members.iter().map(Into::into).collect())
}

/// Returns `failure` with a hint on how to resume, if the replacement was interrupted after the member `new`
/// had been added. Any other failure is returned unchanged.
async fn with_resume_hint(context: &mut Context, failure: Failure, new: u64) -> Failure {
    let is_added = members(context).await.is_ok_and(|members| members.iter().any(|member| member.id == new));
    if failure.exit_code() != UNAVAILABLE || !is_added {
        return failure;
    }
    Failure::unavailable(format!("member {new} is in the cluster, but has not caught up: {failure}"))
        .with_hint("start the new member, then run the same command again to resume")
}
