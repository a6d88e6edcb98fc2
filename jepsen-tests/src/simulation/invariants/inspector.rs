//! The inspector observes every applied entry on every member and checks the invariants against it.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_core::command::{CloseReason, Command, Operation};
use quorate_core::id::{MemberId, SessionId};
use quorate_core::state::{Applied, State};
use quorate_state::local_state::ApplyObserver;

use super::agreement::Agreement;
use super::ephemerals;
use super::exactly_once::ExactlyOnce;
use super::expiry::Expiry;
use super::freshness::Freshness;
use super::imports::Imports;
use crate::simulation::life::Life;
use crate::simulation::verdicts::Verdicts;

/// The parent nodes under which simulated clients create ephemeral nodes.
pub const EPHEMERAL_PARENTS: [&str; 2] = ["/ephemerals", "/lock"];

/// Checks all invariants of one simulation. Cheap to clone.
#[derive(Clone)]
pub struct Inspector {
    rules: Arc<Mutex<Rules>>,
    verdicts: Verdicts,
    trace: crate::simulation::trace::Trace,
}

#[derive(Default)]
struct Rules {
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
    life: Life,
    /// The last log index that this incarnation applied.
    at: Mutex<Option<u64>>,
}

impl Inspector {
    /// Creates an inspector that has not observed any entries.
    pub fn new(verdicts: Verdicts, trace: crate::simulation::trace::Trace) -> Inspector {
        Inspector { rules: Arc::default(), verdicts, trace }
    }

    /// Returns the apply observer for one incarnation of a member.
    pub fn observer(&self, life: Life) -> Arc<dyn ApplyObserver> {
        Arc::new(Observer { inspector: self.clone(), life, at: Mutex::default() })
    }

    /// Returns the highest index that any member has applied.
    pub fn highest_index(&self) -> u64 {
        self.rules().agreement.highest()
    }

    /// Returns the number of applied log entries, summed over all members and restarts.
    pub fn applies(&self) -> u64 {
        self.rules().applies
    }

    /// Returns the newest versions that any member has imported.
    pub fn imports(&self) -> Imports {
        self.rules().imports
    }

    /// Records a heartbeat response and checks the expiry invariant.
    pub fn heartbeat_answered(&self, session: SessionId, sent_us: u64, timeout_us: u64) {
        let outcome = self.rules().expiry.answered(session, sent_us, timeout_us);
        self.verdicts.check("expiry", outcome);
    }

    /// Returns the lowest zxid that an operation starting now may observe.
    pub fn floor(&self) -> u64 {
        self.rules().freshness.floor()
    }

    /// Records a write response and checks the freshness invariant.
    pub fn wrote(&self, floor: u64, zxid: u64) {
        let outcome = self.rules().freshness.wrote(floor, zxid);
        self.verdicts.check("freshness", outcome);
    }

    /// Records the response to a linearizable read and checks the freshness invariant.
    pub fn read(&self, floor: u64, zxid: u64) {
        let outcome = self.rules().freshness.read(floor, zxid);
        self.verdicts.check("freshness", outcome);
    }

    fn rules(&self) -> MutexGuard<'_, Rules> {
        self.rules.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ApplyObserver for Observer {
    fn command(&self, _: MemberId, index: u64, state: &State, command: &Command, applied: &Applied) {
        if !self.life.is_alive() {
            return;
        }
        let inspector = &self.inspector;
        let mut rules = inspector.rules();
        // Check the ordering invariants once per entry, on the first member that applies it. The agreement
        // invariant covers the other members.
        if index > rules.agreement.highest() {
            inspector.verdicts.check("exactly once", rules.exactly_once.applied(command, applied));
            if let (Operation::CloseSession { reason: CloseReason::Expired { .. }, .. }, Some(session)) =
                (&command.operation, applied.ended_session)
            {
                let outcome = rules.expiry.expired(session, inspector.trace.now_us());
                inspector.verdicts.check("expiry", outcome);
            }
        }
        drop(rules);
        if applied.ended_session.is_some() {
            for parent in EPHEMERAL_PARENTS {
                inspector.verdicts.check("ephemerals", ephemerals::check(state, parent));
            }
        }
    }

    fn entry(&self, member: MemberId, state: &State, index: u64) {
        if !self.life.is_alive() {
            return;
        }
        let inspector = &self.inspector;
        let before = lock(&self.at).replace(index);
        if let Some(before) = before
            && index <= before
        {
            inspector
                .verdicts
                .violated("agreement", format!("member {member} applied index {index} after index {before}"));
        }
        let mut rules = inspector.rules();
        rules.applies += 1;
        if index > rules.agreement.highest() {
            inspector.verdicts.check("imports", rules.imports.advance(Imports::of(state)));
        }
        let (zxid, digest) = (state.zxid(), state.digest());
        inspector.trace.note(format_args!("{member} applied {index} zxid {zxid} {:016x}", digest.0 as u64));
        inspector.verdicts.check("agreement", rules.agreement.applied(member, index, zxid, digest));
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
