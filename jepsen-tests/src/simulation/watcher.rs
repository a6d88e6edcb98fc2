//! A simulated client's recursive watch. After each reconnect, the watch resumes from the last position that
//! the client has seen.

use quorate_core::id::{Position, Zxid};
use quorate_core::operations::request::{ReadRequest, WatchId, WatchKind};
use quorate_core::watches::change::{EventKind, Value, WatchEvent};
use tokio::sync::watch;

use super::violations::Recorder;
use crate::history::{Kind, Operation, Process};

/// The root of the watched subtree.
pub const WATCHED: &str = "/watched";

/// One client's watch.
pub struct Watcher {
    process: Process,
    recorder: Recorder,
    since: Option<Position>,
    /// The zxid of the workload's last change to a watched node. `None` until the workload has finished.
    last_change: watch::Receiver<Option<u64>>,
    is_caught_up: bool,
}

impl Watcher {
    /// Creates a watcher that has not registered its watch yet. `last_change` supplies the zxid of the
    /// workload's last change; the watcher has caught up once it has received all events up to that zxid.
    pub fn new(process: Process, recorder: Recorder, last_change: watch::Receiver<Option<u64>>) -> Watcher {
        Watcher { process, recorder, since: None, last_change, is_caught_up: false }
    }

    /// Returns the request that registers the watch on a new connection. The first request starts the watch
    /// after `seen`, the last zxid that the client has seen. Later requests resume where the watch left off.
    pub fn request(&mut self, seen: Zxid) -> ReadRequest {
        if self.since.is_none() {
            self.begin(seen);
        }
        ReadRequest::AddWatch {
            id: WatchId(1),
            path: WATCHED.to_owned(),
            kind: WatchKind::Recursive,
            since: self.since,
            with_value: true,
        }
    }

    fn begin(&mut self, zxid: Zxid) {
        self.since = Some(Position::after(zxid));
        let operation = Operation::Watch { since: Some(zxid.0) };
        self.recorder.note(self.process, Kind::Ok, operation, None, None);
    }

    /// Records in the history that the server reported missed events (a gap). The watch resumes after `zxid`.
    pub fn gap(&mut self, zxid: Zxid) {
        self.since = Some(Position::after(zxid));
        self.recorder.note(self.process, Kind::Ok, Operation::Gap, Some(zxid.0), None);
    }

    /// Records a watch event in the history.
    pub fn event(&mut self, event: &WatchEvent) {
        let body = &event.body;
        self.since = Some(body.position);
        if body.kind != EventKind::NodeDataChanged {
            return;
        }
        let node = body.path.rsplit('/').next().and_then(|name| name.parse().ok());
        let number = match &body.value {
            Value::Kept(Some(data)) => std::str::from_utf8(data).ok().and_then(|text| text.parse().ok()),
            _ => None,
        };
        // An unparsable event is recorded as a change that no client made, so that the checker reports it.
        let operation = Operation::Event {
            node: node.unwrap_or(u32::MAX),
            number: number.unwrap_or(u64::MAX),
            ordinal: body.position.ordinal,
        };
        self.recorder.note(self.process, Kind::Ok, operation, Some(body.position.zxid.0), None);
    }

    /// Records that all events up to `through` have been delivered.
    pub fn delivered(&mut self, through: Position) {
        self.since = self.since.max(Some(through));
        let last = *self.last_change.borrow();
        if !self.is_caught_up && last.is_some_and(|last| through.zxid.0 >= last) {
            self.is_caught_up = true;
            self.recorder.note(self.process, Kind::Ok, Operation::Caught, None, None);
        }
    }

    /// Returns true if the watch has received the events for all changes of the workload.
    pub fn is_caught_up(&self) -> bool {
        self.is_caught_up
    }
}
