//! The client traffic of a simulation: a random mix of register, set, lock, watch and other operations on one
//! znode tree.
//!
//! Each worker runs one operation at a time and records it in the history. At the end, the history is
//! verified by the same checkers as in tests of real clusters. A client runs several workers on one session,
//! so its requests are pipelined.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_coordination::Coordinator;
use quorate_core::access::acl::AclEntry;
use quorate_core::error::ErrorKind;
use quorate_core::id::Zxid;
use quorate_core::operations::command::{Create, Guard, MultiOperation, Operation as Command};
use quorate_core::operations::reply::{Child, ReadReply, ReadResult, WriteReply, WriteResult};
use quorate_core::operations::request::{ChildFields, Consistency, ReadRequest};
use quorate_core::tree::znode::CreateMode;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::client::{ClientHandle, NoReply};
use super::host::Host;
use super::violations::{Recorder, Violations};
use super::watcher::WATCHED;
use crate::history::{Kind, Operation, Process};

/// The number of register nodes.
pub const REGISTERS: u32 = 4;
/// The number of watched nodes.
const WATCHED_NODES: u32 = 3;
const LOCK: &str = "/lock";
const RESOURCE: &str = "/resource";
/// The znode used to check that a member is serving: the simulation sends each member a write to this znode.
pub(super) const PROBE: &str = "/probe";
const SEQUENCE: &str = "/sequence";
const SET: &str = "/set";
const EPHEMERALS: &str = "/ephemerals";
const PAIR: [&str; 2] = ["/pair-a", "/pair-b"];

/// A worker that runs one operation at a time on a client's session.
#[derive(Clone)]
pub struct Worker {
    /// The worker's process id in the history.
    pub process: Process,
    /// The client whose session the worker uses.
    pub handle: ClientHandle,
    /// The source of the worker's random choices.
    pub random: fastrand::Rng,
    /// Records the worker's operations.
    pub recorder: Recorder,
    /// Collects unexpected responses as violations.
    pub violations: Violations,
    /// Becomes true when the worker must stop.
    pub stop: watch::Receiver<bool>,
    /// The zxid of the last change to a watched node.
    pub last_change: Arc<AtomicU64>,
    /// The last seen version of each register, which compare-and-set uses as the expected version.
    pub seen: Arc<Mutex<[i32; REGISTERS as usize]>>,
    /// The maximum pause between operations.
    pub pause_max: Duration,
}

/// The outcome of an operation, as recorded in the history: succeeded, failed or unknown.
enum Ended {
    Ok(Operation, Option<u64>),
    Fail(String),
    Unknown,
}

impl From<NoReply> for Ended {
    fn from(lost: NoReply) -> Ended {
        match lost {
            NoReply::Unknown => Ended::Unknown,
            NoReply::NotApplied => {
                Ended::Fail("not applied: the session was resumed with a new epoch".into())
            }
        }
    }
}

pub(super) fn create(path: impl Into<String>, data: impl Into<String>, mode: CreateMode) -> Create {
    let data = Some(Bytes::from(data.into()));
    Create { path: path.into(), data, acl: AclEntry::open(), mode }
}

fn set(path: impl Into<String>, data: impl Into<String>, version: i32) -> Command {
    Command::SetData { path: path.into(), data: Some(Bytes::from(data.into())), version }
}

fn get(path: impl Into<String>) -> ReadRequest {
    ReadRequest::Get { path: path.into(), watch: None }
}

pub(super) fn list(path: impl Into<String>, with_data: bool) -> ReadRequest {
    ReadRequest::list(path, ChildFields { with_stat: true, with_data })
}

fn number(data: Option<&Bytes>) -> Option<u64> {
    std::str::from_utf8(data?).ok()?.parse().ok()
}

/// Parses the sequence number at the end of a sequential node's name.
fn number_of(name: &str) -> Option<u64> {
    name.get(name.len().checked_sub(10)?..)?.parse().ok()
}

/// Creates the nodes that the workers use, in one transaction, retrying until it gets a reply.
pub async fn prepare(handle: &ClientHandle) {
    let mut nodes: Vec<(String, &str)> = vec![
        (SEQUENCE.into(), ""),
        (SET.into(), ""),
        (LOCK.into(), ""),
        (RESOURCE.into(), "0"),
        (PROBE.into(), ""),
        (EPHEMERALS.into(), ""),
        (WATCHED.into(), ""),
    ];
    nodes.extend(PAIR.map(|path| (path.to_owned(), "0")));
    nodes.extend((0..REGISTERS).map(|key| (register(key), "0")));
    nodes.extend((0..WATCHED_NODES).map(|node| (format!("{WATCHED}/{node}"), "0")));
    let creates = nodes.into_iter().map(|(path, data)| create(path, data, CreateMode::Persistent));
    let transaction = Command::Multi(creates.map(MultiOperation::Create).collect());
    while handle.write(transaction.clone()).await.is_err() {}
}

/// Writes a value of `length` bytes once, without a session. Returns whether the write is known to be committed.
pub async fn write_bytes(coordinator: &Coordinator, length: usize) -> bool {
    coordinator.writes().write(Vec::new(), set(PROBE, "x".repeat(length), -1), None).await.is_ok()
}

/// Checks that a member is serving by writing to the `PROBE` znode, and retries until the write succeeds.
/// `coordinator` is the member's request handler, so no session is needed.
pub async fn probe(coordinator: Coordinator) {
    while !write_bytes(&coordinator, 0).await {
        sleep(Duration::from_millis(100)).await;
    }
}

/// Probes each running member in a loop, with `pause` between writes, until the returned tasks are dropped.
pub fn spawn_writers(hosts: &[Host], pause: Duration) -> JoinSet<()> {
    let coordinators = hosts.iter().filter_map(Host::coordinator);
    let write = |coordinator: Coordinator| async move {
        loop {
            probe(coordinator.clone()).await;
            sleep(pause).await;
        }
    };
    coordinators.map(write).collect()
}

/// Performs a linearizable read of each register node on one member. `coordinator` is that member's request
/// handler, so no session is needed. Records the reads in the history, and stops at the first failure.
pub async fn read_through(coordinator: Coordinator, recorder: Recorder, process: Process) {
    for key in 0..REGISTERS {
        let invocation = Operation::Read { key, value: None };
        recorder.note(process, Kind::Invoke, invocation.clone(), None, None);
        match coordinator.reads().read(&[], &get(register(key)), Consistency::Linearizable).await {
            Ok(ReadReply { zxid, result: Ok(ReadResult::Data { data, stat }) }) => {
                let value = number(data.as_ref()).map(|value| (value, stat.version));
                recorder.note(process, Kind::Ok, Operation::Read { key, value }, Some(zxid.0), None);
            }
            other => {
                let why = format!("{other:?}");
                return recorder.note(process, Kind::Fail, invocation, None, Some(why));
            }
        }
    }
}

fn register(key: u32) -> String {
    format!("/register-{key}")
}

impl Worker {
    /// Runs random operations until `stop` is set.
    pub async fn run(mut self) {
        while !*self.stop.borrow() {
            let pause = self.random.u64(..=self.pause_max.as_micros() as u64);
            tokio::select! {
                biased;
                _ = self.stop.changed() => continue,
                () = sleep(Duration::from_micros(pause)) => {}
            }
            match self.random.u32(..100) {
                0..12 => self.read_register(Consistency::Linearizable).await,
                12..18 => self.read_register(Consistency::Session).await,
                18..32 => self.write_register().await,
                32..42 => self.compare_and_set().await,
                42..60 => self.sequence().await,
                60..70 => self.add().await,
                70..73 => _ = self.read_set().await,
                73..80 => self.pair().await,
                80..84 => self.ephemeral().await,
                84..94 => self.change().await,
                _ => _ = self.lock().await,
            }
        }
    }

    /// Performs the final reads that the checkers need.
    pub async fn read_all(&mut self) {
        while !self.read_sequence().await {}
        while !self.read_set().await {}
        for key in 0..REGISTERS {
            self.read_key(key, Consistency::Linearizable).await;
        }
    }

    /// Performs each kind of write once, to show that the cluster has recovered from the injected faults.
    /// Writes a register, creates a sequential node, adds a set element, changes a watched node and acquires
    /// the lock.
    pub async fn touch(&mut self) {
        self.write_register().await;
        self.sequence().await;
        self.add().await;
        self.change().await;
        while !self.lock().await {
            self.clear_lock().await;
        }
    }

    /// Deletes leftover nodes of earlier attempts to acquire the lock. Such a node can remain when the
    /// request to delete it got no response.
    async fn clear_lock(&mut self) {
        let Ok(reply) = self.handle.read(list(LOCK, false), Consistency::Linearizable).await else { return };
        if let Ok(ReadResult::Children { children, .. }) = reply.result {
            for child in children {
                let path = format!("{LOCK}/{}", child.name);
                drop(self.handle.write(Command::Delete { path, version: -1 }).await);
            }
        }
    }

    fn begin(&self, operation: Operation) {
        self.recorder.note(self.process, Kind::Invoke, operation, None, None);
    }

    fn end(&self, invocation: Operation, ended: Ended) {
        match ended {
            Ended::Ok(operation, zxid) => self.recorder.note(self.process, Kind::Ok, operation, zxid, None),
            Ended::Fail(why) => self.recorder.note(self.process, Kind::Fail, invocation, None, Some(why)),
            Ended::Unknown => self.recorder.note(self.process, Kind::Info, invocation, None, None),
        }
    }

    /// Returns the result and zxid of a successful write. Otherwise returns the outcome to record in the
    /// history: failed or unknown. An error whose kind is not in `expected` is also reported as an invariant
    /// violation.
    fn written(
        &self,
        response: Result<WriteReply, NoReply>,
        expected: &[ErrorKind],
    ) -> Result<(WriteResult, u64), Ended> {
        let reply = response?;
        match reply.result {
            Ok(result) => Ok((result, reply.zxid.0)),
            Err(error) => {
                if !expected.contains(&error.kind) {
                    self.violations.violated("unexpected error", format_args!("a write failed: {error}"));
                }
                Err(Ended::Fail(error.to_string()))
            }
        }
    }

    fn was_read(&self, response: Result<ReadReply, NoReply>) -> Result<(ReadResult, u64), Ended> {
        let reply = response?;
        match reply.result {
            Ok(result) => Ok((result, reply.zxid.0)),
            Err(error) => {
                if !error.kind.is_retryable() {
                    self.violations.violated("unexpected error", format_args!("a read failed: {error}"));
                }
                Err(Ended::Fail(error.to_string()))
            }
        }
    }

    /// Records a write, and returns its zxid if it succeeds. `complete` returns `None` for a result of another kind.
    async fn record_write(
        &mut self,
        invocation: Operation,
        command: Command,
        expected: &[ErrorKind],
        complete: impl FnOnce(WriteResult) -> Option<Operation>,
    ) -> Option<u64> {
        self.begin(invocation.clone());
        let response = self.handle.write(command).await;
        let written = self.written(response, expected);
        let zxid = written.as_ref().ok().map(|(_, zxid)| *zxid);
        let ended = match written.map(|(result, _)| complete(result)) {
            Ok(operation) => operation.map_or(Ended::Unknown, |operation| Ended::Ok(operation, zxid)),
            Err(ended) => ended,
        };
        self.end(invocation, ended);
        zxid
    }

    /// Records a write for which `rejection` is a result. `operation` receives whether the write was applied.
    async fn record_conditional_write(
        &mut self,
        operation: impl Fn(Option<bool>) -> Operation,
        command: Command,
        rejection: ErrorKind,
    ) {
        self.begin(operation(None));
        let ended = match self.handle.write(command).await {
            Ok(WriteReply { zxid, result: Err(error) }) if error.kind == rejection => {
                Ended::Ok(operation(Some(false)), Some(zxid.0))
            }
            response => match self.written(response, &[]) {
                Ok((_, zxid)) => Ended::Ok(operation(Some(true)), Some(zxid)),
                Err(ended) => ended,
            },
        };
        self.end(operation(None), ended);
    }

    /// Records a linearizable list, and returns whether it succeeds.
    async fn record_list(
        &mut self,
        invocation: Operation,
        request: ReadRequest,
        complete: impl FnOnce(Vec<Child>) -> Operation,
    ) -> bool {
        self.begin(invocation.clone());
        let response = self.handle.read(request, Consistency::Linearizable).await;
        let ended = match self.was_read(response) {
            Ok((ReadResult::Children { children, .. }, zxid)) => Ended::Ok(complete(children), Some(zxid)),
            Ok(_) => Ended::Unknown,
            Err(ended) => ended,
        };
        let is_read = matches!(ended, Ended::Ok(..));
        self.end(invocation, ended);
        is_read
    }

    async fn read_register(&mut self, consistency: Consistency) {
        let key = self.random.u32(..REGISTERS);
        self.read_key(key, consistency).await;
    }

    async fn read_key(&mut self, key: u32, consistency: Consistency) {
        let invocation = Operation::Read { key, value: None };
        // A session-consistent read may be stale, so it is left out of the linearizability history.
        let is_checked = consistency == Consistency::Linearizable;
        if is_checked {
            self.begin(invocation.clone());
        }
        let response = self.handle.read(get(register(key)), consistency).await;
        let ended = match self.was_read(response) {
            Ok((ReadResult::Data { data, stat }, zxid)) => {
                self.seen.lock()[key as usize] = stat.version;
                let value = number(data.as_ref()).map(|value| (value, stat.version));
                Ended::Ok(Operation::Read { key, value }, Some(zxid))
            }
            Ok(_) => Ended::Unknown,
            Err(ended) => ended,
        };
        if is_checked {
            self.end(invocation, ended);
        }
    }

    fn tag(&mut self) -> u64 {
        self.random.u64(1..1 << 48)
    }

    async fn write_register(&mut self) {
        let (key, value) = (self.random.u32(..REGISTERS), self.tag());
        let operation = |version| Operation::Write { key, value, version };
        let complete = |result| match result {
            WriteResult::DataSet(stat) => Some(operation(Some(stat.version))),
            _ => None,
        };
        self.record_write(operation(None), set(register(key), value.to_string(), -1), &[], complete).await;
    }

    async fn compare_and_set(&mut self) {
        let (key, value) = (self.random.u32(..REGISTERS), self.tag());
        let expected = self.seen.lock()[key as usize];
        let operation = |applied| Operation::CompareAndSet { key, expected, value, applied };
        let command = set(register(key), value.to_string(), expected);
        self.record_conditional_write(operation, command, ErrorKind::BadVersion).await;
    }

    async fn sequence(&mut self) {
        let tag = self.tag();
        let node = create(format!("{SEQUENCE}/n-"), tag.to_string(), CreateMode::PersistentSequential);
        let complete = |result| match result {
            WriteResult::Created { path, .. } => Some(Operation::Sequence { tag, number: number_of(&path) }),
            _ => None,
        };
        self.record_write(Operation::Sequence { tag, number: None }, Command::Create(node), &[], complete)
            .await;
    }

    async fn read_sequence(&mut self) -> bool {
        let complete = |children: Vec<Child>| {
            let nodes = children.iter().map(|child| {
                let tag = number(child.data.as_ref()).unwrap_or(u64::MAX);
                (number_of(&child.name).unwrap_or(u64::MAX), tag)
            });
            Operation::ReadSequence { nodes: Some(nodes.collect()) }
        };
        self.record_list(Operation::ReadSequence { nodes: None }, list(SEQUENCE, true), complete).await
    }

    async fn add(&mut self) {
        let element = self.tag();
        let add = Operation::Add { element };
        let node = create(format!("{SET}/{element}"), "", CreateMode::Persistent);
        self.record_write(add.clone(), Command::Create(node), &[], |_| Some(add)).await;
    }

    async fn read_set(&mut self) -> bool {
        let complete = |children: Vec<Child>| {
            let elements = children.iter().map(|child| child.name.parse().unwrap_or(u64::MAX));
            Operation::ReadSet { elements: Some(elements.collect()) }
        };
        self.record_list(Operation::ReadSet { elements: None }, list(SET, false), complete).await
    }

    /// Writes two nodes in one transaction, or reads both atomically and checks that they are equal.
    async fn pair(&mut self) {
        if self.random.bool() {
            let tag = self.tag().to_string();
            let both = PAIR.map(|path| MultiOperation::SetData {
                path: path.into(),
                data: Some(Bytes::from(tag.clone())),
                version: -1,
            });
            let mut operations = Vec::from(both);
            let fails = self.random.u32(..4) == 0;
            if fails {
                // The failing check must roll back the write to the first node.
                operations[1] = MultiOperation::Check { path: PAIR[1].into(), version: i32::MAX };
            }
            let response = self.handle.write(Command::Multi(operations)).await;
            drop(self.written(response, if fails { &[ErrorKind::BadVersion] } else { &[] }));
            return;
        }
        let both = ReadRequest::Multi(PAIR.map(get).into());
        let response = self.handle.read(both, Consistency::Session).await;
        if let Ok((ReadResult::Multi(results), zxid)) = self.was_read(response)
            && let [
                Ok(ReadResult::Data { data: one, stat: a }),
                Ok(ReadResult::Data { data: other, stat: b }),
            ] = results.as_slice()
            && (one, a.mzxid.max(Zxid(0))) != (other, b.mzxid.max(Zxid(0)))
            && (a.version, b.version) != (0, 0)
        {
            self.violations.violated(
                "transaction",
                format_args!("a partial transaction is visible at zxid {zxid}: {a:?} {b:?}"),
            );
        }
    }

    async fn ephemeral(&mut self) {
        let path = format!("{EPHEMERALS}/{}", self.process);
        let operation = if self.random.bool() {
            Command::Create(create(path, "", CreateMode::Ephemeral))
        } else {
            Command::Delete { path, version: -1 }
        };
        let response = self.handle.write(operation).await;
        drop(self.written(response, &[ErrorKind::NodeExists, ErrorKind::NoNode]));
    }

    async fn change(&mut self) {
        let (node, change) = (self.random.u32(..WATCHED_NODES), self.tag());
        let operation = Operation::Change { node, number: change };
        let command = set(format!("{WATCHED}/{node}"), change.to_string(), -1);
        if let Some(zxid) = self.record_write(operation.clone(), command, &[], |_| Some(operation)).await {
            self.last_change.fetch_max(zxid, Ordering::Relaxed);
        }
    }

    /// Tries to acquire the lock without waiting. On success, performs writes guarded by the fencing token,
    /// releases the lock, and sometimes writes again with the stale token. Returns true if the lock was
    /// acquired.
    async fn lock(&mut self) -> bool {
        let invocation = Operation::Acquire { token: None };
        self.begin(invocation.clone());
        let contender = create(format!("{LOCK}/c-"), "", CreateMode::EphemeralSequential);
        let response = self.handle.write(Command::Create(contender)).await;
        let (path, token) = match self.written(response, &[]) {
            Ok((WriteResult::Created { path, stat }, _)) => (path, stat.czxid),
            Ok(_) => {
                self.end(invocation, Ended::Unknown);
                return false;
            }
            Err(ended) => {
                self.end(invocation, ended);
                return false;
            }
        };
        let first = self.handle.read(list(LOCK, false), Consistency::Linearizable).await;
        let is_held = match self.was_read(first) {
            Ok((ReadResult::Children { children, .. }, _)) => {
                children.first().is_some_and(|child| path.ends_with(&format!("/{}", child.name)))
            }
            _ => false,
        };
        if !is_held {
            self.end(invocation, Ended::Fail("another client holds the lock".into()));
            let response = self.handle.write(Command::Delete { path, version: -1 }).await;
            drop(self.written(response, &[ErrorKind::NoNode]));
            return false;
        }
        self.end(invocation, Ended::Ok(Operation::Acquire { token: Some(token.0) }, Some(token.0)));
        for _ in 0..self.random.u32(1..4) {
            self.use_lock(token).await;
        }
        let released = Operation::Release { token: token.0 };
        let command = Command::Delete { path, version: -1 };
        self.record_write(released.clone(), command, &[ErrorKind::NoNode], |_| Some(released)).await;
        if self.random.u32(..4) == 0 {
            self.use_lock(token).await;
        }
        true
    }

    async fn use_lock(&mut self, token: Zxid) {
        let operation = |accepted| Operation::UseLock { token: token.0, accepted };
        let guarded = vec![
            MultiOperation::Guard(Guard::Lock { path: LOCK.into(), token }),
            MultiOperation::SetData {
                path: RESOURCE.into(),
                data: Some(Bytes::from(token.0.to_string())),
                version: -1,
            },
        ];
        self.record_conditional_write(operation, Command::Multi(guarded), ErrorKind::GuardFailed).await;
    }
}
