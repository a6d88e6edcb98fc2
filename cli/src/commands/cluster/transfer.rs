//! `quorate cluster transfer`: transfers leadership to another member.

use clap::Args;
use quorate_proto::v1;

use crate::context::Context;
use crate::failure::Outcome;
use crate::values::parse_member_id;

/// Transfer leadership to another member.
#[derive(Args, Debug)]
pub struct TransferArguments {
    /// Id of the new leader. Defaults to the fastest voter that is caught up.
    #[arg(value_parser = parse_member_id)]
    to: Option<u64>,
}

pub async fn run(arguments: TransferArguments, context: &mut Context) -> Outcome {
    let request = v1::TransferLeaderRequest { to: arguments.to };
    let v1::TransferLeaderResponse { leader_id, term } = context.api.admin.transfer_leader(request).await?;
    let document = serde_json::json!({ "leader": leader_id, "term": term });
    context.output.show(&document, |_| format!("member {leader_id} leads in term {term}"))
}
