//! Exports and imports a [subtree file](quorate_subtree::file), with the rights of the user's ordinary requests.
//! An import is one transaction, unless it changes the ACL of an existing node.

use std::collections::BTreeMap;
use std::io::Cursor;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::Json;
use axum::body::Bytes;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryStreamExt};
use quorate_core::access::acl::AclEntry;
use quorate_core::access::tenants::QUOTA_ROOT;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::operations::bulk::NodeImage;
use quorate_core::operations::command::{Guard, MultiOperation, Operation};
use quorate_core::operations::request::ReadRequest;
use quorate_core::tree::path::{self, is_within};
use quorate_subtree::file::{self, ExportOptions, SubtreeFile};
use quorate_subtree::{
    BatchLimits, Copier, Mode, Node, Options, Origin, Outcome, Reader, Scope, Tree, Walk, Warning, Writer,
    is_masked, is_user_path,
};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::BODY_BYTES_MAX;
use crate::request::{ApiError, JsonResult, Principal, conflict, fingerprint};
use crate::writes::unchanged;

/// The maximum number of nodes in an exported or imported file. An import is one transaction, so this equals
/// the default limit on operations per transaction.
const NODES_MAX: u64 = 10_000;
/// The number of children listed per read.
const PAGE_SIZE: u32 = 500;
/// The number of paths that a warning names.
const PATHS_MAX: usize = 10;

/// The query of `GET /api/subtree` and `POST /api/subtree`.
#[derive(Debug, Deserialize)]
pub struct SubtreeQuery {
    path: String,
    /// Whether this is a dry run, which only returns the counts and the warnings.
    #[serde(default, rename = "look")]
    dry_run: bool,
    /// The field of the import's dry run. If given, the import fails unless it would do the same.
    seen: Option<String>,
}

/// Describes the write that turns the `live` node into that of the `source`.
fn describe_change(path: &str, source: Option<&Node>, live: Option<&Node>) -> Value {
    let Some((Node { image: new, has_data, has_acl, .. }, Node { image: old, .. })) = source.zip(live) else {
        return json!({ "path": path, "is_new": live.is_none() });
    };
    let replaces_acl = *has_acl && !is_masked(&new.acl) && new.acl != old.acl;
    json!({
        "path": path,
        "is_new": false,
        "replaces_value": *has_data && new.data != old.data,
        "replaces_acl": replaces_acl.then(|| [describe_acl(&old.acl), describe_acl(&new.acl)]),
    })
}

pub(crate) fn describe_acl(acl: &[AclEntry]) -> String {
    Vec::from_iter(acl.iter().map(|entry| format!("{}:{}:{}", entry.scheme, entry.id, entry.permissions)))
        .join(", ")
}

/// Exports a node and its descendants, without counters. The file marks the subtrees that the user may not read.
pub async fn export(
    principal: Principal,
    SubtreeQuery { path, dry_run, .. }: SubtreeQuery,
) -> Result<Response, ApiError> {
    path::validate(&path)?;
    let options = ExportOptions { with_counters: false, allows_partial: true };
    let (mut text, mut lines) = (String::new(), 0);
    let mut sink = |part: &str| {
        text.push_str(part);
        lines += 1;
        // The header and the end are pieces too.
        if lines > NODES_MAX + 2 || text.len() > BODY_BYTES_MAX {
            let detail = format!(
                "cannot export {path}: it exceeds {NODES_MAX} nodes or {} MiB; use `quorate export file`",
                BODY_BYTES_MAX >> 20
            );
            return Err(Error::new(ErrorKind::TooLarge, detail));
        }
        Ok(())
    };
    let exported = file::export(&Walk(User::new(principal)), &path, options, &(), &mut sink).await?;
    if dry_run {
        let warnings = Vec::from_iter(exported.warnings().into_iter().map(describe));
        return Ok(Json(json!({ "nodes": exported.nodes, "warnings": warnings })).into_response());
    }
    let headers = [
        (header::CONTENT_TYPE, "application/json"),
        (header::CONTENT_DISPOSITION, "attachment; filename=\"subtree.json\""),
    ];
    Ok((headers, text).into_response())
}

/// Imports a file at `path`: creates missing nodes, and updates the data and ACLs of existing ones.
pub async fn import(
    principal: Principal,
    SubtreeQuery { path, dry_run, seen }: SubtreeQuery,
    file: Bytes,
) -> JsonResult {
    path::validate(&path)?;
    if !is_user_path(&path) && !is_within(&path, QUOTA_ROOT) {
        return Err(Error::bad_arguments(format!("cannot import into {path}: /zookeeper is reserved")).into());
    }
    let source = SubtreeFile::open(Cursor::new(file), "cannot import the file", &path)?;
    if source.count() > NODES_MAX {
        let detail = format!(
            "cannot import a file with {} nodes: the limit is {NODES_MAX}; use `quorate import file`",
            source.count()
        );
        return Err(Error::bad_arguments(detail).into());
    }
    principal.catch_up().await?;
    let nodes: BTreeMap<String, Node> = Tree::<Error>::scan(&source, &path)
        .map_ok(|node| (node.path().to_owned(), node))
        .try_collect()
        .await?;
    let mut user = User::new(principal);
    for path in nodes.keys() {
        let node = user.node(path).await?;
        user.pinned.insert(path.clone(), node);
    }
    let target = Walk(user);
    let options = Options { lists_changes: true, ..Options::new(Scope::without_access(&path), Origin::File) };
    let copier =
        Copier { source: &source, target: &target, writer: &target.0, options: &options, progress: &() };
    let plan = copier.check().await?;
    if let Some(Error { kind, detail, .. }) = plan.problems.items.first() {
        return Err(Error::new(*kind, format!("cannot import {detail}")).into());
    }
    let mut warnings = Vec::from_iter(plan.warnings().into_iter().map(describe));
    if source.has_counters() {
        warnings
            .push("versions and sequence counters are kept only by an admin's `quorate import file`".into());
    }
    if !source.has_kinds() {
        warnings.push("the file does not show containers and TTL nodes, so new ones are persistent".into());
    }
    let paths = || plan.changes.iter().map(|change| change.path.as_str());
    let live = |path| target.0.pinned_node(path);
    let zxids = paths().map(|path| (path, live(path).map(|live| (live.image.mzxid.0, live.image.aversion))));
    let current = fingerprint(Vec::from_iter(zxids));
    if seen.is_some_and(|seen| seen != current) {
        return Err(conflict(&format!("the subtree {path}")).into());
    }
    let changes = Vec::from_iter(paths().map(|path| describe_change(path, nodes.get(path), live(path))));
    if !dry_run && let Err(error) = copier.write(&plan).await {
        let is_partial = target.0.has_written.load(Ordering::Relaxed);
        let detail = format!("{}; a part of the import was written", error.detail);
        return Err(if is_partial { Error::new(error.kind, detail) } else { error }.into());
    }
    Ok(Json(json!({
        "created": plan.created,
        "changed": plan.changed,
        "same": plan.same,
        "warnings": warnings,
        "changes": changes,
        "seen": current,
    })))
}

fn describe(Warning { heading, paths, .. }: Warning<'_>) -> String {
    let named = &paths.items[..paths.items.len().min(PATHS_MAX)];
    match paths.count - named.len() as u64 {
        0 => format!("{heading}: {}", named.join(", ")),
        others => format!("{heading}: {} and {others} more", named.join(", ")),
    }
}

/// The tree as the console's user may read and write it.
struct User {
    principal: Principal,
    mode: Mode,
    /// The nodes that an import may write, as they were first read. So all passes plan the same writes.
    pinned: BTreeMap<String, Option<(Node, bool)>>,
    has_written: AtomicBool,
}

impl User {
    fn new(principal: Principal) -> User {
        let mode = Mode::Client { identities: principal.identities.clone() };
        User { principal, mode, pinned: BTreeMap::new(), has_written: AtomicBool::new(false) }
    }

    fn pinned_node(&self, path: &str) -> Option<&Node> {
        self.pinned.get(path)?.as_ref().map(|(node, _)| node)
    }

    async fn read(&self, path: &str) -> Result<(Node, bool), Error> {
        let (data, stat) = self.principal.get(path).await?;
        let acl = self.principal.read(&ReadRequest::GetAcl { path: path.into() }).await?.into_acl()?;
        let mut image = NodeImage::from_stat(path.into(), data, acl, &stat);
        // No request shows the kind, but the user may read this node.
        let stored = self.principal.coordinator().view().with_state(|state| state.node_image(path));
        image.kind =
            stored.filter(|stored| stored.czxid == stat.czxid).map_or(image.kind, |stored| stored.kind);
        Ok((Node { has_kind: true, ..Node::without_kind(image) }, stat.num_children > 0))
    }
}

impl Reader for User {
    type Error = Error;

    async fn node(&self, path: &str) -> Result<Option<(Node, bool)>, Error> {
        if let Some(pinned) = self.pinned.get(path) {
            return Ok(pinned.clone());
        }
        match self.read(path).await {
            Err(error) if error.kind == ErrorKind::NoAuth => Ok(Some((Node::denied(path.into()), false))),
            Err(error) if error.kind == ErrorKind::NoNode => Ok(None),
            read => read.map(Some),
        }
    }

    async fn children(&self, path: &str, after: Option<&str>) -> Result<(Vec<String>, bool), Error> {
        match self.principal.list(path, after.map(Into::into), PAGE_SIZE, false).await {
            Ok((children, more)) => Ok((children.into_iter().map(|child| child.name).collect(), more)),
            Err(error) if error.kind == ErrorKind::NoNode => Ok((Vec::new(), false)),
            Err(error) => Err(error),
        }
    }
}

impl Writer<Error> for User {
    fn mode(&self) -> &Mode {
        &self.mode
    }

    fn limits(&self) -> BatchLimits {
        BatchLimits::Atomic
    }

    fn submit(&self, mut operation: Operation) -> BoxFuture<'_, Result<Outcome, Error>> {
        // A copy only requires that a node was not replaced. The user has confirmed to overwrite one value of it.
        if let Operation::Multi(parts) = &mut operation {
            for part in parts {
                if let MultiOperation::Guard(Guard::Created { path, .. }) = part
                    && let Some(node) = self.pinned_node(path)
                {
                    *part = unchanged(node.path(), node.image.mzxid);
                }
            }
        }
        async move {
            let writes = self.principal.coordinator().writes();
            let reply = writes.write(self.principal.identities.clone(), operation, None).await;
            let result = reply.and_then(|reply| reply.result);
            self.has_written.fetch_or(result.is_ok(), Ordering::Relaxed);
            Ok(result.map_or_else(Outcome::Rejected, |_| Outcome::Applied { skipped: 0 }))
        }
        .boxed()
    }
}
