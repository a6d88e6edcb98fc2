//! Encodes instances and policies: a format version, then postcard (docs/internals/formats.md).
//!
//! Equal records have equal encodings, because maps are sorted. Decoding also validates the record, because
//! any client with WRITE permission can store arbitrary bytes in the node.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::instance_state::{restore_from_stored, to_stored};
use crate::error::{Error, ErrorKind};
use crate::registry::{Import, Instance, Policy};

/// The format version that this code writes.
const FORMAT: u8 = 1;
/// The maximum size in bytes of an instance or policy record. Every valid record is smaller.
const BYTES_MAX: usize = 64 * 1024;
/// The maximum size in bytes of an encoded `Import`, which holds many instances copied from another cluster.
/// The general limit on a znode's size applies as well.
const IMPORT_BYTES_MAX: usize = 64 << 20;

impl Instance {
    /// Returns whether `data` has the size and the first byte of an instance's record.
    pub(crate) fn may_be_encoded_in(data: &[u8]) -> bool {
        data.first() == Some(&FORMAT) && data.len() <= BYTES_MAX
    }

    /// Encodes the instance as znode data.
    pub fn encode(&self) -> Bytes {
        encode(&to_stored(self))
    }

    /// Reads and validates a znode's data.
    ///
    /// # Errors
    /// [`ErrorKind::MarshallingError`] if the bytes are malformed or have an unknown format version, or any
    /// error of [`Instance::validate`].
    pub fn decode(bytes: &[u8]) -> Result<Instance, Error> {
        let mut instance: Instance = decode(bytes, "instance", BYTES_MAX)?;
        instance.validate()?;
        restore_from_stored(&mut instance);
        Ok(instance)
    }
}

impl Policy {
    /// Encodes the policy as znode data.
    pub fn encode(&self) -> Bytes {
        encode(self)
    }

    /// Reads and validates a znode's data.
    ///
    /// # Errors
    /// The same as [`Instance::decode`].
    pub fn decode(bytes: &[u8]) -> Result<Policy, Error> {
        let policy: Policy = decode(bytes, "policy", BYTES_MAX)?;
        policy.validate()?;
        Ok(policy)
    }
}

impl Import {
    /// Encodes these imported instances as znode data.
    pub fn encode(&self) -> Bytes {
        let mut stored = self.clone();
        for imported in stored.instances.iter_mut().filter(|imported| imported.instance.is_withheld()) {
            imported.instance = to_stored(&imported.instance).into_owned();
        }
        encode(&stored)
    }

    /// Reads and validates a znode's data.
    ///
    /// # Errors
    /// The same as [`Instance::decode`].
    pub fn decode(bytes: &[u8]) -> Result<Import, Error> {
        let mut import: Import = decode(bytes, "import", IMPORT_BYTES_MAX)?;
        for imported in &mut import.instances {
            imported.instance.validate()?;
            restore_from_stored(&mut imported.instance);
        }
        Ok(import)
    }
}

pub(crate) fn encode(record: &impl Serialize) -> Bytes {
    postcard::to_extend(record, vec![FORMAT]).expect("a record is always serializable").into()
}

pub(crate) fn decode<T: DeserializeOwned>(
    bytes: &[u8],
    record_kind: &str,
    bytes_max: usize,
) -> Result<T, Error> {
    let rejected = |problem: &str| {
        Err(Error::new(ErrorKind::MarshallingError, format!("the {record_kind} record {problem}")))
    };
    match bytes {
        [] => rejected("is empty"),
        bytes if bytes.len() > bytes_max => rejected("is too large"),
        [FORMAT, rest @ ..] => match postcard::take_from_bytes(rest) {
            Ok((record, [])) => Ok(record),
            _ => rejected("cannot be decoded"),
        },
        [format, ..] => rejected(&format!("has the unsupported format version {format}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::import::Imported;
    use crate::registry::instance::{Check, CheckKind, Mode};

    #[test]
    fn records_survive_their_encoding() {
        let mut instance = Instance::new("a-1", "10.0.0.1", 8080);
        instance.metadata.insert("team".into(), "blue".into());
        instance.mode = Mode::Draining { window_ms: 5000 };
        instance.load = Some(700);
        instance.check = Some(Check::new(CheckKind::Http { path: "/healthz".into() }));
        assert_eq!(Instance::decode(&instance.encode()), Ok(instance));
        let policy = Policy::default();
        assert_eq!(Policy::decode(&policy.encode()), Ok(policy));
        let imported = Imported { instance: Instance::new("a-1", "::1", 80), registered: 7, changed: 9 };
        let import = Import { cluster: u128::MAX, version: 12, instances: vec![imported] };
        assert_eq!(Import::decode(&import.encode()), Ok(import));
    }

    /// Checks the example in docs/internals/formats.md.
    #[test]
    fn the_encoding_matches_the_documented_bytes() {
        let encoded = Instance::new("a", "::1", 80).encode();
        let expected = [
            1, // format version
            1, b'a', 3, b':', b':', b'1', // id, address
            1, 4, b'm', b'a', b'i', b'n', 80, // ports
            0, 1, // protocol, weight
            0, 0, 0, // locality
            0, 0, 0, // metadata, version, generation
            0, 0, 0, // health, reason, mode
            0, 0, 0, 0, // load, cluster, priority, check
        ];
        assert_eq!(encoded, expected.as_slice());
    }

    #[test]
    fn hostile_bytes_give_errors() {
        let good = Instance::new("a", "::1", 80).encode();
        for end in 0..good.len() {
            assert!(Instance::decode(&good[..end]).is_err());
        }
        for bytes in [&[2u8, 1][..], &[1, 0xff, 0xff, 0xff, 0xff, 0x0f], &[1; 100], &[1; 70_000], b"{}"] {
            assert!(Instance::decode(bytes).is_err() && Policy::decode(bytes).is_err());
            assert!(Import::decode(bytes).is_err());
        }
        let mut longer = good.to_vec();
        longer.push(0);
        assert!(Instance::decode(&longer).is_err());
        // The encoding is well formed, but the instance id is invalid.
        assert!(Instance::decode(&Instance::new("../x", "::1", 80).encode()).is_err());
    }
}
