//! `quorate cluster add`: adds a member as a learner.

use clap::Args;
use quorate_proto::v1;

use super::{Addresses, MemberJson, MembershipJson, settings_of, start_steps};
use crate::commands::policy::security_settings;
use crate::context::Context;
use crate::failure::Outcome;
use crate::values::parse_member_id;

/// Add a member as a learner, which replicates the log but does not vote.
#[derive(Args, Debug)]
pub struct AddArguments {
    /// Id of the new member. Ids cannot be reused.
    #[arg(value_parser = parse_member_id)]
    id: u64,
    #[command(flatten)]
    addresses: Addresses,
}

pub async fn run(arguments: AddArguments, context: &mut Context) -> Outcome {
    let AddArguments { id, addresses } = arguments;
    let security = security_settings(context).await?;
    let request = v1::AddLearnerRequest {
        id,
        peer_address: addresses.peer.clone(),
        client_address: addresses.client.clone(),
    };
    let response = context.api.admin.add_learner(request).await?;
    let members: Vec<MemberJson> = response.members.iter().map(Into::into).collect();
    let mut next = start_steps();
    next.push(format!(
        "When `cluster status` shows the new member as up, promote it to voter (skip this step to keep it as a non-voting observer): quorate cluster promote {id}"
    ));
    let settings = Some(settings_of(id, &addresses, &members) + &security);
    MembershipJson { members, settings, next }.show(context)
}
