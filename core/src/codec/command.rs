//! Encodes a command, in postcard.

use bytes::Bytes;

use super::primitives::{DecodeError, from_postcard};
use crate::operations::command::{Command, Origin};

impl Command {
    /// Appends the encoded command to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let encoded = postcard::to_extend(self, std::mem::take(out));
        *out = encoded.expect("a command is always serializable");
    }

    /// Returns the encoded command. The buffer is allocated at its final size, because growing it would copy
    /// large node data a second time.
    pub fn encoded(&self) -> Bytes {
        let length = postcard::serialize_with_flavor(self, postcard::ser_flavors::Size::default());
        let mut bytes = Vec::with_capacity(length.expect("a command is always serializable"));
        self.encode(&mut bytes);
        bytes.into()
    }

    /// Decodes only the origin of an encoded command, without copying the command's values.
    ///
    /// # Errors
    /// [`DecodeError`] if the bytes do not start with a valid origin.
    pub fn decode_origin(bytes: &[u8]) -> Result<Origin, DecodeError> {
        postcard::from_bytes(bytes).map_err(|_| DecodeError::new("command"))
    }

    /// Decodes a command. Trailing bytes are an error.
    ///
    /// # Errors
    /// [`DecodeError`] if the bytes are not one command.
    pub fn decode(bytes: &[u8]) -> Result<Command, DecodeError> {
        from_postcard(bytes, "command")
    }
}
