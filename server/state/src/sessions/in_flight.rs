//! A session's numbered writes, from their submission until this member has applied them.
//!
//! The writes are kept encoded and in order, so that they can be proposed again after a leader change or a
//! lost peer connection. The state machine skips a write number that it has already applied, so a duplicate
//! is harmless. It rejects a write whose predecessor is missing, so a lost write is detected.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use quorate_core::id::WriteNumber;
use tokio::time::Instant;

use crate::client_memory::{Backlog, BacklogShare, IDLE_QUEUE_CAPACITY};

/// The writes of one attached session that this member has not applied yet.
#[derive(Debug, Default)]
pub struct InFlight {
    writes: VecDeque<Write>,
    weight: usize,
    share: BacklogShare,
}

#[derive(Debug)]
struct Write {
    number: WriteNumber,
    command: Bytes,
    /// The estimated bytes of the command and its reply.
    weight: usize,
    submitted_at: Instant,
}

/// The maximum number of bytes by which an operation's reply can be larger than its request.
const REPLY_OVERHEAD: usize = 256;

impl InFlight {
    /// Creates an empty list. The size of its writes is charged to `backlog`, the member-wide total of queued
    /// bytes.
    pub fn new(backlog: &Backlog) -> InFlight {
        InFlight { writes: VecDeque::new(), weight: 0, share: backlog.share(0) }
    }

    /// Adds the next write, which contains `operations` operations. Write numbers must rise.
    pub fn push(&mut self, number: WriteNumber, command: Bytes, operations: usize) {
        debug_assert!(self.writes.back().is_none_or(|last| last.number < number));
        let weight = command.len() + REPLY_OVERHEAD * operations;
        self.weight += weight;
        self.share.set(self.weight);
        self.writes.push_back(Write { number, command, weight, submitted_at: Instant::now() });
    }

    /// Removes all writes up to and including `number`. Returns whether `number` itself was in flight.
    pub fn applied(&mut self, number: WriteNumber) -> bool {
        let mut found = false;
        while let Some(write) = self.writes.pop_front_if(|write| write.number <= number) {
            found = write.number == number;
            self.weight -= write.weight;
        }
        if self.writes.is_empty() {
            self.writes.shrink_to(IDLE_QUEUE_CAPACITY);
        }
        self.share.set(self.weight);
        found
    }

    /// Returns the oldest write and its age, if it has been in flight for at least `age_min`.
    pub fn older_than(&self, age_min: Duration) -> Option<(Bytes, Duration)> {
        let oldest = self.writes.front()?;
        let age = oldest.submitted_at.elapsed();
        (age >= age_min).then(|| (oldest.command.clone(), age))
    }

    /// Returns the number of the oldest write in flight.
    pub fn oldest(&self) -> Option<WriteNumber> {
        self.writes.front().map(|write| write.number)
    }

    /// Returns the number of the newest write in flight.
    pub fn newest(&self) -> Option<WriteNumber> {
        self.writes.back().map(|write| write.number)
    }

    /// Returns the encoded commands in order, so that they can be proposed again.
    pub fn commands(&self) -> impl Iterator<Item = Bytes> + '_ {
        self.writes.iter().map(|write| write.command.clone())
    }

    /// Returns the number of writes in flight.
    pub fn len(&self) -> usize {
        self.writes.len()
    }

    /// Returns whether no write is in flight.
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// Returns the estimated bytes of the writes and their replies.
    pub fn weight(&self) -> usize {
        self.weight
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn applying_a_write_removes_it_and_all_earlier_writes() {
        let mut in_flight = InFlight::default();
        for number in 1..=4 {
            in_flight.push(WriteNumber(number), Bytes::from_static(b"xy"), 0);
        }
        assert!(in_flight.applied(WriteNumber(2)));
        assert_eq!((in_flight.len(), in_flight.weight()), (2, 4));
        assert!(!in_flight.applied(WriteNumber(1)), "the write was already removed");
    }

    #[test]
    fn an_empty_list_frees_the_memory_of_a_burst() {
        let mut in_flight = InFlight::default();
        (1..=4096).for_each(|number| in_flight.push(WriteNumber(number), Bytes::new(), 1));
        in_flight.applied(WriteNumber(4096));
        assert!(in_flight.writes.capacity() <= IDLE_QUEUE_CAPACITY);
    }
}
