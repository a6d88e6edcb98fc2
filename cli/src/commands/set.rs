//! `quorate set`: sets a node's data.

use bytes::Bytes;
use clap::Args;
use quorate_core::tree::znode::Stat;
use quorate_proto::v1;

use crate::api::Call;
use crate::context::Context;
use crate::failure::Outcome;
use crate::output::json::{DataJson, NodeJson};
use crate::values::{DataArgument, parse_node_path};

/// Set a node's data.
#[derive(Args, Debug)]
pub struct SetArguments {
    /// Path of the node.
    #[arg(value_parser = parse_node_path)]
    path: String,
    /// Data to store. Use - for standard input or @FILE for a file.
    #[arg(allow_negative_numbers = true)]
    data: DataArgument,
    /// Set the data only if the node has this version; -1 matches any version.
    #[arg(long, allow_negative_numbers = true)]
    pub version: Option<i32>,
}

pub async fn run(arguments: SetArguments, context: &mut Context) -> Outcome {
    let SetArguments { path, data, version } = arguments;
    let (stat, zxid) = set(context, &path, data.read()?, version).await?;
    let document = NodeJson { path, zxid, data: DataJson::default(), stat: Some((&stat).into()) };
    context.output.show(&document, |_| format!("{} has version {}", document.path, stat.version))
}

/// Sets a node's data without a session.
pub(super) async fn set(
    context: &mut Context,
    path: &str,
    data: Bytes,
    version: Option<i32>,
) -> Outcome<(Stat, u64)> {
    let request = v1::SetRequest {
        path: path.into(),
        data: Some(data),
        version,
        request_id: context.api.request_id().await?,
        credentials: context.api.credentials(),
    };
    let response = context
        .api
        .znodes(Call::IdempotentWrite, path, async |client| client.set(request.clone()).await)
        .await?
        .into_inner();
    context.api.observe_zxid(response.zxid);
    Ok((response.stat.map(Stat::from).unwrap_or_default(), response.zxid))
}
