//! A session's numbered writes, from submission until they have applied on this member.
//!
//! They are kept encoded and in the order of their numbers, to propose them again after a leader change or a
//! broken connection between members. Apply recognises repeated numbers and refuses gaps, so sending a write
//! too often is harmless, and a missing one is noticed.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_core::id::WriteNumber;

/// The writes of one attached session that have not applied here yet.
#[derive(Debug, Default)]
pub struct InFlight {
    writes: VecDeque<Write>,
    weight: usize,
}

/// A write, and the weight of it and its answer.
type Write = (WriteNumber, Bytes, usize);

/// What an operation's answer weighs, at most, beside what the operation itself brought.
const ANSWER_BYTES: usize = 256;

impl InFlight {
    /// Adds the next write, of so many operations. Numbers grow by one.
    pub fn push(&mut self, number: WriteNumber, command: Bytes, operations: usize) {
        debug_assert!(self.writes.back().is_none_or(|(last, _, _)| last.next() == number));
        let weight = command.len() + ANSWER_BYTES * operations;
        self.weight += weight;
        self.writes.push_back((number, command, weight));
    }

    /// Forgets all writes up to `number`; whether `number` itself was among them.
    pub fn applied(&mut self, number: WriteNumber) -> bool {
        let mut found = false;
        while let Some((first, _, weight)) = self.writes.front() {
            if *first > number {
                break;
            }
            found = *first == number;
            self.weight -= weight;
            self.writes.pop_front();
        }
        found
    }

    /// The first and the last of them.
    pub fn ends(&self) -> Option<(WriteNumber, WriteNumber)> {
        Some((self.writes.front()?.0, self.writes.back()?.0))
    }

    /// All of them, in order, for proposing again.
    pub fn commands(&self) -> impl Iterator<Item = Bytes> + '_ {
        self.writes.iter().map(|(_, command, _)| command.clone())
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.writes.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// What they and their answers take.
    pub fn weight(&self) -> usize {
        self.weight
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_applied_write_is_forgotten_with_all_before_it() {
        let mut in_flight = InFlight::default();
        for number in 1..=4 {
            in_flight.push(WriteNumber(number), Bytes::from_static(b"xy"), 0);
        }
        assert!(in_flight.applied(WriteNumber(2)));
        assert_eq!((in_flight.len(), in_flight.weight()), (2, 4));
        assert!(!in_flight.applied(WriteNumber(1)), "a repeat finds nothing to forget");
    }
}
