//! The credentials in an instance's record: the header values and bodies of its HTTP checks.
//!
//! Callers must read the record to find the instance, so they get a copy without those.

use bytes::Bytes;

use super::layout::{ROOT, RegistryPath, classify};
use super::{Instance, Probe};
use crate::codec::attributes;
use crate::watches::change::{Change, Value};

/// What a caller sees in place of a credential.
const HIDDEN: &str = "(hidden by Quorate)";

/// Returns whether `data` could be such a record. It is cheap enough for every read.
pub(crate) fn may_be_in(data: &[u8]) -> bool {
    Instance::may_be_encoded_in(data) && (contains(data, "\"headers\":") || contains(data, "\"body\":"))
}

/// Returns whether `data`, as read from `path`, is a record without its credentials. Storing it would destroy them.
pub fn are_removed_from(path: &str, data: &[u8]) -> bool {
    path.starts_with(ROOT) && may_be_in(data) && contains(data, HIDDEN)
}

fn contains(data: &[u8], text: &str) -> bool {
    data.windows(text.len()).any(|window| window == text.as_bytes())
}

/// Returns whether the value of `change` could have such credentials.
pub fn may_be_in_change(change: &Change) -> bool {
    change.path.starts_with(ROOT) && matches!(&change.value, Value::Kept(Some(data)) if may_be_in(data))
}

/// Returns the `data` of the node at `path` without credentials, or `None` if that is no instance's record.
pub(crate) fn removed_from(path: &str, data: &[u8]) -> Option<Bytes> {
    let RegistryPath::Instance(..) = classify(path) else { return None };
    let mut instance = Instance::decode(data).ok()?;
    let mut checks = attributes::checks(&instance.metadata);
    for check in &mut checks {
        if let Probe::Http(http) = &mut check.probe {
            let values = http.headers.iter_mut().map(|(_, value)| value).chain([&mut http.body]);
            values.filter(|value| !value.is_empty()).for_each(|value| *value = HIDDEN.into());
        }
    }
    attributes::set_checks(&mut instance.metadata, &checks);
    Some(instance.encode())
}
