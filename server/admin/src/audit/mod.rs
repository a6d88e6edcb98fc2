//! The audit log: who did what in this cluster, as one JSON object per line. Every member records every
//! command that it applies.
//!
//! Entries contain identities and paths, never values or secrets. Rejected requests are recorded too. `files`
//! writes and rotates the files, and `names` formats callers and changes of roles.
//!
//! Applying a command never waits for the audit log's disk. If the disk falls behind, audit entries are
//! dropped, and a `lost` entry records how many.

mod files;
mod names;
mod search;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use prometheus::IntCounter;
use quorate_coordination::access::Auditor;
use quorate_core::access::Access;
use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{MemberId, Position, SessionId, Timestamp, Zxid};
use quorate_core::operations::command::{Command, Operation, Origin};
use quorate_core::operations::description::{Description, Steps};
use quorate_core::operations::reply::ReadReply;
use quorate_core::operations::request::ReadRequest;
use quorate_core::operations::step::Rights;
use quorate_core::state::{Applied, CommandOutcome, State};
use quorate_core::tree::path::CONFIG_PATH;
use quorate_core::watches::change::ChangeKind;
use quorate_runtime::environment::Environment;
use quorate_runtime::metrics::Metrics;
use quorate_runtime::threads::blocking_io;
use quorate_state::local_state::ApplyObserver;
use serde::Serialize;

use self::files::{LogPosition, Writer};
use self::names::{AccessChanges, Who};
pub use self::search::Changes;

/// The maximum length in bytes of a path in the audit entry of a read, or of a write that was rejected before
/// it reached the Raft log. Such requests may contain oversized paths, which are truncated to this length.
const UNCHECKED_PATH_BYTES_MAX: usize = 4096;
/// The maximum number of operations recorded for a transaction that was rejected before it reached the Raft
/// log.
const REJECTED_PARTS_MAX: usize = 100;
/// The maximum number of paths in `deleted` and in `changed`. A transaction with more is followed by a gap.
const UNNAMED_MAX: usize = 10_000;

/// One line of the audit log.
#[derive(Debug, Default, Serialize)]
struct Entry<'a> {
    /// The time of the event, in milliseconds since the Unix epoch.
    time_ms: i64,
    /// The transaction id. Administrative calls have none.
    #[serde(skip_serializing_if = "Option::is_none")]
    zxid: Option<u64>,
    /// The Raft log index of the audited write, or `None` if the event did not go through the Raft log. A
    /// restarted member uses it to avoid recording the same write twice.
    #[serde(skip_serializing_if = "Option::is_none")]
    index: Option<u64>,
    #[serde(flatten)]
    session: Option<Session>,
    #[serde(flatten)]
    who: Who,
    what: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    path: Option<&'a str>,
    /// The operations of a transaction or multi-read.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    operations: Vec<Part<'a>>,
    /// The created nodes whose paths the request did not give, such as sequential ones.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    created: Vec<&'a str>,
    /// Likewise the deleted nodes, such as a session's.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    deleted: Vec<&'a str>,
    /// Likewise the nodes that were set, such as the keys that a session had locked.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    changed: Vec<&'a str>,
    /// The ids of the members that a membership change affects.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    members: Vec<u64>,
    #[serde(flatten)]
    access: AccessChanges,
    /// `done` if the operation succeeded, `allowed` if an administrative call was authorized, and otherwise
    /// the kind of the error.
    outcome: String,
}

/// The line that stands for transactions which this member has, but has not recorded.
#[derive(Debug, Serialize)]
struct Gap {
    what: &'static str,
    after_zxid: u64,
    through_zxid: u64,
}

/// A session's id, in both forms.
#[derive(Debug, Serialize)]
struct Session {
    /// Hexadecimal digits without a prefix.
    session: String,
    /// The form that the commands print and accept.
    session_id: String,
}

impl From<SessionId> for Session {
    fn from(id: SessionId) -> Session {
        Session { session: format!("{:x}", id.0), session_id: id.to_string() }
    }
}

#[derive(Debug, Serialize)]
struct Part<'a> {
    what: &'static str,
    path: &'a str,
}

/// A member's audit log. Cheap to clone. Dropping the last clone flushes the queued entries.
#[derive(Clone, Debug)]
pub struct Audit {
    writer: Arc<Writer>,
    path: Arc<Path>,
    environment: Environment,
    /// The last Raft log position that was already recorded when the audit files were opened.
    written: LogPosition,
    /// Counts the audited commands in the Raft log entry at `written.index` while a restarted member replays
    /// that entry. The first `written.lines` commands are already in the audit files, and are not recorded
    /// again.
    repeated: Arc<AtomicU64>,
    /// The zxid of the last applied log entry, or 0 before the first.
    applied_zxid: Arc<AtomicU64>,
    cluster: u128,
    has_reads: bool,
    /// The access control roles and policy as of the last applied command. Roles can store users' password
    /// hashes, which the audit log uses to check that a caller is the user it claims to be.
    access: Arc<Mutex<Arc<Access>>>,
}

impl Audit {
    /// Checks that the file can be opened for writing, and creates it if necessary.
    ///
    /// # Errors
    /// The I/O error from opening the file.
    pub fn check(path: &Path) -> std::io::Result<()> {
        files::open(path).map(drop)
    }

    /// Opens the audit log of `cluster`, appending to an existing file. `bytes_max` limits the total size of
    /// all rotated files.
    ///
    /// # Errors
    /// Any I/O error from opening, reading or rotating the files.
    pub fn open(
        path: &Path,
        bytes_max: u64,
        cluster: u128,
        metrics: &Metrics,
        environment: Environment,
    ) -> std::io::Result<Audit> {
        let lost = metrics.add(IntCounter::new(
            "quorate_audit_lost_total",
            "Audit log entries dropped because the disk was too slow or a write failed.",
        ));
        let (writer, written) = Writer::open(path, bytes_max, cluster, lost)?;
        Ok(Audit {
            writer: Arc::new(writer),
            path: path.into(),
            environment,
            written,
            repeated: Arc::default(),
            applied_zxid: Arc::default(),
            cluster,
            has_reads: false,
            access: Arc::default(),
        })
    }

    /// Returns whether the command being applied was already audited before a restart. `index` is the
    /// command's Raft log index. Call this exactly once per audited command: a log entry can hold several
    /// commands, and this method distinguishes them by counting calls.
    fn is_already_written(&self, index: u64) -> bool {
        index < self.written.index
            || index == self.written.index
                && self.repeated.fetch_add(1, Ordering::Relaxed) < self.written.lines
    }

    /// Replaces the audit log's copy of the access control roles, and returns the previous copy. The audit
    /// log checks callers' passwords against the hashes stored in the roles, so that it can flag unverified
    /// user names.
    pub fn set_access(&self, access: &Arc<Access>) -> Arc<Access> {
        std::mem::replace(&mut self.access.lock(), access.clone())
    }

    /// Starts the entry of a request that is not in the Raft log, and so has this member's time.
    fn local_entry<'a>(&self, what: &'static str, caller: &[Identity], outcome: String) -> Entry<'a> {
        let time_ms = self.environment.wall_clock().0;
        let access = self.access.lock().clone();
        Entry { time_ms, who: Who::of(caller, &access), what, outcome, ..Entry::default() }
    }

    /// Returns the last `limit` entries that changed `node`, oldest first.
    ///
    /// # Errors
    /// A file cannot be read.
    pub async fn changes(&self, node: String, limit: usize) -> std::io::Result<Changes> {
        let (log, cluster, unreported) = (self.path.clone(), self.cluster, self.writer.unreported());
        let newest = self.writer.newest();
        blocking_io(move || search::changes(&log, cluster, unreported, newest, &node, limit)).await
    }

    pub(crate) fn lost_records(&self) -> IntCounter {
        self.writer.lost()
    }

    /// Enables the auditing of reads.
    pub fn with_reads(self) -> Audit {
        Audit { has_reads: true, ..self }
    }

    /// Records that an administrative call was allowed or denied.
    pub fn record_admin_call(
        &self,
        what: &'static str,
        identities: &[Identity],
        rejection: Option<ErrorKind>,
    ) {
        let outcome = rejection.map_or_else(|| "allowed".into(), |kind| format!("{kind:?}"));
        self.writer.write(&self.local_entry(what, identities, outcome));
    }

    /// Records the outcome of a membership change that affects `members`.
    pub fn record_membership_change(
        &self,
        what: &'static str,
        identities: &[Identity],
        members: Vec<u64>,
        rejection: Option<&Error>,
    ) {
        let entry = self.local_entry(what, identities, outcome(rejection.map(|error| error.kind)));
        self.writer.write(&Entry { members, ..entry });
    }
}

impl ApplyObserver for Audit {
    fn command(&self, _member: MemberId, index: u64, state: &State, command: &Command, applied: &Applied) {
        let before = self.set_access(state.access());
        let (zxid, rejection) = match (&applied.outcome, &command.operation) {
            (CommandOutcome::Reply(reply), _) => (Some(reply.zxid.0), reply.failure()),
            // A command that was rejected temporarily, for example by a quota, has no zxid.
            (CommandOutcome::Stale(error), Operation::Rejected(_)) => (None, Some(error.kind)),
            // Any other command is a duplicate or has not taken effect yet, so it is not audited.
            _ => return,
        };
        if let Some(entry) = entry(command, rejection, state.time(), &before)
            && !self.is_already_written(index)
        {
            let access = AccessChanges::between(&before, state.access(), &applied.changes);
            let [created, mut deleted, mut changed] = unnamed_changes(&entry, applied);
            let is_truncated = deleted.len().max(changed.len()) > UNNAMED_MAX;
            deleted.truncate(UNNAMED_MAX);
            changed.truncate(UNNAMED_MAX);
            self.writer.write(&Entry {
                zxid,
                index: Some(index),
                access,
                created,
                deleted,
                changed,
                ..entry
            });
            if is_truncated {
                self.writer.write(&Gap {
                    what: "gap",
                    after_zxid: applied.zxid.0 - 1,
                    through_zxid: applied.zxid.0,
                });
            }
        }
    }

    fn entry(&self, _member: MemberId, state: &State, _index: u64) {
        self.set_access(state.access());
        self.applied_zxid.store(state.zxid().0, Ordering::Relaxed);
    }

    fn loaded(&self, state: &State) {
        let through_zxid = state.zxid().0;
        let applied = self.applied_zxid.swap(through_zxid, Ordering::Relaxed);
        let after_zxid = applied.max(self.written.zxid);
        // Routine commands take zxids but get no entry, so at a start only the changes of nodes show a gap.
        // The list of members is the one node that a routine command changes.
        let is_routine = applied == 0
            && state
                .changes_since(Position::after(Zxid(after_zxid)))
                .is_ok_and(|mut changes| changes.all(|change| &*change.path == CONFIG_PATH));
        if after_zxid < through_zxid && !is_routine {
            self.writer.write(&Gap { what: "gap", after_zxid, through_zxid });
        }
    }

    fn read(
        &self,
        session: Option<SessionId>,
        caller: &[Identity],
        request: &ReadRequest,
        reply: &ReadReply,
    ) {
        // Skip the member's internal reads, which have no identities.
        let Some((what, path)) = describe_read(request).filter(|_| self.has_reads && !caller.is_empty())
        else {
            return;
        };
        let operations = match request {
            ReadRequest::Multi(parts) => {
                let parts = parts.iter().filter_map(describe_read);
                parts.filter_map(|(what, path)| Some(Part { what, path: path? })).collect()
            }
            _ => Vec::new(),
        };
        let entry =
            self.local_entry(what, caller, outcome(reply.result.as_ref().err().map(|error| error.kind)));
        self.writer.write(&Entry { session: session.map(Session::from), path, operations, ..entry });
    }
}

impl Auditor for Audit {
    fn has_reads(&self) -> bool {
        self.has_reads
    }

    fn request(
        &self,
        what: &'static str,
        path: Option<&str>,
        caller: &[Identity],
        rejection: Option<ErrorKind>,
    ) {
        let entry = self.local_entry(what, caller, outcome(rejection));
        self.writer.write(&Entry { path: path.map(shortened), ..entry });
    }

    fn rejected_write(&self, operation: &Operation, caller: &[Identity], rejection: &Error) {
        // The write has passed no limit, so its size must not determine the entry's.
        let (what, path) = describe_write(operation).unwrap_or(("refused", None));
        let parts = parts(operation).into_iter().take(REJECTED_PARTS_MAX);
        let entry = self.local_entry(what, caller, outcome(Some(rejection.kind)));
        self.writer.write(&Entry {
            path: path.map(shortened),
            operations: parts.map(|part| Part { path: shortened(part.path), ..part }).collect(),
            ..entry
        });
    }
}

/// Returns the nodes that a command has created, deleted and set, and that its `entry` does not name yet.
fn unnamed_changes<'a>(entry: &Entry<'_>, applied: &'a Applied) -> [Vec<&'a str>; 3] {
    let parts = entry.operations.iter().map(|part| (part.what, part.path));
    let writes = parts
        .chain(entry.path.map(|path| (entry.what, path)))
        .filter(|(what, path)| search::writes(what, path, path));
    let (wide, exact): (Vec<_>, Vec<_>) = writes.partition(|(what, _)| search::WIDE_DELETIONS.contains(what));
    let exact = BTreeSet::from_iter(exact.into_iter().map(|(_, path)| path));
    let is_named = |node: &str, kind| {
        exact.contains(node)
            || kind == ChangeKind::Deleted && wide.iter().any(|(what, path)| search::writes(what, path, node))
    };
    [ChangeKind::Created, ChangeKind::Deleted, ChangeKind::DataChanged].map(|kind| {
        let paths = applied.changes.iter().filter(|change| change.kind == kind).map(|change| &*change.path);
        // A quota's statistics change with every write below it.
        paths.filter(|path| !is_named(path, kind) && !path.starts_with("/zookeeper/quota/")).collect()
    })
}

fn shortened(path: &str) -> &str {
    &path[..path.floor_char_boundary(UNCHECKED_PATH_BYTES_MAX)]
}

fn outcome(rejection: Option<ErrorKind>) -> String {
    rejection.map_or_else(|| "done".into(), |kind| format!("{kind:?}"))
}

/// Returns the action name and path to record for a read. Returns `None` for requests that are not audited
/// because they return no stored data, such as `Sync`.
fn describe_read(request: &ReadRequest) -> Option<(&'static str, Option<&str>)> {
    let (what, path) = match request {
        ReadRequest::Get { path, .. } => ("get", path),
        ReadRequest::Exists { path, .. } => ("exists", path),
        ReadRequest::GetAcl { path } => ("get_acl", path),
        ReadRequest::List { path, .. } | ReadRequest::ListExcept { path, .. } => ("list", path),
        ReadRequest::CountDescendants { path } => ("count", path),
        ReadRequest::AddWatch { path, .. } => ("watch", path),
        ReadRequest::Ephemerals { prefix } => ("ephemerals", prefix),
        ReadRequest::Sessions => return Some(("sessions", None)),
        ReadRequest::Multi(_) => return Some(("reads", None)),
        ReadRequest::Sync { .. }
        | ReadRequest::WhoAmI
        | ReadRequest::RemoveWatch { .. }
        | ReadRequest::CheckWatch { .. } => return None,
    };
    Some((what, Some(path)))
}

/// Returns the audit action and path of a write, or `None` for routine internal commands.
fn describe_write(operation: &Operation) -> Option<(&'static str, Option<&str>)> {
    let Description { name, steps, .. } = operation.describe();
    let path = if let Steps::Single(Some(step)) = steps { Some(step.path) } else { None };
    Some((name?, path))
}

/// Builds the audit entry for a command, or returns `None` for routine internal commands.
fn entry<'a>(
    command: &'a Command,
    rejection: Option<ErrorKind>,
    time: Timestamp,
    access: &Access,
) -> Option<Entry<'a>> {
    let (what, path) = describe_write(&command.operation)?;
    let session = match (&command.operation, &command.origin) {
        (Operation::CloseSession { session, .. } | Operation::Attach { session, .. }, _) => Some(session),
        (_, Origin::Session { session, .. } | Origin::Claim { session, .. }) => Some(session),
        _ => None,
    };
    let who = match command.origin {
        Origin::Internal => Who::cluster(),
        _ => Who::of(&command.identities, access),
    };
    Some(Entry {
        time_ms: time.0,
        session: session.copied().map(Session::from),
        who,
        what,
        path,
        operations: parts(&command.operation),
        outcome: outcome(rejection),
        ..Entry::default()
    })
}

/// Describes the operations of a transaction, except a multi's preconditions.
fn parts(operation: &Operation) -> Vec<Part<'_>> {
    match operation.steps() {
        Steps::Single(_) => Vec::new(),
        steps => steps
            .filter(|step| step.rights != Rights::Precondition)
            .map(|step| Part { what: step.name, path: step.path })
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use bytes::Bytes;
    use quorate_core::access::acl::AclEntry;
    use quorate_core::operations::command::{Create, EntryHeader};
    use quorate_core::tree::znode::CreateMode;
    use serde_json::Value;

    use super::*;

    const SECRET: &str = "a-secret-value";

    fn identity(scheme: &str, id: &str) -> Identity {
        Identity { scheme: scheme.into(), id: id.into() }
    }

    fn create(path: &str) -> Command {
        let create = Create {
            path: path.into(),
            data: Some(Bytes::from_static(SECRET.as_bytes())),
            acl: AclEntry::open(),
            mode: CreateMode::Persistent,
        };
        let origin = Origin::Call { member: MemberId(1), ticket: 1, request: None };
        let identities = vec![identity("ip", "10.0.0.9"), identity("digest", "ann:aGFzaA==")];
        Command { origin, identities: identities.into(), operation: Operation::Create(create) }
    }

    /// Applies `log` to a fresh state and audits it to `path`.
    fn apply(path: &Path, cluster: u128, log: &[&[Command]]) {
        let metrics = Metrics::new();
        let audit = Audit::open(path, 1 << 20, cluster, &metrics, Environment::system()).expect("a file");
        let mut state = State::new();
        for (index, commands) in (1..).zip(log) {
            for command in *commands {
                let applied = state.apply(&EntryHeader { time: Timestamp(5), entropy: [0; 16] }, command);
                audit.command(MemberId(1), index, &state, command, &applied);
            }
        }
    }

    fn lines(path: &PathBuf) -> Vec<Value> {
        let text = std::fs::read_to_string(path).expect("the file");
        assert!(!text.contains(SECRET) && !text.contains("aGFzaA"), "{text}");
        text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
    }

    #[test]
    fn every_write_is_audited_without_its_value_even_if_rejected() {
        let directory = tempfile::tempdir().expect("create a temporary directory");
        let path = directory.path().join("audit.log");
        apply(&path, 0xc1, &[&[create("/a")], &[create("/a")], &[create("/b/c")]]);
        let mut lines = lines(&path);
        let cluster = "000000000000000000000000000000c1";
        assert_eq!(lines.remove(0), serde_json::json!({ "what": "cluster", "cluster": cluster }));
        let outcomes: Vec<&str> = lines.iter().filter_map(|line| line["outcome"].as_str()).collect();
        assert_eq!(outcomes, ["done", "NodeExists", "NoNode"]);
        let first = serde_json::json!({
            "time_ms": 5, "zxid": 1, "index": 1, "who": ["ip:10.0.0.9", "digest:ann"], "what": "create", "path": "/a",
            "unverified": ["digest:ann"], "outcome": "done",
        });
        assert_eq!(lines[0], first);
    }

    fn indexed_paths(path: &PathBuf) -> Vec<(u64, String)> {
        let indexed_path = |line: &Value| Some((line["index"].as_u64()?, line["path"].as_str()?.to_owned()));
        lines(path).iter().filter_map(indexed_path).collect()
    }

    #[test]
    fn replaying_the_log_neither_duplicates_nor_omits_entries() {
        let directory = tempfile::tempdir().expect("create a temporary directory");
        let path = directory.path().join("audit.log");
        let last = [create("/b"), create("/c"), create("/d")];
        apply(&path, 1, &[&[create("/a")], &last]);
        let whole = std::fs::read_to_string(&path).expect("the file");
        let all = [(1, "/a"), (2, "/b"), (2, "/c"), (2, "/d"), (3, "/e")];
        let all = all.map(|(index, path)| (index, path.to_owned()));
        let first = whole.find("\n").expect("a line") + 1;
        for killed_at in
            [0, 5, first, whole.find("/b").expect("audited"), whole.find("/d").expect("audited"), whole.len()]
        {
            std::fs::write(&path, &whole[..killed_at]).expect("written");
            apply(&path, 1, &[&[create("/a")], &last, &[create("/e")]]);
            assert_eq!(indexed_paths(&path), all, "killed at {killed_at}");
        }
    }

    #[test]
    fn another_cluster_gets_a_file_of_its_own() {
        let directory = tempfile::tempdir().expect("create a temporary directory");
        let path = directory.path().join("audit.log");
        apply(&path, 1, &[&[create("/a")], &[create("/b")]]);
        apply(&path, 2, &[&[create("/c")]]);
        assert_eq!(indexed_paths(&path), [(1, "/c".to_owned())]);
        let before = directory.path().join("audit.log.1");
        assert_eq!(indexed_paths(&before), [(1, "/a".to_owned()), (2, "/b".to_owned())]);
    }
}
