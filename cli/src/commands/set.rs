//! `quorate set` and `quorate put`: set a node's data.

use bytes::Bytes;
use clap::Args;
use quorate::{AclEntry, CreateMode, ErrorKind};
use quorate_core::tree::znode::Stat;
use quorate_proto::v1;

use super::ATTEMPTS_MAX;
use super::config::read;
use super::create::{create, create_parents};
use crate::api::{Call, ZnodesClient};
use crate::changed_path;
use crate::context::Context;
use crate::failure::{CONFLICT, Failure, NOT_FOUND, Outcome};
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
    changed_path::check(&path)?;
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

pub async fn put(PutArguments { path, data }: PutArguments, context: &mut Context) -> Outcome {
    changed_path::check(&path)?;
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
async fn set(context: &mut Context, path: &str, data: Bytes, version: Option<i32>) -> Outcome<(Stat, u64)> {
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

/// Changes the text of a node, which need not exist yet, without losing another client's concurrent change. `edit`
/// gets the stored text, and returns the new one. If it returns `None` or the same text, nothing is written.
pub(super) async fn update(
    context: &mut Context,
    path: &str,
    mut edit: impl FnMut(Option<&str>) -> Option<String>,
) -> Outcome {
    for _ in 0..ATTEMPTS_MAX {
        let stored = read(context, path).await?;
        let old = stored.as_ref().map(|(data, ..)| String::from_utf8_lossy(data));
        let Some(new) = edit(old.as_deref()).filter(|new| old.as_deref() != Some(new)) else { return Ok(()) };
        let written = match stored {
            Some((_, stat, _)) => set(context, path, new.into(), Some(stat.version)).await.map(drop),
            None => create(context, path, Some(new.into()), CreateMode::Persistent, AclEntry::open())
                .await
                .map(drop),
        };
        match written {
            Err(failure) if failure.exit_code() == NOT_FOUND => create_parents(context, path).await?,
            Err(failure) if failure.exit_code() == CONFLICT => {}
            written => return written,
        }
    }
    Err(Failure::conflict(format!("cannot update {path}: too many concurrent changes; try again")))
}
