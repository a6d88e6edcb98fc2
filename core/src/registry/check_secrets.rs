//! The credentials in an instance's record: the header values and bodies of its HTTP checks.
//!
//! Callers must read the record to find the instance, so they get a copy without those.

use bytes::Bytes;

use super::layout::{ROOT, RegistryPath, classify};
use super::{Instance, Probe};
use crate::codec::attributes;
use crate::watches::change::{Change, Value};

/// Returns whether `data` could be such a record. It is cheap enough for every read.
pub(crate) fn may_be_in(data: &[u8]) -> bool {
    let contains = |text: &[u8]| data.windows(text.len()).any(|window| window == text);
    Instance::may_be_encoded_in(data) && (contains(b"\"headers\":") || contains(b"\"body\":"))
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
            http.headers.iter_mut().for_each(|(_, value)| value.clear());
            http.body.clear();
        }
    }
    attributes::set_checks(&mut instance.metadata, &checks);
    Some(instance.encode())
}
