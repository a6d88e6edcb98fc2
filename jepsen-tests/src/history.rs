//! A history: the timed record of every client request and response. It is the checkers' only input.
//!
//! It is stored as JSON lines, one [`Entry`] per line, in time order. An operation consists of an *invoke*
//! entry and a completion with the same `process`:
//! - `ok`: the operation was applied, and the entry has its result;
//! - `fail`: it was not applied and never will be;
//! - `info`: the outcome is unknown. It may have been applied, may be applied later, or never.
//!
//! An invocation without a completion also has an unknown outcome. Faults are separate entries.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::observation::{Impairment, Observation};

/// The id of a workload client. A process has at most one operation in flight.
pub type Process = u32;

/// The process id under which faults are recorded in a history.
pub const NEMESIS: Process = 1_000_000;
/// The process id under which the harness records its own checks, such as the final digest comparison.
pub const HARNESS_PROCESS: Process = 1_000_001;

/// The type of a history entry: an invocation, or one of three outcomes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// The client invoked the operation.
    Invoke,
    /// The operation was applied.
    Ok,
    /// The operation was not applied.
    Fail,
    /// The outcome is unknown. Also used for informational entries, such as faults.
    Info,
}

/// The response to one pipelined request, as (zxid, value):
/// - for a read, the serving member's last applied zxid and the value that was read;
/// - for a write, the write's zxid and `None`.
pub type PipelineResponse = (u64, Option<u64>);

/// An operation in a history. The completion repeats the invocation's fields, with the result filled in.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "f", rename_all = "kebab-case")]
pub enum Operation {
    /// Reads a register. The result is its value and version.
    Read {
        /// The register's key.
        key: u32,
        /// The result: the register's value and version.
        value: Option<(u64, i32)>,
    },
    /// Writes a register unconditionally.
    Write {
        /// The register's key.
        key: u32,
        /// The value to write.
        value: u64,
        /// The result: the register's new version.
        version: Option<i32>,
    },
    /// Writes a register if it has the expected version.
    CompareAndSet {
        /// The register's key.
        key: u32,
        /// The version that the register must have.
        expected: i32,
        /// The value to write.
        value: u64,
        /// The result: whether the version matched and the value was written.
        applied: Option<bool>,
    },
    /// Creates a sequential node.
    Sequence {
        /// A unique id of this create, stored as the node's data.
        tag: u64,
        /// The result: the number in the node's name.
        number: Option<u64>,
    },
    /// Lists the sequential nodes.
    ReadSequence {
        /// The result: the (sequence number, tag) of each node.
        nodes: Option<Vec<(u64, u64)>>,
    },
    /// Adds an element to a set.
    Add {
        /// The element. Each element is added only once.
        element: u64,
    },
    /// Reads all elements of the set that `Add` operations fill. The workload that tests exactly-once writes
    /// also uses this operation, to record which of its nodes exist.
    ReadSet {
        /// The result: the elements read.
        elements: Option<Vec<u64>>,
    },
    /// Acquires a distributed lock or, in the election workload, becomes the elected leader.
    Acquire {
        /// The result: the fencing token.
        token: Option<u64>,
    },
    /// Performs a write that is guarded by a fencing token.
    UseLock {
        /// The fencing token that guards the write.
        token: u64,
        /// The result: whether the token was still valid and the write was applied.
        accepted: Option<bool>,
    },
    /// Releases the lock, or resigns the leadership.
    Release {
        /// The fencing token of the grant that is released.
        token: u64,
    },
    /// Changes a watched node.
    Change {
        /// The index of the changed node.
        node: u32,
        /// The change's sequence number, which is written as the value.
        number: u64,
    },
    /// A watcher starts watching.
    Watch {
        /// The zxid at which the watch starts. The watcher must receive every later change.
        since: Option<u64>,
    },
    /// A watcher received an event.
    Event {
        /// The index of the changed node.
        node: u32,
        /// The change's sequence number, taken from the event's value.
        number: u64,
        /// The event's index within its transaction.
        ordinal: u32,
    },
    /// A watcher was notified that it missed events. It resumes watching after the zxid that is recorded in
    /// this history entry.
    Gap,
    /// A watcher has caught up: it has received the event for the final write of the test run.
    Caught,
    /// Reads lists and appends to some of them, in one transaction.
    Transaction {
        /// One step per list. In the completion, each step also has the list's previous contents.
        steps: Vec<Step>,
    },
    /// Moves an amount between two accounts.
    Transfer {
        /// The account to debit.
        from: u32,
        /// The account to credit.
        to: u32,
        /// The amount to transfer.
        amount: u64,
    },
    /// Reads all accounts atomically.
    ReadBalances {
        /// The result: the balance of each account.
        balances: Option<Vec<i64>>,
    },
    /// Adds one to a counter.
    Increment {
        /// The result: the counter's new value.
        value: Option<u64>,
    },
    /// Reads the counter.
    ReadCounter {
        /// The result: the counter's value.
        value: Option<u64>,
    },
    /// Creates, sets or deletes a node that no other process accesses.
    Own {
        /// The node's unique number.
        node: u64,
        /// The kind of write.
        act: Act,
        /// The result: the node's new version, if the write was a set.
        version: Option<i32>,
    },
    /// Pipelines writes and reads of a node that no other process accesses, without waiting for responses.
    Pipeline {
        /// The id of the session that sends the requests.
        session: u64,
        /// The requests in order: `Some(value)` is a write, and `None` is a read.
        sent: Vec<Option<u64>>,
        /// The result: one response per request. A response is `None` if a read failed with
        /// `Error::Overtaken`. This means that the connection was lost, and the read could not be retried
        /// because later writes had already been applied.
        #[serde(rename = "told")]
        responses: Option<Vec<Option<PipelineResponse>>>,
    },
    /// Creates an ephemeral node.
    CreateEphemeral {
        /// The node's unique name.
        name: u64,
        /// The session that owns the node.
        session: u64,
    },
    /// Lists the ephemeral nodes.
    ReadEphemerals {
        /// The session that sends the request.
        session: u64,
        /// The result: the names of the nodes.
        names: Option<Vec<u64>>,
    },
    /// Ends a session, by closing it or by abandoning it so that it expires.
    EndSession {
        /// The session that ends.
        session: u64,
        /// Whether the client closes the session explicitly.
        closes: bool,
    },
    /// Reads the current leader of the election.
    Observe {
        /// The result: the leader's fencing token, or 0 if there is no leader.
        token: Option<u64>,
    },
    /// Registers an instance of a service.
    Register {
        /// The instance's number.
        instance: u64,
    },
    /// Deregisters an instance of a service.
    Deregister {
        /// The instance's number.
        instance: u64,
    },
    /// Reads the instances of a service, either from a subscribed client's local copy or directly from the
    /// cluster.
    Follow {
        /// The result: the numbers of the instances.
        instances: Option<Vec<u64>>,
        /// A checksum of the subscribed client's consistent-hash ring, which maps keys to instances. It is
        /// `None` in the invocation entry. It is also `None` if the instances were read directly from the
        /// cluster.
        ring: Option<u64>,
    },
    /// A fault is injected or healed.
    Fault {
        /// The name of the nemesis (fault injector) that caused the fault.
        nemesis: String,
        /// `false` when the fault is injected, and `true` when it is healed.
        healed: bool,
        /// The ids of the affected members.
        members: Vec<u64>,
    },
    /// Records how a newly injected fault affects one member, for example whether the member can still serve.
    /// This entry is omitted if the fault injector cannot predict the effect.
    Impair(Impairment),
    /// An observation made by a client that monitors the cluster during faults (the `probes` workload). For
    /// example, the client held a lock, or a member reported itself ready.
    Probe(Observation),
    /// The test harness signals the workload's clients to stop. The cluster's availability is not checked
    /// after this point in the history.
    Stop,
    /// Checks that all members hold the same data, by comparing digests recomputed from their full state.
    Digest {
        /// The result: whether all digests are equal.
        agree: Option<bool>,
        /// The result: how many members reported a valid digest.
        members: Option<u32>,
    },
}

impl Operation {
    /// Returns a copy with the result fields cleared, for comparing a completion with its invocation.
    fn invocation(&self) -> Operation {
        let mut invocation = self.clone();
        match &mut invocation {
            Operation::Read { value, .. } => *value = None,
            Operation::Write { version, .. } | Operation::Own { version, .. } => *version = None,
            Operation::CompareAndSet { applied, .. } => *applied = None,
            Operation::Sequence { number, .. } => *number = None,
            Operation::ReadSequence { nodes } => *nodes = None,
            Operation::ReadSet { elements } => *elements = None,
            Operation::Acquire { token } | Operation::Observe { token } => *token = None,
            Operation::UseLock { accepted, .. } => *accepted = None,
            Operation::Watch { since } => *since = None,
            Operation::Transaction { steps } => steps.iter_mut().for_each(|step| step.before = None),
            // A transfer with insufficient funds completes with an amount of 0, so the amount is not
            // compared.
            Operation::Transfer { amount, .. } => *amount = 0,
            Operation::ReadBalances { balances } => *balances = None,
            Operation::Increment { value } | Operation::ReadCounter { value } => *value = None,
            Operation::Pipeline { responses, .. } => *responses = None,
            Operation::ReadEphemerals { names, .. } => *names = None,
            Operation::Follow { instances, ring } => (*instances, *ring) = (None, None),
            Operation::Digest { agree, members } => (*agree, *members) = (None, None),
            Operation::Add { .. }
            | Operation::Release { .. }
            | Operation::Change { .. }
            | Operation::Event { .. }
            | Operation::Gap
            | Operation::Caught
            | Operation::CreateEphemeral { .. }
            | Operation::EndSession { .. }
            | Operation::Register { .. }
            | Operation::Deregister { .. }
            | Operation::Fault { .. }
            | Operation::Impair(_)
            | Operation::Probe(_)
            | Operation::Stop => {}
        }
        invocation
    }
}

/// One step of a transaction: reads a list, and optionally appends to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// The list's key.
    pub list: u32,
    /// The result: the list's contents before the transaction.
    pub before: Option<Vec<u64>>,
    /// The element to append, if any.
    pub append: Option<u64>,
}

/// The kind of write in an [`Operation::Own`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Act {
    /// Creates the node, which must not exist.
    Create,
    /// Sets the data of the node, which must exist.
    Set,
    /// Deletes the node, which must exist.
    Delete,
}

/// One line of a history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Microseconds since the run began.
    pub time_us: u64,
    /// The process that performed the operation.
    pub process: Process,
    /// Whether this is an invocation or a completion, and with which outcome.
    #[serde(rename = "type")]
    pub kind: Kind,
    /// The operation and, in a completion, its result.
    #[serde(flatten)]
    pub operation: Operation,
    /// The zxid in the response, if it had one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zxid: Option<u64>,
    /// The error message, if the operation failed or its outcome is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

impl Entry {
    /// Returns whether this entry completes no invocation. A probe may observe something, such as a
    /// disconnect, while its write is in flight.
    fn is_observation(&self) -> bool {
        matches!(&self.operation, Operation::Probe(observed) if !matches!(observed, Observation::Write { .. }))
    }
}

/// An operation with its invocation and its completion, if it has one.
#[derive(Clone, Copy, Debug)]
pub struct Pair<'a> {
    /// The history index of the invocation.
    pub begin: usize,
    /// The history index of the completion, or `None` if the operation never completed.
    pub end: Option<usize>,
    /// The invocation entry.
    pub invoke: &'a Entry,
    /// The completion entry, if there is one.
    pub completion: Option<&'a Entry>,
}

impl Pair<'_> {
    /// Returns the operation's outcome. Without a completion it is [`Kind::Info`] (unknown).
    pub fn kind(&self) -> Kind {
        self.completion.map_or(Kind::Info, |entry| entry.kind)
    }
}

/// The complete history of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// The entries in time order.
    pub entries: Vec<Entry>,
}

/// An error in reading, validating or writing a history file.
#[derive(Debug, thiserror::Error)]
#[error("{path}{}: {reason}", line.map(|line| format!(":{line}")).unwrap_or_default())]
pub struct HistoryError {
    /// The path of the history file.
    pub path: PathBuf,
    /// The one-based number of the invalid line, if the error concerns a line.
    pub line: Option<usize>,
    /// A description of the error.
    pub reason: String,
}

impl History {
    /// Reads and validates a history file. Entries must be in time order, a process may have only one
    /// operation in flight, and each completion must match its invocation.
    ///
    /// # Errors
    /// [`HistoryError`] with the first line that is malformed or inconsistent with earlier lines.
    pub fn read(path: &Path) -> Result<History, HistoryError> {
        let error = |line, reason| HistoryError { path: path.into(), line, reason };
        let file = File::open(path).map_err(|source| error(None, source.to_string()))?;
        let mut entries = Vec::new();
        let mut order = Validator::default();
        for (index, line) in BufReader::new(file).lines().enumerate() {
            let line = line.map_err(|source| error(Some(index + 1), source.to_string()))?;
            let entry = serde_json::from_str(&line).map_err(|bad| error(Some(index + 1), bad.to_string()))?;
            order.validate(&entry).map_err(|reason| error(Some(index + 1), reason))?;
            entries.push(entry);
        }
        Ok(History { entries })
    }

    /// Pairs each invocation with its completion, and returns the pairs in invocation order. Omits faults.
    ///
    /// An entry that has no invocation, such as a watch event, serves as both the invocation and the
    /// completion of its pair.
    pub fn pairs(&self) -> Vec<Pair<'_>> {
        let mut open: BTreeMap<Process, usize> = BTreeMap::new();
        let mut pairs: Vec<Pair<'_>> = Vec::new();
        for (index, entry) in self.entries.iter().enumerate() {
            if entry.process == NEMESIS {
                continue;
            }
            match entry.kind {
                Kind::Invoke => {
                    open.insert(entry.process, pairs.len());
                    pairs.push(Pair { begin: index, end: None, invoke: entry, completion: None });
                }
                _ => match (!entry.is_observation()).then(|| open.remove(&entry.process)).flatten() {
                    Some(pair) => {
                        pairs[pair].end = Some(index);
                        pairs[pair].completion = Some(entry);
                    }
                    None => pairs.push(Pair {
                        begin: index,
                        end: Some(index),
                        invoke: entry,
                        completion: Some(entry),
                    }),
                },
            }
        }
        pairs
    }

    /// Returns the time window of each fault. A fault that was never healed lasts until the end of the
    /// history.
    pub fn faults(&self) -> Vec<FaultWindow> {
        let mut windows: Vec<FaultWindow> = Vec::new();
        let end = self.entries.last().map_or(0, |entry| entry.time_us);
        for entry in &self.entries {
            let Operation::Fault { nemesis, healed, members } = &entry.operation else { continue };
            if !*healed {
                let (nemesis, members) = (nemesis.clone(), members.clone());
                windows.push(FaultWindow { nemesis, members, begin_us: entry.time_us, end_us: end });
            } else if let Some(window) = windows.iter_mut().rev().find(|window| window.nemesis == *nemesis) {
                window.end_us = entry.time_us;
            }
        }
        windows
    }
}

/// Validates each entry of a history file against the entries before it.
#[derive(Default)]
struct Validator {
    time_us: u64,
    in_flight: BTreeMap<Process, Operation>,
}

impl Validator {
    fn validate(&mut self, entry: &Entry) -> Result<(), String> {
        if entry.time_us < self.time_us {
            return Err(format!("time_us decreases from {} to {}", self.time_us, entry.time_us));
        }
        self.time_us = entry.time_us;
        if entry.process == NEMESIS || entry.is_observation() {
            return Ok(());
        }
        let process = entry.process;
        match (entry.kind, self.in_flight.remove(&process)) {
            (Kind::Invoke, Some(_)) => Err(format!("process {process} already has an operation in flight")),
            (Kind::Invoke, None) => {
                self.in_flight.insert(process, entry.operation.invocation());
                Ok(())
            }
            (_, Some(invocation)) if invocation != entry.operation.invocation() => {
                Err(format!("completion of process {process} does not match its invocation: {invocation:?}"))
            }
            _ => Ok(()),
        }
    }
}

/// The time window in which a fault was active.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FaultWindow {
    /// The name of the nemesis (fault injector) that caused the fault.
    pub nemesis: String,
    /// The ids of the affected members.
    pub members: Vec<u64>,
    /// When the fault was injected, in microseconds since the run began.
    pub begin_us: u64,
    /// When the fault was healed, in microseconds since the run began.
    pub end_us: u64,
}

/// Records a history during a run. Clones share the same history. Not thread-safe.
#[derive(Clone, Debug)]
pub struct Recorder {
    inner: Rc<RefCell<Inner>>,
    started: Instant,
}

#[derive(Debug)]
struct Inner {
    history: History,
    file: Option<BufWriter<File>>,
    completed: u64,
}

impl Recorder {
    /// Starts recording. If `path` is given, also writes each entry to that file.
    ///
    /// # Errors
    /// [`HistoryError`] if the file cannot be created.
    pub fn start(path: Option<&Path>) -> Result<Recorder, HistoryError> {
        let file = match path {
            Some(path) => Some(BufWriter::new(File::create(path).map_err(|source| HistoryError {
                path: path.into(),
                line: None,
                reason: source.to_string(),
            })?)),
            None => None,
        };
        let inner = Inner { history: History::default(), file, completed: 0 };
        Ok(Recorder { inner: Rc::new(RefCell::new(inner)), started: Instant::now() })
    }

    /// Returns the time since recording started.
    pub fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Returns how many operations have completed with `ok`.
    pub fn completed(&self) -> u64 {
        self.inner.borrow().completed
    }

    /// Records the invocation of an operation.
    pub fn invoke(&self, process: Process, operation: Operation) {
        self.record(process, Kind::Invoke, operation, None, None);
    }

    /// Records that an operation was applied.
    pub fn ok(&self, process: Process, operation: Operation, zxid: Option<u64>) {
        self.record(process, Kind::Ok, operation, zxid, None);
    }

    /// Records that an operation was not applied.
    pub fn fail(&self, process: Process, operation: Operation, zxid: Option<u64>, error: String) {
        self.record(process, Kind::Fail, operation, zxid, Some(error));
    }

    /// Records an unknown outcome, or an informational entry such as a fault.
    pub fn info(&self, process: Process, operation: Operation, error: Option<String>) {
        self.record(process, Kind::Info, operation, None, error);
    }

    fn record(
        &self,
        process: Process,
        kind: Kind,
        operation: Operation,
        zxid: Option<u64>,
        error: Option<String>,
    ) {
        let mut inner = self.inner.borrow_mut();
        // Read the clock while holding the borrow, so that entries are in time order.
        let time_us = self.started.elapsed().as_micros() as u64;
        let entry = Entry { time_us, process, kind, operation, zxid, error };
        inner.completed += u64::from(kind == Kind::Ok);
        if let Some(file) = &mut inner.file {
            let line = serde_json::to_string(&entry).expect("an entry has only serialisable fields");
            if let Err(error) = writeln!(file, "{line}") {
                // Checking an incomplete history would be meaningless, so abort the run.
                panic!("failed to write the history file: {error}");
            }
        }
        inner.history.entries.push(entry);
    }

    /// Flushes the file and returns a copy of the history so far.
    ///
    /// # Errors
    /// [`HistoryError`] if the file cannot be flushed.
    pub fn finish(&self) -> Result<History, HistoryError> {
        let mut inner = self.inner.borrow_mut();
        if let Some(file) = &mut inner.file {
            file.flush().map_err(|source| HistoryError {
                path: PathBuf::from("history"),
                line: None,
                reason: source.to_string(),
            })?;
        }
        Ok(inner.history.clone())
    }
}
