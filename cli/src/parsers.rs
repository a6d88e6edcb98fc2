//! Exposes the CLI's parsers to the fuzz targets.

use bytes::Bytes;
use quorate_backup::objects::{Entries, Object};

use crate::commands::backup::restore::parse_restore_point;
use crate::commands::transaction_file;

/// Returns whether `text` is valid input for `quorate txn`.
pub fn is_transaction(text: &str) -> bool {
    transaction_file::parse(text).is_ok()
}

/// Returns whether `text` is a valid restore point: the point in a backup's history that `quorate backup
/// restore` restores.
pub fn is_restore_point(text: &str) -> bool {
    parse_restore_point(text).is_ok()
}

/// Returns whether `name` is a valid name for a backup file.
pub fn is_backup_name(name: &str) -> bool {
    Object::parse(name).is_some()
}

/// Returns whether `file` is a valid log segment of a backup.
pub fn is_backup_of_entries(file: Bytes) -> bool {
    Entries::decode(file).is_ok()
}
