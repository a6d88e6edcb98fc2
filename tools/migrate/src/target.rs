//! Writes a [`Tree`] of ZooKeeper's nodes and sessions to the destination cluster. Only one `quorate migrate`
//! command at a time owns the migration and may write.
//!
//! The migration's state, a [`Record`], is stored in a node of that cluster. Every write is conditional on
//! that node still having the version that this command last wrote. Another command takes over by writing the
//! node, after which this command's writes fail.

use std::collections::BTreeSet;

use quorate_core::access::acl::AclEntry;
use quorate_core::error::ErrorKind;
use quorate_core::id::{SessionId, Zxid};
use quorate_core::operations::bulk::{BulkOperation, NodeImage};
use quorate_core::tree::path::{CONFIG_PATH, is_reserved, is_within};
use quorate_subtree::order;

use crate::loader::{BulkApi, Loader, Scan, check_node};
use crate::password::password_of;
use crate::record::{RECORD_PATH, Record};
use crate::tree::{Dirty, Entry, Tree};
use crate::{Error, Report};

/// The maximum number of rejected nodes that one error message lists.
const LISTED_MAX: usize = 20;
/// The maximum number of attempts to take over the migration while its current owner keeps updating the
/// migration record.
const TAKEOVER_ATTEMPTS: usize = 50;
/// The number of nodes that are compared or written between two progress reports.
const PROGRESS_NODES: u64 = 1024;

/// A handle for writing to the destination cluster. Its writes succeed only while this command owns the
/// migration.
pub struct Target<'a, A> {
    cluster: &'a mut Loader<A>,
    report: &'a dyn Report,
    /// The local copy of the migration record, which the next `save` writes to the cluster.
    pub record: Record,
    /// The version of the node that stores the record, as last written by this command.
    version: i32,
    /// If set, every session gets this password instead of ZooKeeper's, so that no client can resume it.
    pub unknown_password: Option<[u8; 16]>,
}

/// The changes that would make the cluster's contents equal to a source tree. Parents precede their children.
#[derive(Default)]
struct Difference<'a> {
    written: Vec<Entry<'a>>,
    deleted: Vec<String>,
    /// The ids of the sessions that must be added, deleted, or given a different timeout.
    sessions: BTreeSet<u64>,
}

/// Returns the record of the unfinished migration and the version of its node, if there is one.
pub async fn read_record(cluster: &mut Loader<impl BulkApi>) -> Result<Option<(Record, i32)>, Error> {
    // Without the mark, a node at this path is a client's.
    if !cluster.imports().iter().any(|root| root == "/") {
        return Ok(None);
    }
    let Some(node) = cluster.node(RECORD_PATH).await? else { return Ok(None) };
    let record = serde_json::from_slice(&node.data.unwrap_or_default()).map_err(|error| {
        Error::conflict(format!("the node {RECORD_PATH} does not contain a valid migration record: {error}"))
    })?;
    Ok(Some((record, node.version)))
}

/// Fails unless the cluster is empty or has an unfinished migration. Returns that migration's record.
pub async fn check_available(cluster: &mut Loader<impl BulkApi>) -> Result<Option<Record>, Error> {
    if let Some((record, _)) = read_record(cluster).await? {
        return Ok(Some(record));
    }
    if let Some(root) = cluster.imports().first() {
        let error = Error::conflict(format!("another import of {root} is not complete"));
        return Err(error.with_hint("migrate to a new cluster"));
    }
    match first_content(cluster, &[]).await? {
        Some(content) => Err(not_empty(&content)),
        None => Ok(None),
    }
}

/// Returns a description of the first node or session that makes the cluster non-empty, or `None` if it is
/// empty. Built-in nodes and the `ignored` paths do not count.
async fn first_content(
    cluster: &mut Loader<impl BulkApi>,
    ignored: &[&str],
) -> Result<Option<String>, Error> {
    let mut scan = Scan::new("/");
    while let Some(NodeImage { path, data, .. }) = cluster.next_node(&mut scan).await? {
        let is_own = is_within(&path, "/quorate") || path == CONFIG_PATH || ignored.contains(&&*path);
        if !is_own && (!is_reserved(&path) || data.is_some_and(|data| !data.is_empty())) {
            return Ok(Some(format!("the node {path}")));
        }
    }
    Ok(cluster.sessions().await?.keys().next().map(|id| format!("the session {id:#x}")))
}

fn not_empty(content: &str) -> Error {
    Error::conflict(format!("the cluster is not empty: it has {content}"))
        .with_hint("migrate to a new cluster, or copy a subtree with `quorate import zookeeper --path`")
}

/// Checks that the cluster can store all of `nodes`. If it cannot, the error lists the rejected nodes.
pub fn check_nodes<'a>(
    cluster: &Loader<impl BulkApi>,
    nodes: impl Iterator<Item = Entry<'a>>,
) -> Result<(), Error> {
    let rejection = |node: NodeImage| match is_clusters_own(&node.path) {
        true => Some(format!("{}: Quorate reserves this path", node.path)),
        false => check_node(cluster.description(), &node).err().map(|error| error.detail),
    };
    list_rejections(nodes.map(Entry::image).filter_map(rejection))
}

/// Fails with the first of `rejections` and their number, if there are any.
pub fn list_rejections(mut rejections: impl Iterator<Item = String>) -> Result<(), Error> {
    let listed: Vec<String> = rejections.by_ref().take(LISTED_MAX).collect();
    if listed.is_empty() {
        return Ok(());
    }
    let count = listed.len() + rejections.count();
    Err(Error::other(format!("the cluster cannot store {count} of the nodes:\n  {}", listed.join("\n  ")))
        .with_hint(
            "raise the members' limits or change these nodes in ZooKeeper, then run the command again",
        ))
}

/// Returns whether `path` belongs to Quorate itself, so that a migration must not copy or delete it.
fn is_clusters_own(path: &str) -> bool {
    is_within(path, "/quorate") || is_within(path, RECORD_PATH) || path == CONFIG_PATH
}

impl<'a, A: BulkApi> Target<'a, A> {
    /// Takes over the unfinished migration, or starts one if the cluster is empty.
    pub async fn begin(cluster: &'a mut Loader<A>, report: &'a dyn Report) -> Result<Target<'a, A>, Error> {
        if check_available(cluster).await?.is_some() {
            report.note("resuming the unfinished migration");
            return Target::take_over(cluster, report).await;
        }
        let mut record = Record::default();
        for entry in Tree::initial().entries() {
            record.originals.extend(cluster.node(entry.path).await?);
        }
        // A random first version keeps a command of an aborted migration from matching a later one.
        let random = getrandom::u32()
            .map_err(|error| Error::other(format!("cannot generate a random number: {error}")))?;
        let mut target =
            Target { cluster, report, record, version: (random >> 2).cast_signed(), unknown_password: None };
        target.cluster.set_guard(BulkOperation::Check { path: RECORD_PATH.into(), version: None });
        target.cluster.push(BulkOperation::BeginImport { path: "/".into() }).await?;
        target.save().await?;
        // A client may have come between the check and the mark.
        if let Some(content) = first_content(target.cluster, &[RECORD_PATH]).await? {
            target.finish(Zxid(0)).await?;
            return Err(not_empty(&content));
        }
        Ok(target)
    }

    /// Takes over the unfinished migration from the command that owns it.
    pub async fn take_over(
        cluster: &'a mut Loader<A>,
        report: &'a dyn Report,
    ) -> Result<Target<'a, A>, Error> {
        let mut target =
            Target { cluster, report, record: Record::default(), version: 0, unknown_password: None };
        for _ in 0..TAKEOVER_ATTEMPTS {
            (target.record, target.version) = read_record(target.cluster).await?.ok_or_else(no_migration)?;
            target.guard();
            match target.write_record().await {
                Err(error) if error.is(ErrorKind::BadVersion) => {}
                written => return written.map(|()| target),
            }
        }
        Err(Error::conflict("another `quorate migrate` command is importing into this cluster")
            .with_hint("stop the other command first"))
    }

    pub fn cluster(&self) -> &Loader<A> {
        self.cluster
    }

    /// Returns whether another command has taken over or finished the migration.
    pub async fn is_taken_over(&mut self) -> Result<bool, Error> {
        Ok(self.cluster.node(RECORD_PATH).await?.is_none_or(|node| node.version != self.version))
    }

    /// Sends the queued operations to the cluster, followed by a write of the migration record.
    pub async fn save(&mut self) -> Result<(), Error> {
        self.write_record().await.map_err(explain)
    }

    /// Makes the cluster's contents equal to `tree`, regardless of what the cluster held before. Then reads
    /// them back to verify the copy.
    pub async fn copy_all(&mut self, tree: &Tree) -> Result<(), Error> {
        let difference = self.compare(tree).await?;
        if difference.written.is_empty() && difference.deleted.is_empty() && difference.sessions.is_empty() {
            return Ok(());
        }
        self.write(tree, difference).await.map_err(explain)?;
        self.save().await?;
        let left = self.compare(tree).await?;
        let path = left.written.first().map(|entry| entry.path.to_owned()).or(left.deleted.first().cloned());
        match path.or(left.sessions.first().map(|id| format!("session {id:#x}"))) {
            None => Ok(()),
            Some(what) => {
                let error = Error::conflict(format!(
                    "verification failed: {what} differs between ZooKeeper and the Quorate cluster"
                ));
                Err(error.with_hint("another client may be writing to the cluster; run the command again"))
            }
        }
    }

    /// Queues writes that copy the nodes and sessions listed in `dirty` from `tree` to the cluster, or delete
    /// them if `tree` no longer has them. Call [`Target::save`] afterwards to flush the queue.
    pub async fn copy_dirty(&mut self, tree: &Tree, dirty: &Dirty) -> Result<(), Error> {
        let mut difference = Difference { sessions: dirty.sessions.clone(), ..Difference::default() };
        for path in &dirty.paths {
            match tree.entry(path) {
                Some(entry) => difference.written.push(entry),
                None if is_clusters_own(path) => {}
                None => difference.deleted.push(path.clone()),
            }
        }
        self.write(tree, difference).await.map_err(explain)
    }

    /// Replaces copied nodes with different ones.
    pub async fn overwrite(&mut self, nodes: Vec<NodeImage>) -> Result<(), Error> {
        if nodes.is_empty() {
            return Ok(());
        }
        for node in nodes {
            self.cluster.push(BulkOperation::Replace { node }).await.map_err(explain)?;
        }
        self.record.complete = None;
        self.save().await
    }

    /// Removes everything that the migration has written, and opens the cluster to clients again.
    pub async fn roll_back(mut self) -> Result<(), Error> {
        self.copy_all(&Tree::initial()).await?;
        self.overwrite(self.record.originals.clone()).await?;
        self.finish(Zxid(0)).await
    }

    /// Ends the migration in one transaction, which deletes the migration record, raises the cluster's zxid
    /// above `zxid_floor` and opens the cluster to clients. The caller must have sent all queued operations.
    pub async fn finish(self, zxid_floor: Zxid) -> Result<(), Error> {
        self.cluster.push(BulkOperation::Delete { path: RECORD_PATH.into(), updates_parent: false }).await?;
        self.cluster.push(BulkOperation::EndImport { path: "/".into() }).await?;
        self.cluster.raise_zxid(zxid_floor);
        self.cluster.flush().await.map_err(explain)
    }

    /// Queues the writes and deletes in `difference`, which make the cluster equal to `tree`. Parents are
    /// created before their children and deleted after them. Likewise, sessions are created before their
    /// ephemeral nodes and deleted after them.
    async fn write(&mut self, tree: &Tree, difference: Difference<'_>) -> Result<(), Error> {
        let Difference { written, deleted, sessions } = difference;
        for (id, timeout_ms) in sessions.iter().filter_map(|id| Some((*id, *tree.sessions().get(id)?))) {
            let session = SessionId(id);
            let password = self.unknown_password.unwrap_or_else(|| password_of(id));
            self.cluster.push(BulkOperation::PutSession { session, password, timeout_ms }).await?;
        }
        for path in deleted.into_iter().rev() {
            self.cluster.push(BulkOperation::Delete { path, updates_parent: false }).await?;
        }
        for (count, entry) in (1_u64..).zip(written) {
            self.cluster.push(BulkOperation::Replace { node: entry.image() }).await?;
            if count.is_multiple_of(PROGRESS_NODES) {
                self.report.set_status(&format!("wrote {count} nodes"));
            }
        }
        for id in sessions.iter().filter(|id| !tree.sessions().contains_key(id)) {
            self.cluster.push(BulkOperation::DeleteSession { session: SessionId(*id) }).await?;
        }
        Ok(())
    }

    /// Returns the changes that would make the cluster equal to `tree`. It scans both in the same path order,
    /// which avoids a separate lookup for each node.
    async fn compare<'t>(&mut self, tree: &'t Tree) -> Result<Difference<'t>, Error> {
        let mut entries: Vec<Entry<'t>> = tree.entries().collect();
        // The entries are almost in this order already, so a stable sort takes about one pass.
        entries.sort_by(|first, second| order(first.path, second.path));
        let (mut entries, mut difference) = (entries.into_iter().peekable(), Difference::default());
        let (mut scan, mut count) = (Scan::new("/"), 0_u64);
        while let Some(node) = self.cluster.next_node(&mut scan).await? {
            count += 1;
            if count.is_multiple_of(PROGRESS_NODES) {
                self.report.set_status(&format!("compared {count} nodes"));
            }
            while let Some(missing) = entries.next_if(|entry| order(entry.path, &node.path).is_lt()) {
                difference.written.push(missing);
            }
            match entries.next_if(|entry| entry.path == node.path) {
                Some(entry) if !is_copy(&entry.image(), &node) => difference.written.push(entry),
                None if !is_clusters_own(&node.path) => difference.deleted.push(node.path),
                _ => {}
            }
        }
        difference.written.extend(entries);
        let (ours, theirs) = (self.cluster.sessions().await?, tree.sessions());
        let differs = |id: &&u64| ours.get(id) != theirs.get(id);
        difference.sessions = ours.keys().chain(theirs.keys()).filter(differs).copied().collect();
        Ok(difference)
    }

    async fn write_record(&mut self) -> Result<(), Error> {
        self.record.updated_ms = quorate_backup::now_ms();
        let data = serde_json::to_vec(&self.record).expect("the record has no maps");
        let version = self.version.wrapping_add(1);
        let (path, acl) = (RECORD_PATH.into(), AclEntry::open());
        let node = NodeImage { path, data: Some(data.into()), acl, version, ..NodeImage::default() };
        self.cluster.push(BulkOperation::Replace { node }).await?;
        self.cluster.flush().await?;
        let skipped = self.cluster.take_skipped();
        self.version = version;
        self.guard();
        let Some(path) = skipped.first() else { return Ok(()) };
        // The record may now claim more than the cluster has. Withdraw the claim, so that a rerun compares.
        if self.record.complete.take().is_some() {
            Box::pin(self.write_record()).await?;
        }
        let error = Error::conflict(format!(
            "cannot write {path}: it conflicts with the nodes that are in the cluster"
        ));
        Err(error.with_hint("another client may be writing to the cluster; run the command again"))
    }

    fn guard(&mut self) {
        self.cluster
            .set_guard(BulkOperation::Check { path: RECORD_PATH.into(), version: Some(self.version) });
    }
}

/// Returns whether `copy` equals `source`. Ignores the data of `zookeeper_stats` nodes under
/// `/zookeeper/quota`, because they report quota usage, which the cluster computes itself.
fn is_copy(source: &NodeImage, copy: &NodeImage) -> bool {
    let is_usage = source.path.starts_with("/zookeeper/quota/") && source.path.ends_with("/zookeeper_stats");
    source == copy || (is_usage && NodeImage { data: copy.data.clone(), ..source.clone() } == *copy)
}

pub fn no_migration() -> Error {
    Error::conflict("no migration is in progress")
}

/// Converts a failed version check on the migration record into an error that says that another command has
/// taken over. Returns other errors unchanged.
fn explain(error: Error) -> Error {
    match error.is(ErrorKind::BadVersion) {
        true => Error::conflict("another command has taken over the migration"),
        false => error,
    }
}
