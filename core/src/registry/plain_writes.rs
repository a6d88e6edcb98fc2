//! Validates a plain write to the nodes below `/quorate` that store records, as their own API would.
//!
//! Readers skip a record that they cannot decode, so such a write would silently remove an instance or a policy. A
//! member runs these checks before it proposes a write; apply does not. Bulk writes are exempt, so that a restore brings
//! back whatever was stored.

use serde_json::Value;

use super::layout::{self, RegistryPath, classify};
use super::names::check_bytes;
use super::source::{self, SourceRecord};
use super::{Instance, KeyOptions, Policy, ServiceIdentity, configuration, routes, shards};
use crate::access::acl::{Identity, Permissions};
use crate::access::roles::{self, Line};
use crate::error::{Error, ErrorKind};
use crate::operations::command::Operation;
use crate::operations::reply::ReadResult;
use crate::operations::request::{ChildFields, ReadRequest};
use crate::operations::step::{Rights, Step};
use crate::state::{Caller, State};
use crate::tree::path::{excerpt, last_name, parent};

/// Has a node for each backup's progress.
const BACKUPS: &str = "/quorate/backups";

fn own_steps(operation: &Operation) -> impl Iterator<Item = Step<'_>> {
    operation.steps().filter(|step| step.path.starts_with("/quorate/") && step.is_client_write())
}

/// Returns whether [`check`] has anything to examine.
pub fn needs_check(operation: &Operation) -> bool {
    // A syncer tests its right to write with a version that no node has.
    let is_probe = matches!(operation, Operation::SetData { version: i32::MIN, .. });
    !is_probe && own_steps(operation).next().is_some()
}

/// Checks the writes of `operation` below `/quorate`.
///
/// # Errors
/// `BadArguments` or `TooLarge`, with the command that makes such a change.
pub fn check(state: &State, operation: &Operation, identities: &[Identity]) -> Result<(), Error> {
    for step in own_steps(operation) {
        // A revision has an open ACL, but a rollback makes it the value.
        if let Rights::Node(permission) = step.rights
            && [Permissions::WRITE, Permissions::ADMIN].contains(&permission)
            && state.value_denies(step.path, permission, identities)
        {
            let detail = format!("the ACL of {} also protects its revisions", excerpt(parent(step.path)));
            return Err(Error::new(ErrorKind::NoAuth, detail));
        }
        match step.data {
            Some(data) if parent(step.path) == configuration::ROOT => {
                check_value(state, operation, &step, data, identities)?;
            }
            Some(data) => check_record(&step, data)?,
            None if step.rights == Rights::Node(Permissions::DELETE) => check_deletion(state, step.path)?,
            None => {}
        }
    }
    Ok(())
}

fn check_record(step: &Step<'_>, data: &[u8]) -> Result<(), Error> {
    let path = step.path;
    let is_blank = is_blank_creation(step);
    let is_object = || serde_json::from_slice(data).is_ok_and(|value: Value| value.is_object());
    let (is_valid, command) = match classify(path) {
        RegistryPath::Instance(_, id) => {
            (Instance::decode(data).is_ok_and(|instance| instance.id == id), "service register")
        }
        RegistryPath::Unrecognized(service) if parent(path) == service.instances_path() => {
            (false, "service register")
        }
        RegistryPath::Unrecognized(service) if path == service.shards_path() => {
            (is_blank || shards::decode_count(data).is_some(), "delete --recursive")
        }
        RegistryPath::Policy(_) => (is_blank || Policy::decode(data).is_ok(), "service policy"),
        RegistryPath::Routes(_) => (routes::decode(data).is_ok(), "service policy"),
        RegistryPath::Keys(_) => (
            serde_json::from_slice(data).is_ok_and(|keys: KeyOptions| keys.validate().is_ok()),
            "service policy",
        ),
        RegistryPath::Identity(_) => (!ServiceIdentity::decode(data).names().is_empty(), "service policy"),
        // Only the leader writes these.
        RegistryPath::Import(..) => (false, "link"),
        _ => match parent(path) {
            source::ROOT => {
                (is_blank || SourceRecord::decode(data).is_some(), "kubernetes` or `quorate zookeeper")
            }
            layout::LINKS => (is_object(), "link"),
            BACKUPS => (is_object(), "backup"),
            _ => return Ok(()),
        },
    };
    if is_valid {
        return Ok(());
    }
    Err(Error::bad_arguments(format!(
        "the data is no valid record for {}: use `quorate {command}`",
        excerpt(path)
    )))
}

/// Returns whether a step only creates an empty node, as for an ACL or for children.
fn is_blank_creation(step: &Step<'_>) -> bool {
    step.rights == Rights::Node(Permissions::CREATE) && step.data.is_none_or(<[u8]>::is_empty)
}

/// Rejects a configuration value that its history would lack.
fn check_value(
    state: &State,
    operation: &Operation,
    step: &Step<'_>,
    data: &[u8],
    identities: &[Identity],
) -> Result<(), Error> {
    configuration::path(last_name(step.path))?;
    check_bytes("the value", data.len(), configuration::VALUE_BYTES_MAX)?;
    // A copy of many values may put one of them and its revisions into different transactions.
    let writes_revisions = || {
        own_steps(operation)
            .any(|step| step.data.is_some() && parent(parent(step.path)) == configuration::ROOT)
    };
    // A restore may return to a revision that is still kept. The caller must not learn of one that it may not read.
    let is_kept = || {
        let listed = state
            .read(&ReadRequest::list(step.path, ChildFields::ALL), &Caller { identities, session: None });
        matches!(listed, Ok(ReadResult::Children { children, .. })
            if children.iter().any(|revision| revision.data.as_deref() == Some(data)))
    };
    if is_blank_creation(step) || writes_revisions() || is_kept() {
        return Ok(());
    }
    Err(Error::bad_arguments(format!(
        "a write to {} must add the value to its history: use `quorate config put`",
        excerpt(step.path)
    )))
}

/// Rejects the deletion of a role that has rules, which could open their paths to every client.
fn check_deletion(state: &State, path: &str) -> Result<(), Error> {
    let has_rules =
        |role| state.access().lines_of(role).iter().any(|line| matches!(line, Line::Allows { .. }));
    if parent(path) == roles::ROOT && has_rules(last_name(path)) {
        return Err(Error::bad_arguments(format!(
            "{} has rules that protect paths: remove them first with `quorate role disallow`",
            excerpt(path)
        )));
    }
    Ok(())
}
