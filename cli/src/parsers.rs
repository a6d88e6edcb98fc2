//! The command line's parsers, without the commands that use them: what the fuzzer calls.

use bytes::Bytes;

use crate::commands::backup::moment::Moment;
use crate::commands::backup::objects::{Entries, Object};
use crate::transaction_file;

/// Whether `quorate txn` can read this text.
pub fn is_transaction(text: &str) -> bool {
    transaction_file::parse(text).is_ok()
}

/// Whether this names a moment of a backup.
pub fn is_moment(text: &str) -> bool {
    text.parse::<Moment>().is_ok()
}

/// Whether a file of a backup can have this name.
pub fn is_backup_name(name: &str) -> bool {
    Object::parse(name).is_some()
}

/// Whether these bytes are a backup's file of log entries.
pub fn is_backup_of_entries(file: Bytes) -> bool {
    Entries::decode(file).is_ok()
}
