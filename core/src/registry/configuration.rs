//! Named configuration values, which are stored in the znode tree together with their most recent revisions.
//!
//! ```text
//!   /quorate/config/<name>                  the current value; its revision is the node's version + 1
//!   /quorate/config/<name>/<revision>       one retained revision, named by its ten-digit number
//! ```
//!
//! One transaction updates the value, adds the new revision and deletes the oldest one. It is conditional on
//! the version of the value's node, so one of two concurrent updates is rejected and must be retried.
//!
//! Only this module knows the layout. It builds the transactions, and its callers submit them: [`put`] for
//! the CLI and the console, [`mirror`] and [`remove`] for values imported from a linked cluster.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::names::{check_bytes, check_label};
use crate::access::acl::AclEntry;
use crate::error::Error;
use crate::operations::command::{Create, MultiOperation};
use crate::tree::znode::CreateMode;

/// The parent of all configuration values.
pub const ROOT: &str = "/quorate/config";
/// The nodes that must exist before the first value is set, parent first.
pub const PARENTS: [&str; 2] = ["/quorate", ROOT];
/// The number of revisions retained for each value.
pub const REVISIONS: u32 = 32;
/// The maximum size of a configuration value in bytes. The limit is low because up to [`REVISIONS`] revisions
/// of each value are stored too.
pub const VALUE_BYTES_MAX: usize = 64 * 1024;
/// The maximum number of writes to a configuration value in one transaction built by [`mirror`], which copies
/// the value from another cluster. Each write advances the copy by one revision, so a copy that is further
/// behind needs several transactions.
const MIRROR_SETS_MAX: i32 = 5_000;

/// Returns the path of a value's node. A name consists of DNS labels separated by dots.
///
/// # Errors
/// [`BadArguments`](crate::error::ErrorKind::BadArguments) or
/// [`TooLarge`](crate::error::ErrorKind::TooLarge), naming the field.
pub fn path(name: &str) -> Result<String, Error> {
    super::names::check_text("name", name, 253)?;
    name.split('.').try_for_each(|label| check_label("name", label))?;
    Ok(format!("{ROOT}/{name}"))
}

/// Returns the path of a revision's node.
///
/// # Errors
/// The same as [`path()`].
pub fn revision_path(name: &str, revision: u32) -> Result<String, Error> {
    Ok(format!("{}/{}", path(name)?, revision_name(revision)))
}

/// Returns whether `path` is below a value's node, as its revisions are.
pub(crate) fn is_revision(path: &str) -> bool {
    path.strip_prefix(ROOT).and_then(|rest| rest.strip_prefix('/')).is_some_and(|rest| rest.contains('/'))
}

/// Returns the revision that a child of a value's node stores, or `None` if the child is not a revision.
pub fn parse_revision(child_name: &str) -> Option<u32> {
    child_name.parse().ok()
}

/// Converts the znode version of a configuration value to the value's revision number, which is one higher.
pub fn revision_of(version: i32) -> u32 {
    (version as u32).wrapping_add(1)
}

/// Returns the version that a value's node has at `revision`. Returns `None` for revision 0, which means that
/// the value does not exist.
pub fn version_of(revision: u32) -> Option<i32> {
    revision.checked_sub(1).map(|version| i32::try_from(version).unwrap_or(i32::MAX))
}

/// Builds the transaction that sets the configuration value `name`, and returns the new revision number and
/// the transaction. `current` is the version of the value's znode, if it exists. `children` are the names of
/// that znode's children, which store the retained revisions, in ascending order.
///
/// # Errors
/// Fails like [`path()`] if the name is invalid, or with [`TooLarge`](crate::error::ErrorKind::TooLarge) if
/// the value is too large.
pub fn put<'a>(
    name: &str,
    value: Bytes,
    current: Option<i32>,
    children: impl IntoIterator<Item = &'a str>,
) -> Result<(u32, Vec<MultiOperation>), Error> {
    let path = path(name)?;
    check_bytes("the value", value.len(), VALUE_BYTES_MAX)?;
    let revision = current.map_or(0, revision_of) + 1;
    let mut operations = vec![match current {
        None => create(path.clone(), value.clone(), AclEntry::open()),
        Some(version) => MultiOperation::SetData { path: path.clone(), data: Some(value.clone()), version },
    }];
    // A value that was copied without its version has revisions from this number on. They are older than all others.
    let mut stored: Vec<u32> = children.into_iter().filter_map(parse_revision).collect();
    stored.sort_by_key(|stored| (*stored < revision, *stored));
    if stored.first() == Some(&revision) {
        operations.push(delete(revision_path(name, stored.remove(0))?));
    }
    operations.push(create(revision_path(name, revision)?, value, AclEntry::open()));
    let surplus = (stored.len() + 1).saturating_sub(REVISIONS as usize);
    for oldest in stored.into_iter().take(surplus) {
        operations.push(delete(revision_path(name, oldest)?));
    }
    Ok((revision, operations))
}

/// One of the transactions that copy a configuration value from a linked cluster.
#[derive(Debug, PartialEq, Eq)]
pub struct MirrorStep {
    /// The operations of the transaction.
    pub operations: Vec<MultiOperation>,
    /// Whether the copy reaches the source's revision with this transaction. If not, call [`mirror`] again.
    pub is_last: bool,
}

/// Builds the next transaction that updates the local, read-only copy of a configuration value from another
/// cluster. `revisions` lists the source's revisions, oldest first. `current` is the version and the data of the
/// local znode, if it exists, and `children` are the names and the data of its children.
///
/// The copy must get the same revision number as the source. That number follows the znode's version, which
/// each write increments by one. So the transaction writes the local znode once for each missed revision.
///
/// # Errors
/// The same as [`path()`].
pub fn mirror<'a>(
    name: &str,
    revisions: &[(u32, Bytes)],
    current: Option<(i32, &[u8])>,
    children: impl IntoIterator<Item = (&'a str, &'a [u8])>,
) -> Result<MirrorStep, Error> {
    let path = path(name)?;
    let mut operations = Vec::new();
    let Some((latest, value)) = revisions.last() else { return Ok(MirrorStep { operations, is_last: true }) };
    let target = version_of(*latest).unwrap_or(-1);
    let mut stored: BTreeMap<&str, &[u8]> = children.into_iter().collect();
    let version = match current {
        Some((version, data)) if version < target || version == target && data == value => version,
        _ => {
            // The copy is missing, or the source has another history, as after a restore. A write would raise the
            // node's version beyond the source's, so the copy is deleted and created again.
            if let Some((version, _)) = current {
                operations = remove(name, Some(version), std::mem::take(&mut stored).into_keys())?;
            }
            operations.push(create(path.clone(), value.clone(), AclEntry::readable()));
            0
        }
    };
    let next = target.min(version.saturating_add(MIRROR_SETS_MAX));
    for step in version..next {
        // Readers see only the last write of a transaction. The earlier writes just increment the version,
        // and need no data.
        let data = (step + 1 == next).then(|| value.clone());
        operations.push(MultiOperation::SetData { path: path.clone(), data, version: -1 });
    }
    let source: BTreeMap<String, &Bytes> =
        revisions.iter().map(|(revision, data)| (revision_name(*revision), data)).collect();
    for obsolete in stored.keys().filter(|child| !source.contains_key(**child)) {
        operations.push(delete(format!("{path}/{obsolete}")));
    }
    for (child, data) in source {
        let path = format!("{path}/{child}");
        match stored.get(child.as_str()) {
            None => operations.push(create(path, data.clone(), AclEntry::readable())),
            Some(copy) if *copy == data => {}
            Some(_) => {
                operations.push(MultiOperation::SetData { path, data: Some(data.clone()), version: -1 })
            }
        }
    }
    Ok(MirrorStep { operations, is_last: next == target })
}

/// Builds the transaction that deletes a configuration value and its revisions. As in [`put`], `current` is
/// the version of the value's znode, if it exists, and `children` are the names of that znode's children.
///
/// # Errors
/// Fails like [`path()`] if `name` is invalid.
pub fn remove<'a>(
    name: &str,
    current: Option<i32>,
    children: impl IntoIterator<Item = &'a str>,
) -> Result<Vec<MultiOperation>, Error> {
    let path = path(name)?;
    let revisions = children.into_iter().map(|child| format!("{path}/{child}"));
    Ok(revisions.chain(current.map(|_| path.clone())).map(delete).collect())
}

pub(crate) fn revision_name(revision: u32) -> String {
    format!("{revision:010}")
}

fn create(path: String, data: Bytes, acl: Vec<AclEntry>) -> MultiOperation {
    MultiOperation::Create(Create { path, data: Some(data), acl, mode: CreateMode::Persistent })
}

fn delete(path: String) -> MultiOperation {
    MultiOperation::Delete { path, version: -1 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorKind;

    #[test]
    fn a_change_keeps_its_history_bounded() {
        let (revision, operations) = put("orders.timeouts", "1s".into(), None, []).expect("valid");
        assert_eq!((revision, operations.len()), (1, 2));
        let names: Vec<String> = (1..=REVISIONS).map(revision_name).collect();
        let children = names.iter().map(String::as_str);
        let (revision, operations) =
            put("orders.timeouts", "2s".into(), Some(REVISIONS as i32 - 1), children).expect("valid");
        assert_eq!(revision, REVISIONS + 1);
        let oldest = revision_path("orders.timeouts", 1).expect("valid");
        assert_eq!(operations[2..], [MultiOperation::Delete { path: oldest, version: -1 }]);
    }

    #[test]
    fn mirroring_replaces_obsolete_revisions_and_catches_up_the_version() {
        let revisions = [(2, Bytes::from("two")), (3, Bytes::from("three"))];
        let step = mirror("a", &revisions, Some((0, b"one")), [("0000000001", &b"one"[..])]).expect("valid");
        let set = |data| MultiOperation::SetData { path: format!("{ROOT}/a"), data, version: -1 };
        let expected = vec![
            set(None),
            set(Some("three".into())),
            delete(format!("{ROOT}/a/0000000001")),
            create(format!("{ROOT}/a/0000000002"), "two".into(), AclEntry::readable()),
            create(format!("{ROOT}/a/0000000003"), "three".into(), AclEntry::readable()),
        ];
        assert_eq!(step, MirrorStep { operations: expected, is_last: true });
    }

    #[test]
    fn a_copy_that_is_ahead_of_its_source_is_recreated() {
        let step = mirror("a", &[(1, "one".into())], Some((1, b"two")), [("0000000001", &b"one"[..])])
            .expect("valid");
        let expected = [
            delete(format!("{ROOT}/a/0000000001")),
            delete(format!("{ROOT}/a")),
            create(format!("{ROOT}/a"), "one".into(), AclEntry::readable()),
            create(format!("{ROOT}/a/0000000001"), "one".into(), AclEntry::readable()),
        ];
        assert_eq!(step.operations, expected);
    }

    #[test]
    fn mirroring_a_high_revision_takes_several_transactions() {
        let revisions = [(revision_of(MIRROR_SETS_MAX + 1), Bytes::new())];
        assert!(!mirror("a", &revisions, None, []).expect("valid").is_last);
        assert!(mirror("a", &revisions, Some((MIRROR_SETS_MAX, b"")), []).expect("valid").is_last);
    }

    #[test]
    fn invalid_names_and_large_values_are_rejected() {
        for name in ["", ".", "a..b", "a/b", "../x", "A", "a.", &"x".repeat(300)] {
            assert!(path(name).is_err(), "{name:?}");
        }
        let large = Bytes::from(vec![0; VALUE_BYTES_MAX + 1]);
        assert_eq!(put("a", large, None, []).expect_err("too large").kind, ErrorKind::TooLarge);
    }
}
