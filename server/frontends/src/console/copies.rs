//! A subtree as a JSON file, and back. What is imported comes in one transaction: all of it or nothing.

use axum::Json;
use axum::body::Bytes;
use axum::http::{HeaderName, header};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use quorate_core::acl::AclEntry;
use quorate_core::command::{Create, MultiOperation, Operation};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::SessionId;
use quorate_core::znode::CreateMode;
use serde::{Deserialize, Serialize};

use super::BODY_BYTES_MAX;
use super::asking::{Answer, Refusal, Visitor, if_there};
use super::walk::Walk;

/// Nodes of a file: no more fit one transaction.
const NODES_MAX: usize = 10_000;

/// The top of a subtree.
#[derive(Debug, Deserialize)]
pub struct Wanted {
    path: String,
    /// Only say what an import would change.
    #[serde(default)]
    look: bool,
}

/// The file.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Subtree {
    /// Each after its parent.
    nodes: Vec<NodeJson>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct NodeJson {
    /// From the top of the subtree: empty, or `/a/b`.
    path: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    /// A value that is no text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    base64: Option<String>,
}

/// What an import changes.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub struct ImportJson {
    created: usize,
    changed: usize,
    /// Nodes that are like that already.
    same: usize,
}

/// A node and what is below it, without ephemeral nodes and without ACLs.
pub async fn export(
    visitor: Visitor,
    Wanted { path, .. }: Wanted,
) -> Result<([(HeaderName, &'static str); 2], Bytes), Refusal> {
    let (top, _) = visitor.get(&path).await?;
    let mut nodes = vec![NodeJson::new("", top.unwrap_or_default())];
    let mut bytes = 0;
    let mut walk = Walk::new(&path, None);
    while let Some((at, child)) = walk.next(&visitor).await? {
        if child.stat.is_none_or(|stat| stat.ephemeral_owner != SessionId(0)) {
            continue;
        }
        let Some((data, _)) = if_there(visitor.get(&at).await)? else { continue };
        let data = data.unwrap_or_default();
        bytes += at.len() + data.len();
        if nodes.len() == NODES_MAX || bytes > BODY_BYTES_MAX / 2 {
            let detail = format!(
                "{path} has more than {NODES_MAX} nodes or {} MiB: take quorate snapshot save",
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

/// Creates the file's nodes below a path, and gives those that are there its values.
pub async fn import(visitor: Visitor, Wanted { path, look }: Wanted, file: Bytes) -> Answer<ImportJson> {
    // Editors on Windows begin a file with a byte-order mark.
    let file = file.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&file);
    let Subtree { nodes } =
        serde_json::from_slice(file).map_err(|error| bad(format!("the file: {error}")))?;
    if nodes.is_empty() || nodes.len() > NODES_MAX {
        return Err(bad(format!("nodes of the file: {}, must be 1 to {NODES_MAX}", nodes.len())).into());
    }
    let top = path.trim_end_matches('/');
    let (mut import, mut operations) = (ImportJson::default(), Vec::new());
    for node in nodes {
        let data = node.data()?;
        let path = match format!("{top}{}", node.path) {
            path if path.is_empty() => "/".into(),
            path => path,
        };
        match visitor.get(&path).await {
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
    if !look && !operations.is_empty() {
        let Json(_) = visitor.write(Operation::Multi(operations)).await?;
    }
    Ok(Json(import))
}

fn bad(detail: String) -> Error {
    Error::new(ErrorKind::BadArguments, detail)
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
            return Err(bad(format!(
                "path of the file: {:?} must be empty or start with a slash",
                self.path
            )));
        }
        match (&self.value, &self.base64) {
            (Some(text), None) => Ok(text.clone().into()),
            (None, Some(coded)) => {
                let data = BASE64_STANDARD.decode(coded);
                data.map(Into::into).map_err(|error| bad(format!("base64 of {:?}: {error}", self.path)))
            }
            (None, None) => Ok(Bytes::new()),
            (Some(_), Some(_)) => {
                Err(bad(format!("{:?} has a value and base64: give one of them", self.path)))
            }
        }
    }
}
