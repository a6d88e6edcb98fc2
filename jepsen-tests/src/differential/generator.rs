//! Generates the random client actions (steps) of a differential test, from a seed and from ZooKeeper's
//! responses so far.
//!
//! The following requests are never generated, because no client can rely on their responses or because
//! Quorate deliberately differs from ZooKeeper:
//! - an auth request pipelined after other requests, because ZooKeeper may respond to it first;
//! - any request pipelined after one that closes the connection;
//! - a delete below a container node, because each server removes the empty container on its own timer;
//! - a watch on an invalid path, which ZooKeeper registers and Quorate rejects;
//! - a setWatches for nodes that the client may not read, for which only ZooKeeper sends events;
//! - a reconnect with a wrong password while the session is still connected, because only ZooKeeper then
//!   closes the existing connection;
//! - an ACL with permission bits beyond the five defined ones, which ZooKeeper keeps and Quorate drops;
//! - a sync with a null path, which ZooKeeper echoes and Quorate rejects;
//! - any request pipelined after a setACL, because ZooKeeper may still apply the old ACL to it;
//! - a getAllChildrenNumber of "", because ZooKeeper counts the root among its own children;
//! - a read of the data in /zookeeper/config, which lists the servers.

use std::collections::VecDeque;

use quorate_testing::zookeeper::jute::Writer;

use super::driver::{Item, SLOTS};
use super::request::{Field, Request, code};

/// One action of a client.
#[derive(Clone, Debug)]
pub enum Step {
    /// Opens a new session.
    Open {
        /// The index of the simulated client that opens the session.
        slot: usize,
        /// The requested session timeout.
        timeout_ms: i32,
        /// Whether the connect request includes the optional `readOnly` byte.
        with_read_only: bool,
    },
    /// Resumes a session on a new connection, even if an older connection is still open.
    Resume {
        /// The index of the simulated client that resumes its session.
        slot: usize,
        /// Whether to send a wrong session password.
        wrong_password: bool,
    },
    /// Drops the connection without closing the session.
    Drop {
        /// The index of the simulated client that drops its connection.
        slot: usize,
    },
    /// Sends pipelined requests.
    Batch {
        /// The index of the simulated client that sends the requests.
        slot: usize,
        /// The requests, in the order in which they are sent.
        requests: Vec<Request>,
    },
}

impl Step {
    /// Returns the index of the simulated client that performs this step.
    pub fn slot(&self) -> usize {
        match self {
            Step::Open { slot, .. }
            | Step::Resume { slot, .. }
            | Step::Drop { slot }
            | Step::Batch { slot, .. } => *slot,
        }
    }

    /// Returns true if the step closes its session.
    pub fn ends_session(&self) -> bool {
        matches!(self, Step::Batch { requests, .. } if requests.last() == Some(&Request::close()))
    }
}

impl std::fmt::Display for Step {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Step::Open { slot, timeout_ms, .. } => write!(f, "{slot}: open, timeout {timeout_ms}"),
            Step::Resume { slot, wrong_password } => {
                let with = if *wrong_password { " with a wrong password" } else { "" };
                write!(f, "{slot}: resume{with}")
            }
            Step::Drop { slot } => write!(f, "{slot}: drop connection"),
            Step::Batch { slot, requests } => {
                write!(f, "{slot}: ")?;
                let texts: Vec<&str> = requests.iter().map(|request| request.text.as_str()).collect();
                f.write_str(&texts.join(" | "))
            }
        }
    }
}

impl Request {
    /// Returns true if the server closes the connection after responding to this request.
    pub fn ends_connection(&self) -> bool {
        self.code == code::CLOSE_SESSION || self.text.starts_with("fatal ")
    }
}

/// Generates the random steps of one test case.
pub struct Generator {
    pub(super) random: fastrand::Rng,
    /// Recently created paths that end in a sequence number.
    pub(super) sequential_paths: VecDeque<String>,
    pub(super) is_3_9: bool,
    /// Whether this test case creates nodes whose ACL denies reads to some clients. This is true for half of
    /// the test cases. It is always false with ZooKeeper 3.8, which reveals the Stat of such a node to every
    /// client.
    ///
    /// If true, the test case sends no setWatches requests. ZooKeeper would respond with events for
    /// unreadable nodes, and Quorate would not.
    pub(super) has_unreadable_nodes: bool,
    /// Set while generating a multi request. Null fields are then avoided, because ZooKeeper's decoder fails
    /// on them in implementation-specific ways.
    pub(super) is_in_multi: bool,
}

impl Generator {
    /// Creates the generator for test case number `test_case`. `is_3_9` is true for ZooKeeper 3.9 or later.
    ///
    /// If `is_3_9` is false, the generator avoids the requests that ZooKeeper 3.8 handles differently. That
    /// version:
    /// - does not support watcher types 4 and 5 in removeWatches;
    /// - validates the create flags in a multi later than 3.9 does;
    /// - returns a plain create response for a create2 in a multi;
    /// - finds a recursive watch when asked about the watches of a node below the watched path;
    /// - uses up a zxid for a write that it could not decode;
    /// - replaces a persistent watch with a one-shot watch on the same path;
    /// - stops responding after a check request outside a multi.
    pub fn new(seed: u64, test_case: u64, is_3_9: bool) -> Generator {
        let random = fastrand::Rng::with_seed(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ test_case);
        Generator {
            random,
            sequential_paths: VecDeque::new(),
            is_3_9,
            has_unreadable_nodes: is_3_9 && test_case % 2 == 1,
            is_in_multi: false,
        }
    }

    /// Returns the next random client action. `states` holds `(is_connected, has_session)` for each simulated
    /// client.
    pub fn next(&mut self, states: &[(bool, bool)]) -> Step {
        let slot = self.random.usize(..SLOTS);
        match states[slot] {
            (_, false) => {
                let timeouts = [40_000, 40_000, 40_000, 60_000, i32::MAX, 30_000];
                let timeout_ms = timeouts[self.random.usize(..timeouts.len())];
                Step::Open { slot, timeout_ms, with_read_only: self.random.u8(..4) > 0 }
            }
            (false, true) => Step::Resume { slot, wrong_password: self.random.u8(..20) == 0 },
            (true, true) => match self.random.u8(..100) {
                0..5 => Step::Drop { slot },
                5..7 => Step::Resume { slot, wrong_password: false },
                7..9 => Step::Batch { slot, requests: vec![Request::close()] },
                9..13 => Step::Batch { slot, requests: vec![self.auth()] },
                13..15 => Step::Batch { slot, requests: vec![self.fatal()] },
                15..24 if !self.has_unreadable_nodes => {
                    Step::Batch { slot, requests: vec![self.set_watches()] }
                }
                _ => {
                    let count = 1 + self.random.usize(..8);
                    let mut requests: Vec<Request> = (0..count).map(|_| self.request()).collect();
                    let acl = requests.iter().position(|request| request.code == code::SET_ACL);
                    requests.truncate(acl.map_or(count, |acl| acl + 1));
                    Step::Batch { slot, requests }
                }
            },
        }
    }

    /// Remembers the paths of newly created sequential nodes from the replies in `items`, so that later
    /// requests can refer to these nodes.
    pub fn learn(&mut self, items: &[Item]) {
        for item in items {
            let Item::Reply { fields, .. } = item else { continue };
            if let Some(Field::Text(path)) = fields.first()
                && path.ends_with(|last: char| last.is_ascii_digit())
            {
                self.sequential_paths.push_back(path.clone());
                if self.sequential_paths.len() > 12 {
                    self.sequential_paths.pop_front();
                }
            }
        }
    }

    /// Returns the requests that reset the root node's ACL and data to their initial values.
    pub fn reset_root(&self) -> Vec<Request> {
        let mut acl = Writer::default();
        acl.text("/").int(1).int(31).text("world").text("anyone").int(-1);
        let mut data = Writer::default();
        data.text("/").bytes(Some(b"")).int(-1);
        vec![
            Request::new(code::SET_ACL, &acl, "setACL / open".into()),
            Request::new(code::SET_DATA, &data, "set /".into()),
        ]
    }
}
