//! Counts requests by frontend, method and outcome, for `quorate_requests_total`.
//!
//! The outcome is a gRPC status code in every protocol. `unavailable` and `internal` are server failures, and
//! `cancelled` means that the client abandoned a call or closed a stream. gRPC calls are counted in
//! `quorate_grpc::request_metrics`.

use prometheus::{IntCounter, IntCounterVec};
use quorate_core::error::Error;
use quorate_proto::convert::errors::{code, name_of};

use quorate_coordination::outbox::Outgoing;
use quorate_runtime::metrics::Metrics;

/// Counts the responses that one frontend sends on its sessions.
#[derive(Clone, Debug)]
pub struct ResponseCounters {
    frontend: &'static str,
    all: IntCounterVec,
    /// The counters of successful reads and successful writes. They are cached here so that the common case
    /// needs no lookup by label.
    succeeded: [IntCounter; 2],
}

impl ResponseCounters {
    /// Creates the counters, labelled with the frontend's name.
    pub fn new(metrics: &Metrics, frontend: &'static str) -> ResponseCounters {
        let all = metrics.requests.clone();
        let succeeded = ["read", "write"].map(|method| all.with_label_values(&[frontend, method, "ok"]));
        ResponseCounters { frontend, all, succeeded }
    }

    /// Counts `outgoing` if it is a response to a read or write. Events and heartbeats are ignored.
    pub fn record(&self, outgoing: &Outgoing) {
        let [read, write] = &self.succeeded;
        let (succeeded, method, failure) = match outgoing {
            Outgoing::Read { reply, .. } => (read, "read", reply.result.as_ref().err()),
            Outgoing::SharedRead { .. } => (read, "read", None),
            Outgoing::Write { reply, .. } => (write, "write", reply.result.as_ref().err()),
            Outgoing::Event(_) | Outgoing::Heartbeat { .. } => return,
        };
        match failure {
            None => succeeded.inc(),
            Some(Error { kind, .. }) => {
                self.all.with_label_values(&[self.frontend, method, name_of(code(*kind))]).inc();
            }
        }
    }
}
