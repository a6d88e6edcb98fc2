//! Stores an [`ErrorCause`] in the released [`Error`].
//!
//! Programs build that struct field by field, and members of different releases exchange it, so it cannot gain a field.
//! As with a [reason](super::reason), a tag at the start of its detail stands for the cause. Only this module knows the
//! tags, and the text after a tag is free.

use crate::error::{Error, ErrorCause, ErrorKind};

const TAGS: [(ErrorCause, ErrorKind, &str); 3] = [
    (ErrorCause::CredentialExpired, ErrorKind::AuthFailed, "expired: "),
    (ErrorCause::CredentialInvalid, ErrorKind::AuthFailed, "invalid: "),
    (ErrorCause::WatchLimit, ErrorKind::QuotaExceeded, "watches: "),
];

impl ErrorCause {
    /// Returns the cause of `error`.
    pub fn of(error: &Error) -> ErrorCause {
        let tagged = TAGS.iter().find(|(_, kind, tag)| error.kind == *kind && error.detail.starts_with(tag));
        tagged.map_or(ErrorCause::Other, |(cause, ..)| *cause)
    }
}

impl Error {
    /// Gives the error a cause. A cause that does not belong to the error's kind is ignored.
    pub fn with_cause(mut self, cause: ErrorCause) -> Error {
        if ErrorCause::of(&self) != cause
            && let Some((.., tag)) = TAGS.iter().find(|(own, kind, _)| *own == cause && *kind == self.kind)
        {
            self.detail.insert_str(0, tag);
        }
        self
    }
}
