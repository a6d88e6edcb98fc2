//! Builds histories entry by entry for the checker tests.

use std::time::Duration;

use jepsen_tests::checkers::{Checker, Verdict};
use jepsen_tests::history::{Entry, History, Kind, NEMESIS, Operation, Process};

/// A history under construction; every entry comes 1 ms after the one before.
#[derive(Default)]
pub struct HistoryBuilder(pub History);

impl HistoryBuilder {
    pub fn entry(
        mut self,
        process: Process,
        kind: Kind,
        operation: Operation,
        zxid: Option<u64>,
    ) -> HistoryBuilder {
        let time_us = self.0.entries.last().map_or(0, |last| last.time_us + 1000);
        self.0.entries.push(Entry { time_us, process, kind, operation, zxid, error: None });
        self
    }

    pub fn invoke(self, process: Process, operation: Operation) -> HistoryBuilder {
        self.entry(process, Kind::Invoke, operation, None)
    }

    pub fn ok(self, process: Process, operation: Operation) -> HistoryBuilder {
        self.entry(process, Kind::Ok, operation, None)
    }

    pub fn ok_at(self, process: Process, zxid: u64, operation: Operation) -> HistoryBuilder {
        self.entry(process, Kind::Ok, operation, Some(zxid))
    }

    pub fn info(self, process: Process, operation: Operation) -> HistoryBuilder {
        self.entry(process, Kind::Info, operation, None)
    }

    pub fn fail(self, process: Process, operation: Operation) -> HistoryBuilder {
        self.entry(process, Kind::Fail, operation, None)
    }

    /// Appends a `Stop` entry, which marks when the clients are signalled to stop, and advances the clock by
    /// `time`.
    pub fn stop_and_wait(self, time: Duration) -> HistoryBuilder {
        let mut history = self.entry(NEMESIS, Kind::Info, Operation::Stop, None);
        history.0.entries.last_mut().expect("an entry was just appended").time_us += time.as_micros() as u64;
        history
    }

    /// Appends an invocation and its successful completion, with no concurrent operation between them.
    pub fn sequential(
        self,
        process: Process,
        invocation: Operation,
        completion: Operation,
    ) -> HistoryBuilder {
        self.invoke(process, invocation).ok(process, completion)
    }

    pub fn verdict(&self, checker: impl Checker) -> Verdict {
        checker.check(&self.0)
    }

    pub fn is_valid(&self, checker: impl Checker) {
        let verdict = self.verdict(checker);
        assert!(verdict.is_valid(), "{verdict:?}");
    }

    pub fn is_rejected(&self, checker: impl Checker, because: &str) {
        match self.verdict(checker) {
            Verdict::Invalid { anomalies } => {
                assert!(anomalies.iter().any(|anomaly| anomaly.what.contains(because)), "{anomalies:?}");
            }
            other => panic!("not rejected: {other:?}"),
        }
    }

    pub fn is_unknown(&self, checker: impl Checker) {
        let verdict = self.verdict(checker);
        assert!(matches!(verdict, Verdict::Unknown { .. }), "{verdict:?}");
    }
}
