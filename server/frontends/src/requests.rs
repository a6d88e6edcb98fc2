//! Counts requests by door, method and outcome, for `quorate_requests_total`.
//!
//! The outcome is gRPC's code in every protocol: `unavailable` and `internal` are failures, and `cancelled` is a client that
//! gave up a call or has ended a stream. The grpc door counts its calls in [`crate::grpc::counting`].

use prometheus::{IntCounter, IntCounterVec};
use quorate_core::error::Error;
use quorate_proto::convert::errors::{code, name_of};

use quorate_coordination::outbox::Outgoing;
use quorate_runtime::metrics::Metrics;

/// Counts what the clients of one door's sessions are answered.
#[derive(Clone, Debug)]
pub struct Answers {
    door: &'static str,
    all: IntCounterVec,
    /// Reads and writes that were done, at hand: they are most of all.
    done: [IntCounter; 2],
}

impl Answers {
    /// At this door.
    pub fn new(metrics: &Metrics, door: &'static str) -> Answers {
        let all = metrics.requests.clone();
        let done = ["read", "write"].map(|method| all.with_label_values(&[door, method, "ok"]));
        Answers { door, all, done }
    }

    /// Counts a message to a client, if it is an answer.
    pub fn note(&self, outgoing: &Outgoing) {
        let [read, write] = &self.done;
        let (done, method, refusal) = match outgoing {
            Outgoing::Read { reply, .. } => (read, "read", reply.result.as_ref().err()),
            Outgoing::Write { reply, .. } => (write, "write", reply.result.as_ref().err()),
            Outgoing::Event(_) | Outgoing::Heartbeat { .. } => return,
        };
        match refusal {
            None => done.inc(),
            Some(Error { kind, .. }) => {
                self.all.with_label_values(&[self.door, method, name_of(code(*kind))]).inc();
            }
        }
    }
}
