//! `quorate cluster transfer`: transfers leadership to another member.

use clap::Args;
use quorate_proto::v1;
use serde::Serialize;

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

#[derive(Debug, Serialize)]
struct TransferJson {
    leader: u64,
    term: u64,
}

pub async fn run(arguments: TransferArguments, context: &mut Context) -> Outcome {
    let request = v1::TransferLeaderRequest { to: arguments.to };
    let response = context.api.admin.transfer_leader(request).await?;
    let document = TransferJson { leader: response.leader_id, term: response.term };
    context.output.show(&document, |_| format!("member {} leads in term {}", document.leader, document.term))
}
