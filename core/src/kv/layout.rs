//! Maps keys to znodes, one for each segment between slashes.
//!
//! ```text
//! /quorate/kv/a            null data: only a parent, which is removed with its last child
//! /quorate/kv/a/b          the key a/b, with its value as the data
//! /quorate/kv/a/b/%        the key a/b/
//! /quorate/kv/a/b/%meta    the flags and counters of a/b, unless all are 0
//! /quorate/kv/a/b/%lock    an ephemeral node of the session that holds a/b
//! /quorate/kv/a/b/%delay   a TTL node for the lock-delay of a/b
//! ```
//!
//! A segment that is no valid name, or starts with `%`, is stored as `%` and its percent-encoding. Every key has
//! exactly one path, so names such as `%meta` belong to no key.

use serde::{Deserialize, Serialize};

use crate::id::Zxid;
use crate::tree::path;

/// The parent of all keys.
pub const ROOT: &str = "/quorate/kv";
/// The name of the node that stores a key's [`Meta`].
pub const META: &str = "%meta";
/// The name of the ephemeral node of a key's holder.
pub const LOCK: &str = "%lock";
/// The longest name of a key's metadata nodes.
pub const DELAY: &str = "%delay";
/// The data of a `%lock` node whose session deletes the key when it ends. Since cluster version 5.
pub const DELETES_KEY: &[u8] = b"delete";

/// The data of a key's `%meta` node, as JSON.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Meta {
    /// A number that only clients interpret.
    pub flags: u64,
    /// How often the key has been acquired.
    pub lock_index: u64,
    /// When the node became a key, if it was only a parent before.
    pub created: Zxid,
}

impl Meta {
    /// Parses a `%meta` node's data. Missing or malformed data counts as all zeros.
    pub fn parse(data: Option<&[u8]>) -> Meta {
        data.and_then(|data| serde_json::from_slice(data).ok()).unwrap_or_default()
    }
}

/// Returns the path of a key's node.
pub fn path_of(key: &[u8]) -> String {
    key.split(|byte| *byte == b'/').fold(ROOT.to_owned(), |path, segment| match plain_name(segment) {
        Some(name) => path + "/" + name,
        None => path + "/" + escaped_name(segment).as_str(),
    })
}

/// Returns the key that is stored at `path`, if any can be.
pub fn key_of(path: &str) -> Option<Vec<u8>> {
    let names = path.strip_prefix(ROOT)?.strip_prefix('/')?.split('/');
    Some(names.map(segment_of).collect::<Option<Vec<_>>>()?.join(&b'/'))
}

/// Returns the segment of a key that a node's name represents.
pub(crate) fn segment_of(name: &str) -> Option<Vec<u8>> {
    let Some(encoded) = name.strip_prefix('%') else { return Some(name.into()) };
    percent_decode(encoded).filter(|segment| {
        plain_name(segment).is_none() && !segment.contains(&b'/') && escaped_name(segment) == name
    })
}

fn plain_name(segment: &[u8]) -> Option<&str> {
    let name = str::from_utf8(segment).ok()?;
    (!matches!(name, "" | "." | "..") && !name.starts_with('%') && !name.contains(path::is_forbidden))
        .then_some(name)
}

/// Escapes a segment. The result for a prefix of the segment is a prefix of this result.
pub(crate) fn escaped_name(segment: &[u8]) -> String {
    format!("%{}", percent_encode(segment, b"%"))
}

/// Writes the `reserved` bytes, and all that are not printable ASCII, as `%XX`.
pub fn percent_encode(bytes: &[u8], reserved: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for byte in bytes {
        match byte.is_ascii_graphic() && !reserved.contains(byte) {
            true => text.push(char::from(*byte)),
            false => text.push_str(&format!("%{byte:02X}")),
        }
    }
    text
}

/// Replaces each `%XX` with its byte. Returns `None` if a `%` lacks its two digits.
pub fn percent_decode(text: &str) -> Option<Vec<u8>> {
    let mut parts = text.split('%');
    let mut bytes = Vec::from(parts.next()?);
    for part in parts {
        let (digits, rest) = part.split_at_checked(2).filter(|_| !part.starts_with('+'))?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend_from_slice(rest.as_bytes());
    }
    Some(bytes)
}
