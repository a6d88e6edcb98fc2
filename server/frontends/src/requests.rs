//! Counts requests by frontend, method and outcome, for `quorate_requests_total`.
//!
//! The outcome is a gRPC status code in every protocol. `unavailable` and `internal` are server failures, and
//! `cancelled` means that the client abandoned a call or closed a stream. gRPC calls are counted in
//! [`crate::grpc::request_metrics`].

use prometheus::{IntCounter, IntCounterVec};
use quorate_core::error::Error;
use quorate_proto::convert::errors::{code, name_of};

use quorate_coordination::outbox::Outgoing;
use quorate_runtime::metrics::Metrics;

/// Counts the responses that one frontend sends on its sessions.
#[derive(Clone, Debug)]
pub struct Answers {
    door: &'static str,
    all: IntCounterVec,
    /// Cached counters for successful reads and writes, which avoids a label lookup in the common case.
    done: [IntCounter; 2],
}

impl Answers {
    /// Creates the counters, labelled with the frontend's name.
    pub fn new(metrics: &Metrics, door: &'static str) -> Answers {
        let all = metrics.requests.clone();
        let done = ["read", "write"].map(|method| all.with_label_values(&[door, method, "ok"]));
        Answers { door, all, done }
    }

    /// Counts `outgoing` if it is a response to a read or write. Events and heartbeats are ignored.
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
