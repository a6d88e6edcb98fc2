//! Stores an instance's [newer attributes](crate::registry::extensions) as metadata entries with reserved keys.
//!
//! A malformed value reads as absent.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::registry::{Alias, HealthCheck};

type Metadata = BTreeMap<String, String>;

/// The metadata key for an instance's tags. In its value, each tag is written as its length in bytes, a colon
/// and its text.
pub(crate) const TAGS: &str = "quorate:tags";
/// The metadata key for an instance's health checks and their states, as JSON.
pub(crate) const CHECKS: &str = "quorate:checks";
/// The metadata key for an instance's alias, as JSON.
const ALIAS: &str = "quorate:alias";
/// The metadata key for the reason that an operator gave for putting the instance into maintenance.
const MAINTENANCE_REASON: &str = "quorate:maintenance";
/// The metadata key that is present if the instance must not receive traffic while it is critical, even in
/// panic mode.
pub(crate) const NO_PANIC: &str = "quorate:no-panic";
/// The metadata key that marks the stored record of a [withheld](crate::registry::state) instance: a critical
/// instance that gets no traffic even in panic mode. Decoding removes the key.
pub(crate) const WITHHELD: &str = "quorate:withheld";

pub(crate) const RESERVED_KEYS: [&str; 6] = [TAGS, CHECKS, ALIAS, MAINTENANCE_REASON, NO_PANIC, WITHHELD];

pub(crate) fn tags(metadata: &Metadata) -> impl Iterator<Item = &str> {
    decode_tags(metadata.get(TAGS).map_or("", String::as_str))
}

pub(crate) fn set_tags(metadata: &mut Metadata, tags: impl IntoIterator<Item = impl AsRef<str>>) {
    set(metadata, TAGS, encode_tags(tags));
}

pub(crate) fn checks(metadata: &Metadata) -> Vec<HealthCheck> {
    metadata.get(CHECKS).and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default()
}

pub(crate) fn set_checks(metadata: &mut Metadata, checks: &[HealthCheck]) {
    set(metadata, CHECKS, (!checks.is_empty()).then(|| to_json(&checks)));
}

pub(crate) fn alias(metadata: &Metadata) -> Option<Alias> {
    serde_json::from_str(metadata.get(ALIAS)?).ok()
}

pub(crate) fn set_alias(metadata: &mut Metadata, alias: Option<&Alias>) {
    set(metadata, ALIAS, alias.map(to_json));
}

pub(crate) fn maintenance_reason(metadata: &Metadata) -> &str {
    metadata.get(MAINTENANCE_REASON).map_or("", String::as_str)
}

pub(crate) fn set_maintenance_reason(metadata: &mut Metadata, reason: &str) {
    set(metadata, MAINTENANCE_REASON, (!reason.is_empty()).then(|| reason.to_owned()));
}

pub(crate) fn set_no_panic(metadata: &mut Metadata, is_set: bool) {
    set(metadata, NO_PANIC, is_set.then(String::new));
}

pub(crate) fn set_withheld(metadata: &mut Metadata, is_set: bool) {
    set(metadata, WITHHELD, is_set.then(String::new));
}

fn set(metadata: &mut Metadata, key: &str, value: Option<String>) {
    match value {
        Some(value) => metadata.insert(key.into(), value),
        None => metadata.remove(key),
    };
}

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
fn encode_tags(tags: impl IntoIterator<Item = impl AsRef<str>>) -> Option<String> {
    let mut encoded = String::new();
    for tag in tags {
        let tag = tag.as_ref();
        encoded.push_str(&format!("{}:{tag}", tag.len()));
    }
    (!encoded.is_empty()).then_some(encoded)
}

/// Decodes a list of tags, up to the first malformed one.
fn decode_tags(mut encoded: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let (length, rest) = encoded.split_once(':')?;
        let (tag, rest) = rest.split_at_checked(length.parse().ok()?)?;
        encoded = rest;
        Some(tag)
    })
}
