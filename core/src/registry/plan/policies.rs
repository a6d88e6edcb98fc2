//! Plans the changes to a service's policy.
//!
//! A change to any part also writes the policy's own node, so that node's version covers the whole policy.

use bytes::Bytes;

use super::{CONFLICTS, Plan};
use crate::error::{Error, ErrorKind};
use crate::id::Zxid;
use crate::operations::command::{Guard, MultiOperation, Operation};
use crate::registry::routes::{self, PolicyChild, Route};
use crate::registry::{KeyOptions, Policy, ServiceIdentity, ServiceName, identity};

/// The number of znodes of a policy: its own, its routes, its key options and its identity.
const POLICY_NODES: u32 = 4;

/// The parts of a policy that have znodes of their own. A part that is `None` stays as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PolicyParts {
    /// The routes. An empty list removes them.
    pub routes: Option<Vec<Route>>,
    /// The options for keys.
    pub keys: Option<KeyOptions>,
    /// The identity. `Some(None)` removes it.
    pub identity: Option<Option<ServiceIdentity>>,
}

impl PolicyParts {
    /// Checks that the parts are within their limits.
    ///
    /// # Errors
    /// `BadArguments` or `TooLarge`, naming the field and the limit.
    pub fn validate(&self) -> Result<(), Error> {
        routes::validate(self.routes.as_deref().unwrap_or_default())?;
        self.keys.as_ref().map_or(Ok(()), KeyOptions::validate)
    }

    fn children(&self, service: &ServiceName) -> Vec<PolicyChild> {
        let routes = self.routes.as_ref().map(|routes| routes::child(service, routes));
        let identity = self.identity.as_ref().map(|identity| identity::child(service, identity.as_ref()));
        let keys = self.keys.map(|keys| (service.keys_path(), keys.encode()));
        [routes, identity, keys].into_iter().flatten().collect()
    }
}

/// The policy that a caller expects to replace.
///
/// The transaction checks this rather than the planner, so that a caller without permission learns nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    /// Any policy, or none.
    Any,
    /// None. Otherwise the transaction fails with `NodeExists`.
    Absent,
    /// This version. Otherwise the transaction fails with `BadVersion` or `NoNode`.
    Version(i32),
    /// The one that this transaction wrote. Otherwise the transaction fails with `GuardFailed`. Unlike a version, this
    /// notices a policy that was removed and set again.
    Modified(Zxid),
}

/// Plans to store a valid `policy` with its valid `parts`. `exists` tells which of their nodes were found.
pub fn set_policy(
    service: &ServiceName,
    policy: &Policy,
    parts: &PolicyParts,
    expected: Expected,
    exists: impl Fn(&str) -> bool,
) -> Plan {
    let replace = |version| transaction(replacement(service, policy.encode(), version, parts, &exists));
    let create = || transaction(routes::creation(service, policy.encode(), &parts.children(service)));
    let with_parents = |plan| Plan { parents: service.parents(), ..plan };
    match (expected, exists(&service.policy_path())) {
        (Expected::Any, true) => with_parents(Plan::new(replace(-1), CONFLICTS)),
        (Expected::Any, false) => with_parents(Plan::new(create(), CONFLICTS)),
        (Expected::Absent, _) => with_parents(Plan::new(create(), &[ErrorKind::NoNode])),
        // These two errors concern the parts, which the caller's expectation does not cover.
        (Expected::Version(version), true) => {
            Plan::new(replace(version), &[ErrorKind::NoNode, ErrorKind::NodeExists])
        }
        (Expected::Version(version), false) => Plan::new(replace(version), &[ErrorKind::NodeExists]),
        (Expected::Modified(zxid), _) => {
            let mut operations = replacement(service, policy.encode(), -1, parts, &exists);
            operations
                .insert(0, MultiOperation::Guard(Guard::Modified { path: service.policy_path(), zxid }));
            Plan::new(Operation::Multi(operations), &[ErrorKind::NoNode, ErrorKind::NodeExists])
        }
    }
}

/// Plans to store valid `parts`, and to keep the policy itself. `stored` is the data and version of its node, without
/// which the default policy is created.
pub fn set_policy_parts(
    service: &ServiceName,
    parts: &PolicyParts,
    stored: Option<(Bytes, i32)>,
    exists: impl Fn(&str) -> bool,
) -> Plan {
    match stored {
        Some((data, version)) => {
            Plan::new(transaction(replacement(service, data, version, parts, exists)), CONFLICTS)
        }
        None => set_policy(service, &Policy::default(), parts, Expected::Any, |_| false),
    }
}

/// Plans to remove a policy, if it has the given `version`. `has_parts` is whether its node has children.
pub fn remove_policy(service: &ServiceName, version: Option<i32>, has_parts: bool) -> Plan {
    let path = service.policy_path();
    let version = version.unwrap_or(-1);
    match has_parts {
        true => Plan::new(Operation::DeleteRecursive { path, version, limit: POLICY_NODES }, &[]),
        false => Plan::new(Operation::Delete { path, version }, &[ErrorKind::NotEmpty]),
    }
}

fn replacement(
    service: &ServiceName,
    policy: Bytes,
    version: i32,
    parts: &PolicyParts,
    exists: impl Fn(&str) -> bool,
) -> Vec<MultiOperation> {
    let mut operations =
        vec![MultiOperation::SetData { path: service.policy_path(), data: Some(policy), version }];
    for (path, data) in parts.children(service) {
        operations.push(match (data, exists(&path)) {
            (Some(data), true) => MultiOperation::SetData { path, data: Some(data), version: -1 },
            (Some(data), false) => routes::create(path, data),
            (None, true) => MultiOperation::Delete { path, version: -1 },
            (None, false) => continue,
        });
    }
    operations
}

/// Uses a multi only for several operations, so that the audit log shows a plain write as one.
fn transaction(operations: Vec<MultiOperation>) -> Operation {
    match &operations[..] {
        [MultiOperation::Create(create)] => Operation::Create(create.clone()),
        [MultiOperation::SetData { path, data, version }] => {
            Operation::SetData { path: path.clone(), data: data.clone(), version: *version }
        }
        _ => Operation::Multi(operations),
    }
}
