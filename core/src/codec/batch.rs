//! The payload of a log entry: an entry header, and the commands that the leader batched into the entry.
//!
//! The encoding is a format version, the header, then each command prefixed with its length
//! (docs/formats.md).

use bytes::{BufMut, Bytes, BytesMut};

use crate::cluster::version::{ClusterVersion, NEWEST_VERSION, UnsupportedClusterVersion};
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
    count: usize,
}

impl BatchBuilder {
    /// Starts a payload with the given entry header and no commands.
    pub fn new(header: EntryHeader) -> BatchBuilder {
        let mut bytes = BytesMut::with_capacity(512);
        bytes.put_u8(VERSION);
        bytes.put_i64(header.time.0);
        bytes.put_slice(&header.entropy);
        BatchBuilder { bytes, count: 0 }
    }

    /// Appends a command that was encoded by [`Command::encode`].
    pub fn push(&mut self, encoded_command: &[u8]) {
        let length = u32::try_from(encoded_command.len()).expect("requests are bounded far below 4 GiB");
        self.bytes.put_u32(length);
        self.bytes.put_slice(encoded_command);
        self.count += 1;
    }

    /// Returns the number of commands.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Returns whether the payload has no commands.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the current size of the payload in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes.len()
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
        let commands = std::iter::from_fn(move || {
            if rest.is_empty() {
                return None;
            }
            let command = split_command(&mut rest).and_then(|bytes| Command::decode(&bytes));
            if command.is_err() {
                rest.clear();
            }
            Some(command)
        });
        Ok((header, commands))
    }

    /// Decodes the entry header and all commands up front, so that a payload is never partially applied.
    ///
    /// # Errors
    /// [`BatchError`] if the payload is malformed or requires a newer release.
    pub fn decode_all(payload: &Bytes) -> Result<(EntryHeader, Vec<Command>), BatchError> {
        let (header, commands) = Batch::parse(payload)?;
        let commands: Vec<Command> = commands.collect::<Result<_, _>>()?;
        check_supported(&commands)?;
        Ok((header, commands))
    }
}

fn split_command(rest: &mut Bytes) -> Result<Bytes, DecodeError> {
    let mut reader = Reader::new(rest, "length of a command");
    let length = u32::from_be_bytes(reader.array()?) as usize;
    reader.take(length)?;
    let command = rest.slice(4..4 + length);
    *rest = rest.slice(4 + length..);
    Ok(command)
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
    use crate::operations::command::Origin;

    fn command(path: &str) -> Command {
        let operation = Operation::Delete { path: path.into(), version: -1 };
        Command { origin: Origin::Internal, identities: Vec::new(), operation }
    }

    fn payload() -> Bytes {
        let mut batch = BatchBuilder::new(EntryHeader { time: Timestamp(-5), entropy: [9; 16] });
        for path in ["/a", "/b"] {
            let mut encoded = Vec::new();
            command(path).encode(&mut encoded);
            batch.push(&encoded);
        }
        assert_eq!((batch.len(), batch.is_empty()), (2, false));
        batch.finish()
    }

    #[test]
    fn a_payload_round_trips() {
        let (header, commands) = Batch::parse(&payload()).expect("the payload is well formed");
        assert_eq!(header, EntryHeader { time: Timestamp(-5), entropy: [9; 16] });
        assert_eq!(commands.collect::<Vec<_>>(), [Ok(command("/a")), Ok(command("/b"))]);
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
            identities: Vec::new(),
            operation: Operation::Upgrade { cluster_version, release: "9.1.0".into(), cluster: 7 },
        };
        assert_eq!(check_supported(&[raise(1), raise(NEWEST_VERSION.0)]), Ok(()));
        let rejected = check_supported(&[raise(NEWEST_VERSION.0 + 1)])
            .expect_err("the version is unsupported")
            .to_string();
        assert!(rejected.contains("release 9.1.0"), "{rejected}");
    }
}
