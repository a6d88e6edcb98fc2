//! Test helpers: a fake cluster backed by one in-memory state machine, and temporary copies of the ZooKeeper
//! data files that serve as fixtures.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use parking_lot::Mutex;
use quorate_core::error::Error as CoreError;
use quorate_core::id::{MemberId, Zxid};
use quorate_core::operations::bulk::{self, BulkWrite, NodeImage, NodeKind};
use quorate_core::operations::command::{Command, EntryHeader, Operation, Origin};
use quorate_core::operations::reply::WriteResult;
use quorate_core::operations::reserve::{self, Shortage, Source};
use quorate_core::state::{CommandOutcome, State, StateLoader};
use quorate_proto::v1;
use tempfile::TempDir;

use crate::{BulkApi, Error, Loader, Report};

/// The maximum number of operations per request, including its guard. It is small, so that even the small
/// fixtures need several requests.
const REQUEST_OPERATIONS: u64 = 5;
/// The number of nodes in one page of a scan, which is small for the same reason.
const PAGE_NODES: usize = 3;

/// A connection to a fake cluster that consists of one in-memory state machine.
pub struct Memory {
    pub state: Rc<RefCell<State>>,
    /// The connection fails after this many more write requests.
    pub requests_left: usize,
    pub data_bytes_max: u64,
    /// Whether writes that grow the tree are rejected, as they are when a member is low on disk space.
    pub is_low_on_disk: bool,
    /// The number of pages that scans have read on this connection.
    pub scanned: usize,
}

impl Memory {
    pub fn new() -> Memory {
        let cluster = Memory::of(Rc::default());
        let upgrade = Operation::Upgrade { cluster_version: 3, release: String::new(), cluster: 7 };
        cluster.apply(upgrade).expect("the upgrade succeeds");
        cluster
    }

    /// Opens a new connection to the same fake cluster, as another `quorate migrate` command would.
    pub fn connect(&self) -> Memory {
        Memory::of(self.state.clone())
    }

    fn of(state: Rc<RefCell<State>>) -> Memory {
        Memory {
            state,
            requests_left: usize::MAX,
            data_bytes_max: u64::MAX,
            is_low_on_disk: false,
            scanned: 0,
        }
    }

    pub async fn loader(&mut self) -> Loader<&mut Memory> {
        Loader::connect_for_migration(self).await.expect("the fake cluster responds")
    }

    pub fn apply(&self, operation: Operation) -> Result<WriteResult, CoreError> {
        let origin = Origin::Call { member: MemberId(1), ticket: 1, request: None };
        let command = Command { origin, identities: [].into(), operation };
        if self.is_low_on_disk {
            reserve::check(&self.state.borrow(), &command, Source::Client, Shortage::Disk)?;
        }
        match self.state.borrow_mut().apply(&EntryHeader::default(), &command).outcome {
            CommandOutcome::Reply(reply) => reply.result,
            CommandOutcome::Stale(error) => Err(error),
            other => panic!("unexpected outcome of a call: {other:?}"),
        }
    }

    /// Simulates a server restart: serializes the state machine into its storage records, and loads it again.
    pub fn restart(&self) {
        let mut loader = StateLoader::new();
        for record in self.state.borrow().all_records() {
            loader.push(&record.key, &record.value).expect("a valid record");
        }
        let loaded = loader.finish().expect("a consistent state");
        assert_eq!(loaded.digest(), self.state.borrow().digest());
        self.state.replace(loaded);
    }

    /// Lists the cluster's nodes in the format of the `nodes` file, which holds a fixture's expected tree.
    pub fn dump(&self) -> String {
        let is_listed =
            |path: &str| !["/zookeeper", "/zookeeper/config"].contains(&path) && !path.ends_with("_stats");
        let line = |node: NodeImage| {
            let NodeImage { path, czxid, mzxid, pzxid, ctime, mtime, version, aversion, sequence, .. } =
                &node;
            let data = node
                .data
                .as_ref()
                .map_or("null".into(), |data| format!("[{}]", String::from_utf8_lossy(data)));
            let owner = if let NodeKind::Ephemeral(owner) = node.kind { owner.0 } else { 0 };
            let acl: Vec<_> = node
                .acl
                .iter()
                .map(|entry| format!("{}:{}:{}", entry.scheme, entry.id, entry.permissions.0))
                .collect();
            let (ctime, mtime, acl) = (ctime.0, mtime.0, acl.join(","));
            format!(
                "{path} {data} {czxid} {mzxid} {pzxid} {ctime} {mtime} {version} {aversion} {sequence} {owner} {acl}\n"
            )
        };
        let state = self.state.borrow();
        let mut lines: Vec<String> =
            state.scan("/", None).filter(|node| is_listed(&node.path)).map(line).collect();
        lines.sort();
        lines.concat()
    }
}

impl BulkApi for &mut Memory {
    async fn open(&mut self) -> Result<v1::DescribeBulkResponse, Error> {
        let state = self.state.borrow();
        Ok(v1::DescribeBulkResponse {
            cluster_version: state.cluster_version().0,
            zxid: state.zxid().0,
            imports: state.cluster().imports.iter().cloned().collect(),
            request_bytes: u64::MAX,
            operations: REQUEST_OPERATIONS,
            znode_bytes: self.data_bytes_max,
            path_bytes: u64::MAX,
            path_depth: u64::MAX,
            acl_entries: u64::MAX,
            may_write_roles: true,
        })
    }

    async fn read(&mut self, request: &v1::BulkReadRequest) -> Result<v1::BulkReadResponse, Error> {
        let is_scan = request.limit == 0;
        self.scanned += usize::from(is_scan);
        let limit = if is_scan { PAGE_NODES } else { request.limit as usize };
        let (nodes, more) =
            self.state.borrow().scan_page(&request.path, request.after.as_deref(), limit, usize::MAX);
        Ok(v1::BulkReadResponse { nodes: nodes.into_iter().map(Into::into).collect(), more })
    }

    async fn write(&mut self, request: v1::BulkWriteRequest) -> Result<v1::BulkWriteResponse, Error> {
        let lost = || Error::unavailable("the connection is lost");
        self.requests_left = self.requests_left.checked_sub(1).ok_or_else(lost)?;
        let operations = request.operations.into_iter().map(TryInto::try_into).collect::<Result<_, _>>();
        let write = BulkWrite {
            zxid_floor: Zxid(request.zxid_floor),
            operations: operations.expect("valid operations"),
        };
        let skipped = bulk::skipped(&self.apply(Operation::Bulk(write))?);
        Ok(v1::BulkWriteResponse { zxid: self.state.borrow().zxid().0, skipped })
    }

    async fn session_timeouts(&mut self) -> Result<BTreeMap<u64, u32>, Error> {
        Ok(self.state.borrow().sessions().map(|session| (session.session.0, session.timeout_ms)).collect())
    }
}

/// A `Report` that collects the text of a migration's warnings, and ignores its other output.
#[derive(Default)]
pub struct Warnings(pub Mutex<String>);

impl Report for Warnings {
    fn note(&self, _: &str) {}

    fn warn(&self, text: &str) {
        self.0.lock().push_str(text);
    }
}

/// A temporary ZooKeeper data directory that holds a copy of one set of test files from `fixtures/`.
pub struct Fixture(TempDir);

impl Fixture {
    pub fn copy(name: &str) -> Fixture {
        let fixture = Fixture(TempDir::new().expect("a temporary directory"));
        fs::create_dir(fixture.file("")).expect("a new directory");
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures").join(name);
        for entry in fs::read_dir(source).expect("the fixture exists").flatten() {
            fs::copy(entry.path(), fixture.file("").join(entry.file_name())).expect("a copy");
        }
        fixture
    }

    pub fn data_dir(&self) -> &Path {
        self.0.path()
    }

    pub fn file(&self, name: &str) -> PathBuf {
        self.data_dir().join("version-2").join(name)
    }

    pub fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.file(name)).expect("the file exists")
    }

    pub fn text(&self, name: &str) -> String {
        String::from_utf8(self.read(name)).expect("a text file")
    }

    pub fn write(&self, name: &str, bytes: impl AsRef<[u8]>) {
        fs::write(self.file(name), bytes).expect("a writable file");
    }

    pub fn edit(&self, name: &str, edit: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = self.read(name);
        edit(&mut bytes);
        self.write(name, bytes);
    }

    /// Removes the files whose names start with one of the prefixes.
    pub fn remove(&self, prefixes: &[&str]) {
        for entry in fs::read_dir(self.file("")).expect("the directory exists").flatten() {
            if prefixes.iter().any(|prefix| entry.file_name().to_string_lossy().starts_with(prefix)) {
                fs::remove_file(entry.path()).expect("the file exists");
            }
        }
    }
}

/// Returns the byte range of each transaction in a log.
pub fn bodies(log: &[u8]) -> Vec<std::ops::Range<usize>> {
    let (mut ranges, mut start) = (Vec::new(), 16 + 12);
    loop {
        let length = u32::from_be_bytes(log[start - 4..start].try_into().expect("four bytes")) as usize;
        if length == 0 {
            return ranges;
        }
        ranges.push(start..start + length);
        start += length + 1 + 12;
    }
}
