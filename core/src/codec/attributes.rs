//! Stores an instance's [newer attributes](crate::registry::extensions) as metadata entries with reserved keys.

use serde::Serialize;

/// The metadata key for an instance's tags. In its value, each tag is written as its length in bytes, a colon
/// and its text.
pub(crate) const TAGS: &str = "quorate:tags";
/// The metadata key for an instance's health checks and their states, as JSON.
pub(crate) const CHECKS: &str = "quorate:checks";
/// The metadata key for an instance's alias, as JSON.
pub(crate) const ALIAS: &str = "quorate:alias";
/// The metadata key for the reason that an operator gave for putting the instance into maintenance.
pub(crate) const MAINTENANCE_REASON: &str = "quorate:maintenance";
/// The metadata key that is present if the instance must not receive traffic while it is critical, even in
/// panic mode.
pub(crate) const NO_PANIC: &str = "quorate:no-panic";
/// The metadata key that marks the stored record of a [withheld](crate::registry::withheld) instance: a critical
/// instance that gets no traffic even in panic mode. Decoding removes the key.
pub(crate) const WITHHELD: &str = "quorate:withheld";

pub(crate) const RESERVED_KEYS: [&str; 6] = [TAGS, CHECKS, ALIAS, MAINTENANCE_REASON, NO_PANIC, WITHHELD];

/// Encodes `value` as JSON without control characters, which metadata must not contain.
pub(crate) fn to_json(value: &impl Serialize) -> String {
    let json = serde_json::to_string(value).expect("an extension is always serializable");
    // serde_json escapes only the control characters below U+0020.
    let mut escaped = String::with_capacity(json.len());
    for character in json.chars() {
        match character.is_control() {
            true => escaped.push_str(&format!("\\u{:04x}", u32::from(character))),
            false => escaped.push(character),
        }
    }
    escaped
}

/// Encodes a list of tags. Returns `None` for an empty list.
pub(crate) fn encode_tags(tags: impl IntoIterator<Item = impl AsRef<str>>) -> Option<String> {
    let mut encoded = String::new();
    for tag in tags {
        let tag = tag.as_ref();
        encoded.push_str(&format!("{}:{tag}", tag.len()));
    }
    (!encoded.is_empty()).then_some(encoded)
}

/// Decodes a list of tags, up to the first malformed one.
pub(crate) fn decode_tags(mut encoded: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let (length, rest) = encoded.split_once(':')?;
        let (tag, rest) = rest.split_at_checked(length.parse().ok()?)?;
        encoded = rest;
        Some(tag)
    })
}
