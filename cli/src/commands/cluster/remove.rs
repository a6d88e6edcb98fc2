//! `quorate cluster remove`: removes a member. Its id cannot be used again.

use clap::Args;
use quorate_proto::v1;

use super::{MemberJson, MembershipJson};
use crate::context::Context;
use crate::failure::Outcome;
use crate::values::parse_member_id;

/// Remove a member. Its id cannot be reused.
#[derive(Args, Debug)]
pub struct RemoveArguments {
    /// Id of the member.
    #[arg(value_parser = parse_member_id)]
    id: u64,
}

pub async fn run(arguments: RemoveArguments, context: &mut Context) -> Outcome {
    let id = arguments.id;
    let request = v1::RemoveMemberRequest { id };
    let response = context.api.admin.remove_member(request).await?;
    let members: Vec<MemberJson> = response.members.iter().map(Into::into).collect();
    let next = vec![format!("Stop quorated on the host of member {id} and delete its data directory.")];
    MembershipJson { members, settings: None, next }.show(context)
}
