//! `quorate delete`: deletes a node or a subtree, in one transaction if it is small enough and otherwise in
//! batches.

use clap::Args;
use indicatif::ProgressBar;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::operations::command::MultiOperation;
use quorate_proto::v1;

use crate::api::{Call, ZnodesClient};
use crate::changed_path;
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::output::human::line;
use crate::output::json::DoneJson;
use crate::output::listing::Listing;
use crate::walk::Walk;

/// The maximum number of nodes that one transaction deletes.
const ATOMIC_NODES_MAX: u32 = 100_000;
/// The number of nodes per batch. Small batches let other clients' writes interleave.
const BATCH_NODES: usize = 1_000;
/// The maximum number of attempts to delete a subtree in batches. An attempt fails if another client creates
/// a node in the subtree meanwhile.
const PASSES_MAX: u32 = 10;

/// Delete a node.
#[derive(Args, Debug)]
pub struct DeleteArguments {
    /// Path of the node.
    path: String,
    /// Delete the node only if it has this version; -1 matches any version.
    #[arg(short, long, allow_negative_numbers = true)]
    version: Option<i32>,
    /// Also delete all descendants: atomically for up to 100,000 nodes, otherwise in batches.
    #[arg(short, long)]
    recursive: bool,
    /// Fail if the subtree has more than this many nodes (at most 100000), and otherwise delete it
    /// atomically. 0 means no limit: a subtree of more than 100000 nodes is then deleted in batches, unless
    /// --version requires a specific version.
    #[arg(long, requires = "recursive", default_value_t = 0)]
    limit: u32,
    /// Count the nodes that would be deleted, and delete nothing.
    #[arg(long)]
    dry_run: bool,
}

impl DeleteArguments {
    pub(super) fn new(path: String, recursive: bool) -> DeleteArguments {
        DeleteArguments { path, version: None, recursive, limit: 0, dry_run: false }
    }
}

pub async fn run(arguments: DeleteArguments, context: &mut Context) -> Outcome {
    let DeleteArguments { path, version, recursive, limit, dry_run } = arguments;
    changed_path::check(&path)?;
    let request = v1::DeleteRequest {
        path: path.clone(),
        version,
        recursive,
        limit: if limit == 0 { ATOMIC_NODES_MAX } else { limit },
        request_id: context.api.request_id().await?,
        credentials: context.api.credentials(),
    };
    let may_batch = recursive && limit == 0 && version.is_none_or(|version| version == -1);
    if dry_run {
        return preview(context, request, may_batch).await;
    }
    let (count, zxid) = match delete(context, request).await {
        Err(failure) if may_batch && failure.is(ErrorKind::TooLarge) => {
            let bar = "{spinner} deleting in batches  {human_pos} nodes  {per_sec}  {elapsed}";
            let mut parts = BatchDelete { bar: context.output.progress(bar), count: 0, zxid: 0 };
            let deleted = parts.subtree(context, &path).await;
            parts.bar.finish_and_clear();
            deleted.map_err(|failure| match parts.count {
                0 => failure,
                count => failure.after(&format!("{count} nodes below {path} were already deleted")),
            })?;
            (parts.count, parts.zxid)
        }
        // The cluster names only the root.
        Err(failure) if recursive && failure.is(ErrorKind::NoAuth) => {
            return Err(find_denial(context, &path).await.unwrap_or(failure));
        }
        response => response?,
    };
    let document = DoneJson { path, zxid, count: Some(count) };
    context.output.show(&document, |_| match count {
        1 => format!("deleted {}", document.path),
        count => format!("deleted {} ({count} nodes)", document.path),
    })
}

/// Returns the denial of the first descendant that the caller may not read, if there is one.
async fn find_denial(context: &mut Context, path: &str) -> Option<Failure> {
    let mut walk = Walk::start(context, path, usize::MAX, false).await.ok()?;
    loop {
        let visit = walk.next(context).await.ok()??;
        if visit.is_denied {
            return Some(Failure::from_cluster(&Error::new(ErrorKind::NoAuth, ""), &visit.path));
        }
    }
}

/// Shows what a request would delete, or fails as it would. Also fails if it cannot count a subtree.
async fn preview(context: &mut Context, request: v1::DeleteRequest, may_batch: bool) -> Outcome {
    let path = request.path.clone();
    let fail = |kind, detail: &str| Err(Failure::from_cluster(&Error::new(kind, detail), &path));
    let mut walk = Walk::start(context, &path, usize::MAX, false).await?;
    let (stat, zxid) = walk.start;
    // The cluster checks the version after the caller's rights. This one is a billion changes away, and never -1.
    let unmatched = stat.version.wrapping_add(1 << 30) & !1;
    match delete(context, v1::DeleteRequest { version: Some(unmatched), ..request }).await {
        Err(failure) if !failure.is(ErrorKind::BadVersion) => return Err(failure),
        _ if request.version.is_some_and(|version| version != -1 && version != stat.version) => {
            return fail(ErrorKind::BadVersion, &format!("{path} has version {}", stat.version));
        }
        _ if !request.recursive && stat.num_children > 0 => return fail(ErrorKind::NotEmpty, &path),
        _ => {}
    }
    let listing = Listing::new(context.output);
    let mut count = 1;
    while let Some(visit) = walk.next(context).await? {
        listing.advance();
        count += 1;
        if visit.is_denied {
            return fail(ErrorKind::NoAuth, &visit.path);
        }
    }
    drop(listing);
    if count > request.limit && !may_batch {
        return fail(ErrorKind::TooLarge, &format!("more than {} nodes would be deleted", request.limit));
    }
    let document = serde_json::json!({ "path": path, "zxid": zxid, "count": count, "dry_run": true });
    context.output.show(&document, |_| match count {
        1 => format!("would delete {}", line(&path)),
        count => format!("would delete {} ({count} nodes)", line(&path)),
    })
}

async fn delete(context: &mut Context, mut request: v1::DeleteRequest) -> Outcome<(u32, u64)> {
    let path = request.path.clone();
    request.path = context.api.path(&path);
    let response = context.api.call_on(&path, Call::IdempotentWrite, ZnodesClient::delete, &request).await?;
    context.api.observe_zxid(response.zxid);
    Ok((response.count, response.zxid))
}

/// Deletes a subtree in multiple transactions, children before parents.
struct BatchDelete {
    bar: ProgressBar,
    count: u32,
    zxid: u64,
}

impl BatchDelete {
    async fn subtree(&mut self, context: &mut Context, top: &str) -> Outcome {
        for _ in 1..PASSES_MAX {
            match self.round(context, top).await {
                // Another client created a child after its parent was listed. List and delete the subtree
                // again.
                Err(failure) if failure.is(ErrorKind::NotEmpty) => {}
                other => return other,
            }
        }
        self.round(context, top).await
    }

    async fn round(&mut self, context: &mut Context, top: &str) -> Outcome {
        let mut walk = match Walk::start(context, top, usize::MAX, false).await {
            Err(failure) if failure.is(ErrorKind::NoNode) => return Ok(()),
            walk => walk?,
        };
        // The last node and its ancestors. Each can be deleted once the walk has left it.
        let (mut open, mut to_delete) = (vec![top.to_owned()], Vec::new());
        while let Some(visit) = walk.next(context).await? {
            if visit.is_denied {
                return Err(Failure::from_cluster(&Error::new(ErrorKind::NoAuth, ""), &visit.path));
            }
            to_delete.extend(open.drain(visit.depth..).rev());
            open.push(visit.path);
            if to_delete.len() >= BATCH_NODES {
                let rest = to_delete.split_off(BATCH_NODES);
                self.delete(context, &to_delete).await?;
                to_delete = rest;
            }
        }
        to_delete.extend(open.into_iter().rev());
        for batch in to_delete.chunks(BATCH_NODES) {
            self.delete(context, batch).await?;
        }
        Ok(())
    }

    async fn delete(&mut self, context: &mut Context, paths: &[String]) -> Outcome {
        if paths.is_empty() {
            return Ok(());
        }
        let deletions = paths.iter().map(|path| MultiOperation::Delete { path: path.clone(), version: -1 });
        match context.api.multi("", deletions.collect()).await {
            Ok(response) => {
                self.zxid = response.zxid;
                self.count += u32::try_from(paths.len()).unwrap_or(u32::MAX);
                self.bar.set_position(self.count.into());
                Ok(())
            }
            // Another client deleted a node of the batch. Bisect the batch to skip that node.
            Err(failure) if failure.is(ErrorKind::NoNode) && paths.len() == 1 => Ok(()),
            Err(failure) if failure.is(ErrorKind::NoNode) => {
                let (first, second) = paths.split_at(paths.len() / 2);
                Box::pin(self.delete(context, first)).await?;
                Box::pin(self.delete(context, second)).await
            }
            Err(failure) => Err(failure),
        }
    }
}
