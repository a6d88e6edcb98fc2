//! The reasons why a peer rejects a request.
//!
//! On the wire a rejection is plain text, whose prefix gives its kind. The text
//! is parsed once, on receipt, so all other code matches on [`Rejection`]. The prefixes must never change.

use serde::{Deserialize, Serialize};

/// The wire prefix of [`Rejection::Malformed`].
pub const MALFORMED: &str = "malformed peer message";
/// The wire prefix of [`Rejection::DiskFull`].
const DISK_FULL: &str = "disk";

/// The reason why a peer rejected a request. Each variant holds the text after its prefix.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(from = "String", into = "String")]
pub enum Rejection {
    /// The peer cannot decode the message. A peer also responds with this if the request type is newer than
    /// its release.
    #[error("{MALFORMED}: {0}")]
    Malformed(String),
    /// The leader's disk is almost full, so it accepts no proposals.
    #[error("{DISK_FULL}: {0}")]
    DiskFull(String),
    /// Any other reason. No code depends on its text.
    #[error("{0}")]
    Other(String),
}

impl From<String> for Rejection {
    fn from(text: String) -> Rejection {
        let after = |prefix: &str, separator: &str| {
            text.strip_prefix(prefix)?.strip_prefix(separator).map(str::to_owned)
        };
        let known = after(MALFORMED, ": ")
            .map(Rejection::Malformed)
            .or_else(|| after(DISK_FULL, ": ").map(Rejection::DiskFull));
        known.unwrap_or(Rejection::Other(text))
    }
}

impl From<Rejection> for String {
    fn from(rejection: Rejection) -> String {
        rejection.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::PeerError;

    #[test]
    fn rejections_have_the_wire_format_of_released_versions() {
        for (text, rejection) in [
            ("malformed peer message: bad enum", Rejection::Malformed("bad enum".into())),
            ("disk: no free space", Rejection::DiskFull("no free space".into())),
            ("disk quota exceeded", Rejection::Other("disk quota exceeded".into())),
            ("", Rejection::Other(String::new())),
        ] {
            // gRPC carries the text as the status message.
            assert_eq!(rejection.to_string(), text);
            assert_eq!(Rejection::from(text.to_owned()), rejection);

            // A frame carries the variant index of `PeerError`, the text's length, and the text.
            let length = u8::try_from(text.len()).expect("the text is short");
            let frame = [&[2, length][..], text.as_bytes()].concat();
            let error = PeerError::Rejected(rejection);
            assert_eq!(postcard::to_allocvec(&error).expect("the error encodes"), frame);
            assert_eq!(postcard::from_bytes::<PeerError>(&frame).expect("the frame decodes"), error);
        }
    }
}
