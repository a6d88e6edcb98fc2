//! Remembers what operators had set on the instances that a syncer has just deleted.
//!
//! After each reconnect, Curator deletes its node and creates it again. A syncer that sees the moment in between
//! deletes the instance, whose process must keep its drain and its weight nevertheless.

use std::collections::VecDeque;

use parking_lot::Mutex;
use quorate_core::registry::source::{ORIGINAL_ID_KEY, WEIGHT_KEY};
use quorate_core::registry::{Instance, Mode};

/// Older records are forgotten.
const RECORDS_MAX: usize = 1000;

/// The last records of deleted instances, each with its path, oldest first.
#[derive(Default)]
pub(crate) struct Departed(Mutex<VecDeque<(String, Instance)>>);

impl Departed {
    pub fn remember(&self, path: &str, instance: &Instance) {
        let mut record = instance.clone();
        record.metadata.retain(|key, _| [ORIGINAL_ID_KEY, WEIGHT_KEY].contains(&key.as_str()));
        // Maintenance has its own node, and may end meanwhile.
        if record.mode == Mode::Maintenance {
            record.mode = Mode::Serving;
        }
        let mut records = self.0.lock();
        if records.len() == RECORDS_MAX {
            records.pop_front();
        }
        records.push_back((path.into(), record));
    }

    /// Returns the last record at `path`, if it is remembered.
    pub fn recall(&self, path: &str) -> Option<Instance> {
        self.0.lock().iter().rev().find(|(known, _)| known == path).map(|(_, record)| record.clone())
    }
}
