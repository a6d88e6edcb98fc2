//! `quorate acl`: shows or sets a node's ACL.

use clap::Subcommand;
use quorate_core::access::acl::AclEntry;
use quorate_core::tree::znode::Stat;
use quorate_proto::v1;
use serde::Serialize;

use crate::api::{Call, ZnodesClient};
use crate::changed_path;
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::output::json::AclEntryJson;
use crate::output::table::{Cell, Table};
use crate::values::{AclArgument, parse_node_path};

/// Get or set a node's access control list (ACL).
#[derive(Debug, Subcommand)]
pub enum AclCommand {
    /// Print a node's ACL. Password digests are hidden unless you have the admin permission on the node.
    Get {
        /// Path of the node.
        #[arg(value_parser = parse_node_path)]
        path: String,
    },
    /// Set a node's ACL. ACLs are not inherited by children.
    Set {
        /// Path of the node.
        path: String,
        /// ACL entries as SCHEME:ID:PERMISSIONS, with the permissions c (create), d (delete), r (read), w
        /// (write) and a (admin). Examples: world:anyone:r, ip:10.0.0.0/8:rw, digest:USER:HASH:cdrwa, or
        /// auth::cdrwa for the identities authenticated with --auth. Separate entries with spaces or commas.
        #[arg(required = true, value_name = "ENTRY")]
        entries: Vec<AclArgument>,
        /// Set the ACL only if it has this version; -1 matches any version.
        #[arg(long, allow_negative_numbers = true)]
        version: Option<i32>,
    },
}

#[derive(Debug, Serialize)]
struct AclJson {
    path: String,
    zxid: u64,
    version: i32,
    #[serde(skip_serializing_if = "Option::is_none")]
    acl: Option<Vec<AclEntryJson>>,
}

pub async fn run(command: AclCommand, context: &mut Context) -> Outcome {
    match command {
        AclCommand::Get { path } => get(context, path).await,
        AclCommand::Set { path, entries, version } => {
            changed_path::check(&path)?;
            set(context, path, AclArgument::join(entries), version).await
        }
    }
}

async fn get(context: &mut Context, path: String) -> Outcome {
    let request = v1::GetAclRequest {
        path: context.api.path(&path),
        consistency: context.api.consistency(),
        credentials: context.api.credentials(),
    };
    let response = context.api.call_on(&path, Call::Read, ZnodesClient::get_acl, &request).await?;
    context.api.observe_zxid(response.zxid);
    let stat = response.stat.map(Stat::from).unwrap_or_default();
    let entries: Vec<AclEntry> =
        response.acl.unwrap_or_default().try_into().map_err(Failure::invalid_response)?;
    let acl: Vec<AclEntryJson> = entries.iter().map(Into::into).collect();
    let document = AclJson { path, zxid: response.zxid, version: stat.aversion, acl: Some(acl) };
    context.output.show(&document, |style| {
        let mut table = Table::new(&["SCHEME", "ID", "PERMISSIONS"]);
        for entry in document.acl.iter().flatten() {
            table.row(vec![Cell::text(&entry.scheme), Cell::text(&entry.id), Cell::text(&entry.permissions)]);
        }
        table.render(style)
    })
}

async fn set(context: &mut Context, path: String, entries: Vec<AclEntry>, version: Option<i32>) -> Outcome {
    let request = v1::SetAclRequest {
        path: context.api.path(&path),
        acl: Some(entries.into()),
        version,
        request_id: context.api.request_id().await?,
        credentials: context.api.credentials(),
    };
    let response = context.api.call_on(&path, Call::IdempotentWrite, ZnodesClient::set_acl, &request).await?;
    context.api.observe_zxid(response.zxid);
    let stat = response.stat.map(Stat::from).unwrap_or_default();
    let document = AclJson { path, zxid: response.zxid, version: stat.aversion, acl: None };
    context
        .output
        .show(&document, |_| format!("the ACL of {} is now at version {}", document.path, document.version))
}
