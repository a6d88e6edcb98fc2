//! Configuration values: named values in the tree, with their last revisions.
//!
//! ```text
//!   /quorate/config/<name>                  the current value; its version is the revision − 1
//!   /quorate/config/<name>/<revision>       each of the last revisions, ten digits
//! ```
//!
//! One transaction updates the value, adds the new revision and deletes the oldest one. It is conditional on
//! the value's version, so one of two concurrent updates is rejected and must be retried.

use bytes::Bytes;

use super::names::check_label;
use crate::acl::AclEntry;
use crate::command::{Create, MultiOperation};
use crate::error::{Error, ErrorKind};
use crate::znode::CreateMode;

/// The parent of all configuration values.
pub const ROOT: &str = "/quorate/config";
/// The number of revisions retained for each value.
pub const REVISIONS: u32 = 32;
/// The maximum size of a value in bytes. It is small because the value's history is stored too.
pub const VALUE_BYTES_MAX: usize = 64 * 1024;

/// Returns the path of a value's node. A name consists of DNS labels separated by dots.
///
/// # Errors
/// [`ErrorKind::BadArguments`] or [`ErrorKind::TooLarge`], naming the field.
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
    Ok(format!("{}/{revision:010}", path(name)?))
}

/// Builds the transaction that sets a value, and returns it with the new revision number. `current` is the
/// version of the value's node, if it exists. `kept` lists the stored revisions in ascending order.
///
/// # Errors
/// The same as [`path()`], or [`ErrorKind::TooLarge`] if the value is too large.
pub fn put(
    name: &str,
    value: Bytes,
    current: Option<i32>,
    kept: &[u32],
) -> Result<(u32, Vec<MultiOperation>), Error> {
    let path = path(name)?;
    if value.len() > VALUE_BYTES_MAX {
        let detail = format!("bytes of value: {}, at most {VALUE_BYTES_MAX}", value.len());
        return Err(Error::new(ErrorKind::TooLarge, detail));
    }
    let create = |path: String, data: Bytes| {
        let mode = CreateMode::Persistent;
        MultiOperation::Create(Create { path, data: Some(data), acl: AclEntry::open(), mode })
    };
    let revision = current.map_or(1, |version| version as u32 + 2);
    let mut operations = vec![match current {
        None => create(path.clone(), value.clone()),
        Some(version) => MultiOperation::SetData { path: path.clone(), data: Some(value.clone()), version },
    }];
    operations.push(create(format!("{path}/{revision:010}"), value));
    let surplus = (kept.len() + 1).saturating_sub(REVISIONS as usize);
    for oldest in &kept[..surplus.min(kept.len())] {
        operations.push(MultiOperation::Delete { path: format!("{path}/{oldest:010}"), version: -1 });
    }
    Ok((revision, operations))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_keeps_its_history_bounded() {
        let (revision, operations) = put("orders.timeouts", "1s".into(), None, &[]).expect("valid");
        assert_eq!((revision, operations.len()), (1, 2));
        let kept: Vec<u32> = (1..=REVISIONS).collect();
        let (revision, operations) =
            put("orders.timeouts", "2s".into(), Some(REVISIONS as i32 - 1), &kept).expect("valid");
        assert_eq!(revision, REVISIONS + 1);
        let oldest = revision_path("orders.timeouts", 1).expect("valid");
        assert_eq!(operations[2..], [MultiOperation::Delete { path: oldest, version: -1 }]);
    }

    #[test]
    fn invalid_names_and_large_values_are_rejected() {
        for name in ["", ".", "a..b", "a/b", "../x", "A", "a.", &"x".repeat(300)] {
            assert!(path(name).is_err(), "{name:?}");
        }
        let large = Bytes::from(vec![0; VALUE_BYTES_MAX + 1]);
        assert_eq!(put("a", large, None, &[]).expect_err("too large").kind, ErrorKind::TooLarge);
    }
}
