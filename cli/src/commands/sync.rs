//! `quorate sync`: waits until the connected member has caught up with the leader.

use clap::Args;
use quorate_proto::v1;

use crate::api::{Call, ZnodesClient};
use crate::context::Context;
use crate::failure::Outcome;
use crate::output::json::DoneJson;
use crate::values::parse_node_path;

/// Wait for the member to catch up with the leader, so that later reads see all previously committed writes.
///
/// Requires a quorum.
#[derive(Args, Debug)]
pub struct SyncArguments {
    /// A node path. It has no effect on the sync and is only echoed in the response.
    #[arg(default_value = "/", value_parser = parse_node_path)]
    path: String,
}

pub async fn run(arguments: SyncArguments, context: &mut Context) -> Outcome {
    let request = v1::SyncRequest { path: arguments.path };
    let response = context.api.call(Call::Read, ZnodesClient::sync, &request).await?;
    context.api.observe_zxid(response.zxid);
    let document = DoneJson { path: response.path, zxid: response.zxid, count: None };
    context.output.show(&document, |_| format!("synced to zxid {}", document.zxid))
}
