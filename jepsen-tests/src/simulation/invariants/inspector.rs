//! The inspector observes every applied entry on every member and checks the invariants against it.

use std::fmt;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use quorate_core::id::{MemberId, SessionId};
use quorate_core::operations::command::{CloseReason, Command, Operation};
use quorate_core::state::{Applied, State};
use quorate_state::local_state::ApplyObserver;

use super::agreement::Agreement;
use super::ephemerals;
use super::exactly_once::ExactlyOnce;
use super::expiry::Expiry;
use super::freshness::Freshness;
use super::imports::Imports;
use crate::simulation::incarnation::Incarnation;
use crate::simulation::violations::Violations;

/// The parent nodes under which simulated clients create ephemeral nodes.
pub const EPHEMERAL_PARENTS: [&str; 2] = ["/ephemerals", "/lock"];

/// Checks all invariants of one simulation. Cheap to clone.
#[derive(Clone)]
pub struct Inspector {
    invariants: Arc<Mutex<Invariants>>,
    violations: Violations,
    trace: crate::simulation::trace::Trace,
}

#[derive(Default)]
struct Invariants {
    agreement: Agreement,
    exactly_once: ExactlyOnce,
    expiry: Expiry,
    freshness: Freshness,
    imports: Imports,
    applies: u64,
}

impl fmt::Debug for Inspector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Inspector").finish_non_exhaustive()
    }
}

/// Observes the entries that one incarnation of a member applies.
#[derive(Debug)]
struct Observer {
    inspector: Inspector,
    incarnation: Incarnation,
    /// The last log index that this incarnation applied.
    at: Mutex<Option<u64>>,
}

impl Inspector {
    /// Creates an inspector that has not observed any entries.
    pub fn new(violations: Violations, trace: crate::simulation::trace::Trace) -> Inspector {
        Inspector { invariants: Arc::default(), violations, trace }
    }

    /// Returns the apply observer for one incarnation of a member.
    pub fn observer(&self, incarnation: Incarnation) -> Arc<dyn ApplyObserver> {
        Arc::new(Observer { inspector: self.clone(), incarnation, at: Mutex::default() })
    }

    /// Returns the highest index that any member has applied.
    pub fn highest_index(&self) -> u64 {
        self.invariants().agreement.highest()
    }

    /// Returns the number of applied log entries, summed over all members and restarts.
    pub fn applies(&self) -> u64 {
        self.invariants().applies
    }

    /// Returns the newest versions of the linked (remote) cluster's data that any member has imported.
    pub fn imports(&self) -> Imports {
        self.invariants().imports
    }

    /// Records a heartbeat response and checks the expiry invariant.
    pub fn heartbeat_acknowledged(&self, session: SessionId, sent_us: u64, timeout_us: u64) {
        let outcome = self.invariants().expiry.acknowledged(session, sent_us, timeout_us);
        self.violations.check("expiry", outcome);
    }

    /// Returns the lowest zxid that an operation starting now may observe.
    pub fn floor(&self) -> u64 {
        self.invariants().freshness.floor()
    }

    /// Records the response to a write. Reports a violation unless its `zxid` is above `floor`, the highest
    /// zxid that any client had seen when the write was sent.
    pub fn wrote(&self, floor: u64, zxid: u64) {
        let outcome = self.invariants().freshness.wrote(floor, zxid);
        self.violations.check("freshness", outcome);
    }

    /// Records the response to a linearizable read. Reports a violation if its `zxid` is below `floor`, the
    /// highest zxid that any client had seen when the read was sent.
    pub fn read(&self, floor: u64, zxid: u64) {
        let outcome = self.invariants().freshness.read(floor, zxid);
        self.violations.check("freshness", outcome);
    }

    fn invariants(&self) -> MutexGuard<'_, Invariants> {
        self.invariants.lock()
    }
}

impl ApplyObserver for Observer {
    fn command(&self, _: MemberId, index: u64, state: &State, command: &Command, applied: &Applied) {
        if !self.incarnation.is_alive() {
            return;
        }
        let inspector = &self.inspector;
        let mut invariants = inspector.invariants();
        // Check exactly-once and session expiry only on the first member that applies an entry. The agreement
        // invariant ensures that the other members reach the same state.
        if index > invariants.agreement.highest() {
            inspector.violations.check("exactly once", invariants.exactly_once.applied(command, applied));
            if let (Operation::CloseSession { reason: CloseReason::Expired { .. }, .. }, Some(session)) =
                (&command.operation, applied.ended_session)
            {
                let outcome = invariants.expiry.expired(session, inspector.trace.now_us());
                inspector.violations.check("expiry", outcome);
            }
        }
        drop(invariants);
        if applied.ended_session.is_some() {
            for parent in EPHEMERAL_PARENTS {
                inspector.violations.check("ephemerals", ephemerals::check(state, parent));
            }
        }
    }

    fn entry(&self, member: MemberId, state: &State, index: u64) {
        if !self.incarnation.is_alive() {
            return;
        }
        let inspector = &self.inspector;
        let before = self.at.lock().replace(index);
        if let Some(before) = before
            && index <= before
        {
            inspector
                .violations
                .violated("agreement", format!("member {member} applied index {index} after index {before}"));
        }
        let mut invariants = inspector.invariants();
        invariants.applies += 1;
        if index > invariants.agreement.highest() {
            inspector.violations.check("imports", invariants.imports.advance(Imports::of(state)));
        }
        let (zxid, digest) = (state.zxid(), state.digest());
        inspector.trace.note(format_args!("{member} applied {index} zxid {zxid} {:016x}", digest.0 as u64));
        inspector.violations.check("agreement", invariants.agreement.applied(member, index, zxid, digest));
    }
}
