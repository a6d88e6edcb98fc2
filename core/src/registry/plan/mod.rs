//! Plans the registry's changes. Each is a pure function from what was read to a transaction.
//!
//! The server and the SDK both change the registry, and differ only in how they read and write. Each has one helper
//! that commits a [`Plan`]. If the transaction fails because what was read is out of date, the helper reads and plans
//! again.

mod checks;
mod instances;
mod policies;

pub use self::checks::{find_check, is_state_change, with_check, with_check_states, without_check};
pub use self::instances::{
    Inheritance, Register, change_mode, deregister, keep_in_maintenance, no_instance, take_over, update,
};
pub use self::policies::{Expected, PolicyParts, remove_policy, set_policy, set_policy_parts};

use crate::error::ErrorKind;
use crate::operations::command::{MultiOperation, Operation};
use crate::tree::znode::CreateMode;

/// How often a change is planned before its conflict is reported to the caller.
pub const ATTEMPTS_MAX: usize = 8;

/// The ways in which a guarded write fails if another client was faster.
const CONFLICTS: &[ErrorKind] =
    &[ErrorKind::NoNode, ErrorKind::NodeExists, ErrorKind::BadVersion, ErrorKind::GuardFailed];

/// A transaction, and what to do if it fails.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    operation: Operation,
    /// The same change without its optional nodes.
    fallback: Option<Operation>,
    /// The ancestors that may be missing, outermost first, each with whether it is a container.
    parents: Vec<(String, bool)>,
    conflicts: &'static [ErrorKind],
}

impl Plan {
    /// Creates a plan that is out of date if `operation` fails with one of `conflicts`.
    pub fn new(operation: Operation, conflicts: &'static [ErrorKind]) -> Plan {
        Plan { operation, fallback: None, parents: Vec::new(), conflicts }
    }

    /// Returns the transaction.
    pub fn operation(&self) -> &Operation {
        &self.operation
    }

    /// Returns the transaction to write instead after `failure`, if there is one.
    pub fn fallback_after(&self, failure: ErrorKind) -> Option<&Operation> {
        // A client may be allowed to write its instance, but not to create or delete other nodes.
        self.fallback.as_ref().filter(|_| matches!(failure, ErrorKind::NoAuth | ErrorKind::QuotaExceeded))
    }

    /// Returns whether the change should be planned again after `failure`.
    pub fn is_conflict(&self, failure: ErrorKind) -> bool {
        self.conflicts.contains(&failure)
    }

    /// Returns the nodes to create after `failure`, before the next attempt. Some may exist already.
    pub fn parents_after(&self, failure: ErrorKind) -> Vec<(String, CreateMode)> {
        if failure == ErrorKind::NoNode { with_modes(&self.parents) } else { Vec::new() }
    }

    /// Creates the `missing` ancestors of a new node in its own transaction, so that no client sees a new service
    /// without its first instance.
    pub fn with_parents(mut self, missing: &[(String, bool)]) -> Plan {
        self.parents.clear();
        if let Operation::Create(node) = &self.operation
            && !missing.is_empty()
        {
            let parents =
                with_modes(missing).into_iter().map(|(path, mode)| MultiOperation::create(path, None, mode));
            self.operation =
                Operation::Multi(parents.chain([MultiOperation::Create(node.clone())]).collect());
        }
        self
    }

    /// Adds an ephemeral node at `path` to a registration, if ACLs and quotas allow it. An expiry deletes both nodes and
    /// a deregistration only the instance's, so the registrant can tell the two apart.
    pub fn with_owner_marker(self, path: &str) -> Plan {
        let mut operations = match &self.operation {
            Operation::Create(node) => vec![MultiOperation::Create(node.clone())],
            Operation::Multi(operations) => operations.clone(),
            _ => return self,
        };
        operations.push(MultiOperation::create(path.into(), None, CreateMode::Ephemeral));
        Plan { operation: Operation::Multi(operations), fallback: Some(self.operation), ..self }
    }
}

/// Returns the mode in which to create each of a service's [parents](super::ServiceName::parents).
pub fn with_modes(parents: &[(String, bool)]) -> Vec<(String, CreateMode)> {
    let mode = |is_container| if is_container { CreateMode::Container } else { CreateMode::Persistent };
    parents.iter().map(|(path, is_container)| (path.clone(), mode(*is_container))).collect()
}
