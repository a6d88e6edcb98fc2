//! Exports a subtree as a JSON file and imports such files. An import is one atomic transaction.

use axum::Json;
use axum::body::Bytes;
use axum::http::{HeaderName, header};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use quorate_core::access::acl::AclEntry;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::SessionId;
use quorate_core::operations::command::{Create, MultiOperation, Operation};
use quorate_core::tree::znode::CreateMode;
use serde::{Deserialize, Serialize};

use crate::BODY_BYTES_MAX;
use crate::request::{ApiError, JsonResult, Principal, skip_inaccessible};
use crate::walk::Walk;

/// The maximum number of nodes in an exported or imported file. An import is one transaction, so this equals
/// the default limit on operations per transaction.
const NODES_MAX: usize = 10_000;

/// The query of `GET /api/subtree` and `POST /api/subtree`.
#[derive(Debug, Deserialize)]
pub struct SubtreeQuery {
    path: String,
    /// Whether the import is a dry run, which only counts the changes.
    #[serde(default, rename = "look")]
    dry_run: bool,
}

/// The format of an exported file.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Subtree {
    /// The nodes, each listed after its parent.
    nodes: Vec<NodeJson>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct NodeJson {
    /// The path relative to the subtree's root, such as `/a/b`. Empty for the root itself.
    path: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    /// The node's data in base64, if it is not valid UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    base64: Option<String>,
}

/// The numbers of nodes that an import creates, updates and leaves unchanged.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub struct ImportJson {
    created: usize,
    changed: usize,
    /// The number of nodes that already have the file's value.
    same: usize,
}

/// Exports a node and its descendants, without ephemeral nodes and ACLs.
pub async fn export(
    principal: Principal,
    SubtreeQuery { path, .. }: SubtreeQuery,
) -> Result<([(HeaderName, &'static str); 2], Bytes), ApiError> {
    let (root, _) = principal.get(&path).await?;
    let mut nodes = vec![NodeJson::new("", root.unwrap_or_default())];
    let mut bytes = 0;
    let mut walk = Walk::new(&path, None);
    while let Some((at, child)) = walk.next(&principal).await? {
        if child.stat.is_none_or(|stat| stat.ephemeral_owner != SessionId(0)) {
            continue;
        }
        let Some((data, _)) = skip_inaccessible(principal.get(&at).await)? else { continue };
        let data = data.unwrap_or_default();
        bytes += at.len() + data.len();
        if nodes.len() == NODES_MAX || bytes > BODY_BYTES_MAX / 2 {
            let detail = format!(
                "cannot export {path}: it exceeds {NODES_MAX} nodes or {} MiB; use `quorate snapshot save`",
                BODY_BYTES_MAX >> 21
            );
            return Err(Error::new(ErrorKind::TooLarge, detail).into());
        }
        nodes.push(NodeJson::new(&at[path.trim_end_matches('/').len()..], data));
    }
    let file = serde_json::to_vec_pretty(&Subtree { nodes });
    let file = file.map_err(|error| Error::new(ErrorKind::Internal, error.to_string()))?;
    let headers = [
        (header::CONTENT_TYPE, "application/json"),
        (header::CONTENT_DISPOSITION, "attachment; filename=\"subtree.json\""),
    ];
    Ok((headers, file.into()))
}

/// Imports a file under `path`: creates missing nodes and updates the data of existing ones.
pub async fn import(
    principal: Principal,
    SubtreeQuery { path, dry_run }: SubtreeQuery,
    file: Bytes,
) -> JsonResult<ImportJson> {
    // Some Windows editors add a byte-order mark.
    let file = file.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&file);
    let Subtree { nodes } = serde_json::from_slice(file).map_err(|error| {
        Error::bad_arguments(format!("cannot import: the file is not a valid subtree export: {error}"))
    })?;
    if nodes.is_empty() || nodes.len() > NODES_MAX {
        return Err(Error::bad_arguments(format!(
            "cannot import a file with {} nodes: it must have 1 to {NODES_MAX} nodes",
            nodes.len()
        ))
        .into());
    }
    let root = path.trim_end_matches('/');
    let (mut import, mut operations) = (ImportJson::default(), Vec::new());
    for node in nodes {
        let data = node.data()?;
        let path = match format!("{root}{}", node.path) {
            path if path.is_empty() => "/".into(),
            path => path,
        };
        match principal.get(&path).await {
            Ok((old, _)) if old.clone().unwrap_or_default() == data => import.same += 1,
            Ok((_, stat)) => {
                import.changed += 1;
                operations.push(MultiOperation::SetData { path, data: Some(data), version: stat.version });
            }
            Err(error) if error.kind == ErrorKind::NoNode => {
                import.created += 1;
                let mode = CreateMode::Persistent;
                operations.push(MultiOperation::Create(Create {
                    path,
                    data: Some(data),
                    acl: AclEntry::open(),
                    mode,
                }));
            }
            Err(error) => return Err(error.into()),
        }
    }
    if !dry_run && !operations.is_empty() {
        let Json(_) = principal.write(Operation::Multi(operations)).await?;
    }
    Ok(Json(import))
}

impl NodeJson {
    fn new(path: &str, data: Bytes) -> NodeJson {
        let (value, base64) = match String::from_utf8(data.into()) {
            Ok(text) => (Some(text), None),
            Err(other) => (None, Some(BASE64_STANDARD.encode(other.as_bytes()))),
        };
        NodeJson { path: path.into(), value, base64 }
    }

    fn data(&self) -> Result<Bytes, Error> {
        if !self.path.is_empty() && !self.path.starts_with('/') {
            return Err(Error::bad_arguments(format!(
                "invalid path {:?} in the file: it must be empty or start with a slash",
                self.path
            )));
        }
        match (&self.value, &self.base64) {
            (Some(text), None) => Ok(text.clone().into()),
            (None, Some(coded)) => {
                let data = BASE64_STANDARD.decode(coded);
                data.map(Into::into).map_err(|error| {
                    Error::bad_arguments(format!("invalid base64 in node {:?}: {error}", self.path))
                })
            }
            (None, None) => Ok(Bytes::new()),
            (Some(_), Some(_)) => Err(Error::bad_arguments(format!(
                "node {:?} has both `value` and `base64`: specify only one",
                self.path
            ))),
        }
    }
}
