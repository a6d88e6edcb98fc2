//! Limits that a member checks before a request reaches the log.
//!
//! Every log entry must be loadable after a restart, so all relevant sizes are validated here, with an error
//! that names the field and the limit. Limits that the state machine enforces are replicated settings in
//! [`quorate_core`].

use quorate_core::error::{Error, ErrorKind};
use quorate_core::kv::layout;
use quorate_core::operations::command::Operation;
use quorate_core::operations::description::Steps;
use quorate_core::operations::step::{Effect, Extent, Rights, Step};

use crate::acl_ids;
use crate::check_targets::CheckTargets;

/// One member's admission limits. All members should be configured with the same values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum size of a znode's data, in bytes.
    pub znode_bytes: usize,
    /// Maximum encoded size of a request or transaction, in bytes.
    pub request_bytes: usize,
    /// Maximum number of operations in a gRPC transaction. A ZooKeeper multi is limited only by its bytes.
    pub transaction_operations: usize,
    /// Maximum length of a path, in bytes.
    pub path_bytes: usize,
    /// Maximum number of components in a path.
    pub path_depth: usize,
    /// Maximum number of entries in an ACL.
    pub acl_entries: usize,
    /// Shortest session timeout granted.
    pub session_timeout_min_ms: u32,
    /// Longest session timeout granted.
    pub session_timeout_max_ms: u32,
    /// Maximum number of in-flight writes per session.
    pub session_writes: usize,
    /// Maximum size of a session's in-flight writes and their replies, in bytes.
    pub session_write_bytes: usize,
    /// The addresses that health checks may connect to.
    pub check_targets: CheckTargets,
    /// Whether a client needs a role to perform administrative operations. If set, this member lets only the
    /// `admin` role change roles, quotas and links to other clusters. The member makes this check itself, so
    /// it also applies at old cluster versions whose state machine does not check roles.
    pub requires_roles: bool,
}

/// Maximum length of a sequential node's suffix: ten digits and a sign.
const COUNTER_BYTES: usize = 11;

/// The largest number of nodes that a client may ask one recursive delete to remove. It is limited because
/// the delete is a single transaction, which blocks other writes while it is applied.
const DELETE_LIMIT_MAX: u32 = 100_000;

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            znode_bytes: 1 << 20,
            request_bytes: 4 << 20,
            transaction_operations: 10_000,
            path_bytes: 4096,
            path_depth: 256,
            acl_entries: 64,
            session_timeout_min_ms: 4_000,
            session_timeout_max_ms: 40_000,
            session_writes: 4096,
            session_write_bytes: 8 << 20,
            check_targets: CheckTargets::Standard { with_loopback: true },
            requires_roles: false,
        }
    }
}

impl Limits {
    /// Clamps a session timeout into the granted range.
    pub fn session_timeout_ms(&self, requested: u32) -> u32 {
        requested.clamp(self.session_timeout_min_ms, self.session_timeout_max_ms)
    }

    /// Rejects a write that exceeds a limit.
    ///
    /// # Errors
    /// `TooLarge` or `BadArguments`, naming the field and the limit.
    pub fn check(&self, operation: &Operation) -> Result<(), Error> {
        let steps = operation.steps();
        if let Steps::Bulk(parts) = steps {
            self.check_operations(parts.len())?;
        }
        steps.check(|step| self.check_step(step))
    }

    /// Rejects a transaction with too many operations. Frontends call this before they decode the operations.
    pub fn check_operations(&self, count: usize) -> Result<(), Error> {
        if count > self.transaction_operations {
            return Err(too_many_operations(count, self.transaction_operations));
        }
        Ok(())
    }

    /// Rejects a path that is too long or too deep. The state machine validates its syntax.
    pub fn check_path(&self, path: &str) -> Result<(), Error> {
        self.check_path_length(path.len())?;
        let depth = path.bytes().filter(|byte| *byte == b'/').count();
        if depth > self.path_depth {
            return Err(too_large("the path has too many elements", depth, self.path_depth));
        }
        Ok(())
    }

    /// Rejects a path that exceeds the limits or is malformed.
    pub fn validate_path(&self, path: &str) -> Result<(), Error> {
        self.check_path(path)?;
        quorate_core::tree::path::validate(path)
    }

    /// Rejects an encoded command that exceeds the request size limit.
    pub fn check_encoded(&self, bytes: usize) -> Result<(), Error> {
        if bytes > self.request_bytes {
            return Err(request_too_large(bytes, self.request_bytes));
        }
        Ok(())
    }

    fn check_step(
        &self,
        Step { path, extent, rights, effect, data, acl, .. }: Step<'_>,
    ) -> Result<(), Error> {
        match extent {
            Extent::Subtree { limit } if limit > DELETE_LIMIT_MAX => {
                return Err(too_large("limit", limit, DELETE_LIMIT_MAX as usize));
            }
            // The key's metadata nodes must be within the limits too, or a backup could not be restored.
            Extent::Key if effect == Effect::Grow => self.check_path(&format!("{path}/{}", layout::DELAY))?,
            Extent::Node | Extent::Subtree { .. } | Extent::Key | Extent::KeyPrefix => {
                self.check_path(path)?
            }
            Extent::Sequential => {
                self.check_path(path)?;
                self.check_path_length(path.len() + COUNTER_BYTES)?;
            }
        }
        self.check_acl(acl.len())?;
        // A copy keeps the ids that its source has accepted.
        if rights != Rights::Bulk {
            acl_ids::check(acl)?;
        }
        self.check_data(data.map_or(0, <[u8]>::len))
    }

    fn check_path_length(&self, bytes: usize) -> Result<(), Error> {
        if bytes > self.path_bytes {
            return Err(too_large("the path has too many bytes", bytes, self.path_bytes));
        }
        Ok(())
    }

    fn check_data(&self, bytes: usize) -> Result<(), Error> {
        if bytes > self.znode_bytes {
            return Err(too_large(
                "the node's data has more bytes than the znode_bytes limit",
                bytes,
                self.znode_bytes,
            ));
        }
        Ok(())
    }

    fn check_acl(&self, entries: usize) -> Result<(), Error> {
        if entries > self.acl_entries {
            return Err(too_large("the ACL has too many entries", entries, self.acl_entries));
        }
        Ok(())
    }
}

/// Returns the error for a transaction that exceeds the `transaction_operations` limit.
pub fn too_many_operations(count: usize, limit: usize) -> Error {
    too_large("the transaction has more operations than the transaction_operations limit", count, limit)
}

/// Returns the error for a request that exceeds the `request_bytes` limit.
pub fn request_too_large(bytes: impl std::fmt::Display, limit: usize) -> Error {
    too_large("the request has more bytes than the request_bytes limit", bytes, limit)
}

/// Returns a `TooLarge` error that names the field, its size and its limit.
pub fn too_large(field: &str, found: impl std::fmt::Display, limit: usize) -> Error {
    Error::new(ErrorKind::TooLarge, format!("{field}: got {found}, but at most {limit} are allowed"))
}

#[cfg(test)]
mod tests {
    use quorate_core::operations::command::{Guard, MultiOperation};

    use super::*;

    #[test]
    fn the_path_of_a_guard_has_the_limits_of_any_other() {
        let guard = MultiOperation::Guard(Guard::Absent { path: "/a".repeat(257) });
        let checked = Limits::default().check(&Operation::Multi(vec![guard]));
        assert_eq!(checked.map_err(|error| error.kind), Err(ErrorKind::TooLarge));
    }
}
