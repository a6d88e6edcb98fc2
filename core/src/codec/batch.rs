//! The payload of a log entry: an entry header, and the commands that the leader batched into the entry.
//!
//! The encoding is a format version, the header, then each command prefixed with its length
//! (docs/internals/formats.md).

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::cluster::version::{ClusterVersion, NEWEST_VERSION, UnsupportedClusterVersion};
use crate::codec::command::CommandDecoder;
use crate::codec::primitives::{DecodeError, Reader};
use crate::id::Timestamp;
use crate::operations::command::{Command, EntryHeader, Operation};

/// The payload format version that this code writes, and the only one it reads.
const VERSION: u8 = 1;
/// The size in bytes of the fixed prefix of a payload: format version, time and entropy.
const HEAD_BYTES: usize = 1 + 8 + 16;

/// Builds the payload of a log entry.
#[derive(Debug)]
pub struct BatchBuilder {
    bytes: BytesMut,
}

impl BatchBuilder {
    /// Starts a payload with the given entry header and no commands.
    pub fn new(header: EntryHeader) -> BatchBuilder {
        let mut bytes = BytesMut::with_capacity(512);
        bytes.put_u8(VERSION);
        bytes.put_i64(header.time.0);
        bytes.put_slice(&header.entropy);
        BatchBuilder { bytes }
    }

    /// Appends a command that was encoded by [`Command::encode`].
    pub fn push(&mut self, encoded_command: &[u8]) {
        let length = u32::try_from(encoded_command.len()).expect("requests are bounded far below 4 GiB");
        self.bytes.put_u32(length);
        self.bytes.put_slice(encoded_command);
    }

    /// Appends several encoded commands, and grows the buffer only once.
    pub fn extend<'a>(&mut self, commands: impl Iterator<Item = &'a [u8]> + Clone) {
        self.bytes.reserve(commands.clone().map(|command| size_of::<u32>() + command.len()).sum());
        commands.for_each(|command| self.push(command));
    }

    /// Returns the encoded payload.
    pub fn finish(self) -> Bytes {
        self.bytes.freeze()
    }
}

/// Why this build cannot apply a payload.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    /// The payload cannot be fully decoded.
    #[error(transparent)]
    Malformed(#[from] DecodeError),
    /// The payload requires a newer release.
    #[error(transparent)]
    ClusterVersion(#[from] UnsupportedClusterVersion),
}

/// Decodes the payloads of log entries.
#[derive(Debug)]
pub enum Batch {}

impl Batch {
    /// Returns the entry header and an iterator over the commands. The iterator ends after the first decoding
    /// error.
    ///
    /// # Errors
    /// [`DecodeError`] if the header is malformed or has an unsupported format version.
    pub fn parse(
        payload: &Bytes,
    ) -> Result<(EntryHeader, impl Iterator<Item = Result<Command, DecodeError>> + use<>), DecodeError> {
        let mut reader = Reader::new(payload, "log payload");
        if reader.u8()? != VERSION {
            return Err(DecodeError::new("log payload with an unsupported format version"));
        }
        let header =
            EntryHeader { time: Timestamp(i64::from_be_bytes(reader.array()?)), entropy: reader.array()? };
        let mut rest = payload.slice(HEAD_BYTES..);
        let mut decoder = CommandDecoder::new(payload.clone());
        let commands = std::iter::from_fn(move || {
            if rest.is_empty() {
                return None;
            }
            let mut reader = Reader::new(&rest, "length of a command");
            let command = next_command(&mut reader).and_then(|bytes| decoder.decode(bytes));
            let remaining = if command.is_ok() { reader.rest().len() } else { 0 };
            rest.advance(rest.len() - remaining);
            Some(command)
        });
        Ok((header, commands))
    }

    /// Decodes the entry header and all commands up front, so that a payload is never partially applied.
    ///
    /// # Errors
    /// [`BatchError`] if the payload is malformed or requires a newer release.
    pub fn decode_all(payload: &Bytes) -> Result<(EntryHeader, Vec<Command>), BatchError> {
        let (header, decoded) = Batch::parse(payload)?;
        let mut reader = Reader::new(&payload[HEAD_BYTES..], "length of a command");
        let count = std::iter::from_fn(|| next_command(&mut reader).ok()).count();
        let mut commands = Vec::with_capacity(count);
        for command in decoded {
            commands.push(command?);
        }
        check_supported(&commands)?;
        Ok((header, commands))
    }
}

fn next_command<'a>(reader: &mut Reader<'a>) -> Result<&'a [u8], DecodeError> {
    let length = u32::from_be_bytes(reader.array()?);
    reader.take(length as usize)
}

/// Checks that this build can apply `commands`. A member stops rather than apply an entry that it does not
/// support.
///
/// # Errors
/// [`UnsupportedClusterVersion`] if a command raises the cluster version above [`NEWEST_VERSION`].
fn check_supported(commands: &[Command]) -> Result<(), UnsupportedClusterVersion> {
    let unknown = commands.iter().find_map(|command| match &command.operation {
        Operation::Upgrade { cluster_version, release, .. }
            if ClusterVersion(*cluster_version) > NEWEST_VERSION =>
        {
            Some(UnsupportedClusterVersion {
                cluster_version: ClusterVersion(*cluster_version),
                release: release.clone(),
            })
        }
        _ => None,
    });
    unknown.map_or(Ok(()), Err)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::acl::{AclEntry, Identity};
    use crate::operations::command::{Create, Origin};
    use crate::tree::znode::CreateMode;

    fn command(path: &str) -> Command {
        let operation = Operation::Delete { path: path.into(), version: -1 };
        Command { origin: Origin::Internal, identities: [].into(), operation }
    }

    fn payload() -> Bytes {
        let mut batch = BatchBuilder::new(EntryHeader { time: Timestamp(-5), entropy: [9; 16] });
        for path in ["/a", "/b"] {
            let mut encoded = Vec::new();
            command(path).encode(&mut encoded);
            batch.push(&encoded);
        }
        batch.finish()
    }

    #[test]
    fn a_payload_round_trips() {
        let (header, commands) = Batch::parse(&payload()).expect("the payload is well formed");
        assert_eq!(header, EntryHeader { time: Timestamp(-5), entropy: [9; 16] });
        assert_eq!(commands.collect::<Vec<_>>(), [Ok(command("/a")), Ok(command("/b"))]);
    }

    #[test]
    fn each_command_keeps_its_own_identities_and_data() {
        let user = |id: &str| Identity { scheme: "user".into(), id: id.into() };
        let callers = [vec![], vec![user("an")], vec![user("ann")], vec![user("ann"), user("bo")], vec![]];
        let mut commands = Vec::new();
        for identities in callers {
            for data in [None, Some(Bytes::new()), Some(Bytes::from("value"))] {
                let set = Operation::SetData { path: "/a".into(), data: data.clone(), version: 7 };
                let mode = CreateMode::Ttl { ttl_ms: 9 };
                let create =
                    Operation::Create(Create { path: "/b".into(), data, acl: AclEntry::open(), mode });
                for operation in [set, create, Operation::DigestMark] {
                    commands.push(Command {
                        origin: Origin::Internal,
                        identities: identities[..].into(),
                        operation,
                    });
                }
            }
        }
        let mut batch = BatchBuilder::new(EntryHeader::default());
        commands.iter().for_each(|command| batch.push(&command.encoded()));
        let payload = batch.finish();
        let (_, decoded) = Batch::decode_all(&payload).expect("the payload is well formed");
        assert_eq!(decoded, commands);
        for (_, data) in decoded.iter().flat_map(|command| command.operation.written_data()) {
            assert!(
                data.is_empty() || payload.as_ptr_range().contains(&data.as_ptr()),
                "the data was copied"
            );
        }
    }

    #[test]
    fn torn_or_changed_payloads_never_panic() {
        let whole = payload();
        for end in 0..whole.len() {
            if let Ok((_, commands)) = Batch::parse(&whole.slice(..end)) {
                let _ = commands.count();
            }
        }
        for index in 0..whole.len() {
            for value in [0, 1, 0x7f, 0x80, 0xff] {
                let mut bytes = whole.to_vec();
                bytes[index] = value;
                if let Ok((_, commands)) = Batch::parse(&bytes.into()) {
                    let _ = commands.count();
                }
            }
        }
    }

    #[test]
    fn an_unsupported_upgrade_is_rejected_with_the_required_release() {
        let raise = |cluster_version| Command {
            origin: Origin::Internal,
            identities: [].into(),
            operation: Operation::Upgrade { cluster_version, release: "9.1.0".into(), cluster: 7 },
        };
        assert_eq!(check_supported(&[raise(1), raise(NEWEST_VERSION.0)]), Ok(()));
        let rejected = check_supported(&[raise(NEWEST_VERSION.0 + 1)])
            .expect_err("the version is unsupported")
            .to_string();
        assert!(rejected.contains("release 9.1.0"), "{rejected}");
    }
}
