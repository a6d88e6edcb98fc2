//! `quorate set` and `quorate put`: set a node's data.

use bytes::Bytes;
use clap::Args;
use quorate::{AclEntry, CreateMode, ErrorKind};
use quorate_core::tree::znode::Stat;
use quorate_proto::v1;

use super::create::{create, create_parents};
use crate::api::{Call, ZnodesClient};
use crate::changed_path;
use crate::context::Context;
use crate::failure::Outcome;
use crate::output::json::{DataJson, NodeJson};
use crate::values::ValueArguments;

/// Set a node's data.
#[derive(Args, Debug)]
pub struct SetArguments {
    /// Path of the node.
    path: String,
    #[command(flatten)]
    data: ValueArguments,
    /// Set the data only if the node has this version; -1 matches any version.
    #[arg(short, long, allow_negative_numbers = true)]
    pub version: Option<i32>,
}

pub async fn run(arguments: SetArguments, context: &mut Context) -> Outcome {
    let SetArguments { path, data, version } = arguments;
    let path = changed_path::check(&path, context)?;
    let (stat, zxid) = set(context, &path, data.required()?.read()?, version).await?;
    show(context, path, stat, zxid)
}

/// Set a node's data, and create the node and its parents if they are missing.
#[derive(Debug, Args)]
pub struct PutArguments {
    /// Path of the node.
    path: String,
    #[command(flatten)]
    data: ValueArguments,
}

/// Rejects a trailing slash after a node that has children, where the name of a child is probably missing.
async fn check_names_no_parent(path: &str, context: &mut Context) -> Outcome {
    let Some(parent) = path.strip_suffix('/').filter(|parent| !parent.is_empty()) else { return Ok(()) };
    match super::stat::read_stat(context, parent).await {
        Ok((Some(stat), _)) if stat.num_children > 0 => Err(changed_path::ambiguous(path)),
        Err(failure) if failure.is_unavailable() => Err(failure),
        // The caller may have the right to write the node, but not to read it.
        _ => Ok(()),
    }
}

pub async fn put(PutArguments { path, data }: PutArguments, context: &mut Context) -> Outcome {
    check_names_no_parent(&path, context).await?;
    let path = changed_path::check(&path, context)?;
    let data = data.required()?.read()?;
    // Another client may create or delete the node between two steps.
    let (stat, zxid) = loop {
        match set(context, &path, data.clone(), None).await {
            Err(failure) if failure.is(ErrorKind::NoNode) => create_parents(context, &path).await?,
            written => break written?,
        }
        match create(context, &path, Some(data.clone()), CreateMode::Persistent, AclEntry::open()).await {
            Err(failure) if failure.is(ErrorKind::NodeExists) => {}
            created => break created.map(|(_, stat, zxid)| (stat, zxid))?,
        }
    };
    show(context, path, stat, zxid)
}

fn show(context: &Context, path: String, stat: Stat, zxid: u64) -> Outcome {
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
        path: context.api.path(path),
        data: Some(data),
        version,
        request_id: context.api.request_id().await?,
        credentials: context.api.credentials(),
    };
    let response = context.api.call_on(path, Call::IdempotentWrite, ZnodesClient::set, &request).await?;
    context.api.observe_zxid(response.zxid);
    Ok((response.stat.map(Stat::from).unwrap_or_default(), response.zxid))
}
