//! A command on its way to the log, and the conditions under which it must not get there.
//!
//! A session's writes are numbered, so a late copy is harmless. A write without a session has no such protection:
//! if it were appended long after its caller was told of a failure, it could overwrite newer data.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use quorate_core::injected_bugs::{InjectedBug, is_injected};
use tokio::time::Instant;

/// An encoded command that has not been appended to the log yet.
#[derive(Clone, Debug)]
pub struct Proposal {
    /// The encoded command.
    pub command: Bytes,
    /// When the command may be appended at the latest. `None` if it never expires.
    pub deadline: Option<Instant>,
    caller: Option<Weak<()>>,
}

/// Withdraws all copies of a proposal on this member when it is dropped.
#[derive(Debug)]
pub struct ProposalGuard {
    _caller: Arc<()>,
}

impl Proposal {
    /// Creates a proposal that no caller on this member can withdraw.
    pub fn new(command: Bytes, deadline: Option<Instant>) -> Proposal {
        Proposal { command, deadline, caller: None }
    }

    /// Creates a proposal that is valid until `deadline`, and only while the guard lives.
    pub fn guarded(command: Bytes, deadline: Instant) -> (Proposal, ProposalGuard) {
        let caller = Arc::new(());
        let proposal = Proposal { command, deadline: Some(deadline), caller: Some(Arc::downgrade(&caller)) };
        (proposal, ProposalGuard { _caller: caller })
    }

    /// Returns whether the command may still be forwarded or appended.
    pub fn is_valid(&self, now: Instant) -> bool {
        let is_in_time = self.deadline.is_none_or(|deadline| now < deadline);
        let is_awaited = || self.caller.as_ref().is_none_or(|caller| caller.strong_count() > 0);
        (is_in_time && is_awaited()) || is_injected(InjectedBug::FailedWritesStayQueued)
    }
}

impl From<Bytes> for Proposal {
    fn from(command: Bytes) -> Proposal {
        Proposal::new(command, None)
    }
}
