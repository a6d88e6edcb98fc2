//! The log entries that were received, but are not stored yet.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_core::operations::batch::Batch;
use quorate_core::text::human::hex;
use quorate_proto::v1;

use crate::objects::{ClusterIds, Entries, EntriesMeta, Object};

/// The log from the index `first` on.
pub struct Part {
    pub first: u64,
    pub received_at: Duration,
    pub log: v1::LogPart,
}

impl Part {
    fn bytes(&self) -> usize {
        self.log.entries.iter().map(|entry| entry.commands.len()).sum()
    }
}

/// Parts in log order, between which there may be gaps.
#[derive(Default)]
pub struct Buffer {
    pub parts: VecDeque<Part>,
    pub bytes: usize,
}

impl Buffer {
    pub fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    pub fn push(&mut self, part: Part) {
        self.bytes += part.bytes();
        self.parts.push_back(part);
    }

    /// Returns the segment that holds the entries up to the first gap, or up to the index `last_max`.
    pub fn segment(&self, cluster: &ClusterIds, last_max: u64) -> Option<(Object, Entries)> {
        let first = self.parts.front()?.first;
        let mut entries = Entries {
            meta: EntriesMeta { cluster: cluster.clone(), first, last: first - 1, digest: None },
            commands: Default::default(),
        };
        let mut mark = None;
        for Part { first, log, .. } in &self.parts {
            if *first != entries.meta.last + 1 || log.through_index > last_max {
                break;
            }
            entries.commands.extend(log.entries.iter().map(|entry| (entry.index, entry.commands.clone())));
            entries.meta.last = log.through_index;
            mark = log.mark.as_ref();
        }
        entries.meta.digest = mark.map(|mark| hex(&mark.digest));
        let entry_time_ms = || Some(Batch::parse(entries.commands.last_key_value()?.1).ok()?.0.time.0);
        let time_ms = mark.map(|mark| mark.time_ms).or_else(entry_time_ms).unwrap_or_default().max(0);
        Some((Object::Entries { first, last: entries.meta.last, time_ms }, entries))
    }

    /// Removes the parts up to the index `last`, and returns the last state that they describe.
    pub fn remove_through(&mut self, last: u64) -> Option<v1::LogMark> {
        let mut mark = None;
        for part in self.parts.drain(..self.parts.partition_point(|part| part.log.through_index <= last)) {
            self.bytes -= part.bytes();
            mark = part.log.mark.or(mark);
        }
        mark
    }
}
