//! Exports and imports a [subtree file](quorate_subtree::file), with the rights of the user's ordinary requests.
//! An import is one transaction, unless it changes the ACL of an existing node.

use std::io::Cursor;

use axum::Json;
use axum::body::Bytes;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_core::access::tenants::QUOTA_ROOT;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::operations::bulk::NodeImage;
use quorate_core::operations::command::Operation;
use quorate_core::operations::request::ReadRequest;
use quorate_core::tree::path::{self, is_within};
use quorate_subtree::file::{self, ExportOptions, SubtreeFile};
use quorate_subtree::{
    BatchLimits, Copier, Mode, Node, Options, Origin, Outcome, Reader, Scope, Walk, Warning, Writer,
    is_user_path,
};
use serde::{Deserialize, Serialize};

use crate::BODY_BYTES_MAX;
use crate::request::{ApiError, JsonResult, Principal};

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
}

/// The numbers of nodes that an import creates, updates and leaves unchanged.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub struct ImportJson {
    created: u64,
    changed: u64,
    /// The number of nodes that already have the file's value and ACL.
    same: u64,
    /// What the import cannot keep.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

/// Exports a node and its descendants, without counters. The file marks the subtrees that the user may not read.
pub async fn export(
    principal: Principal,
    SubtreeQuery { path, dry_run }: SubtreeQuery,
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
        return Ok(Json(serde_json::json!({ "nodes": exported.nodes, "warnings": warnings })).into_response());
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
    SubtreeQuery { path, dry_run }: SubtreeQuery,
    file: Bytes,
) -> JsonResult<ImportJson> {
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
    let (target, options) =
        (Walk(User::new(principal)), Options::new(Scope::without_access(&path), Origin::File));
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
    if !dry_run {
        copier.write(&plan).await?;
    }
    Ok(Json(ImportJson { created: plan.created, changed: plan.changed, same: plan.same, warnings }))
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
}

impl User {
    fn new(principal: Principal) -> User {
        User { mode: Mode::Client { identities: principal.identities.clone() }, principal }
    }

    async fn read(&self, path: &str) -> Result<(Node, bool), Error> {
        let (data, stat) = self.principal.get(path).await?;
        let acl = self.principal.read(&ReadRequest::GetAcl { path: path.into() }).await?.into_acl()?;
        let mut image = NodeImage::from_stat(path.into(), data, acl, &stat);
        // No request shows the kind, but the user may read this node.
        let stored = self.principal.coordinator().view().with_state(|state| state.node_image(path));
        image.kind =
            stored.filter(|stored| stored.czxid == stat.czxid).map_or(image.kind, |stored| stored.kind);
        Ok((Node::exact(image), stat.num_children > 0))
    }
}

impl Reader for User {
    type Error = Error;

    async fn node(&self, path: &str) -> Result<Option<(Node, bool)>, Error> {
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

    fn submit(&self, operation: Operation) -> BoxFuture<'_, Result<Outcome, Error>> {
        async move {
            let writes = self.principal.coordinator().writes();
            let reply = writes.write(self.principal.identities.clone(), operation, None).await;
            Ok(reply
                .and_then(|reply| reply.result)
                .map_or_else(Outcome::Rejected, |_| Outcome::Applied { skipped: 0 }))
        }
        .boxed()
    }
}
