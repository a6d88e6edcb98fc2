//! Encodes a command, in postcard.

use std::sync::Arc;

use bytes::Bytes;
use serde::Deserialize;

use super::primitives::{DecodeError, from_postcard};
use crate::access::acl::Identity;
use crate::operations::command::{Command, Create, Operation, Origin};

/// The encoded discriminant of [`Operation::Create`].
const CREATE: u8 = 0;
/// The encoded discriminant of [`Operation::SetData`].
const SET_DATA: u8 = 3;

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

/// Decodes the commands of one log entry like [`Command::decode`], but with fewer allocations and copies.
///
/// The data of a create or a set points into the entry. Code that keeps such data must copy it, or it would keep the
/// whole entry in memory.
pub(super) struct CommandDecoder {
    payload: Bytes,
    /// The previous command's identities, with their encoding.
    previous: Option<(Bytes, Arc<[Identity]>)>,
}

impl CommandDecoder {
    pub fn new(payload: Bytes) -> CommandDecoder {
        CommandDecoder { payload, previous: None }
    }

    /// Decodes `bytes`, which must be a part of the payload.
    pub fn decode(&mut self, mut bytes: &[u8]) -> Result<Command, DecodeError> {
        Ok(Command {
            origin: take(&mut bytes)?,
            identities: self.take_identities(&mut bytes)?,
            operation: self.decode_operation(bytes)?,
        })
    }

    fn take_identities(&mut self, bytes: &mut &[u8]) -> Result<Arc<[Identity]>, DecodeError> {
        // The encoding states its own length, so an equal prefix is an equal list.
        if let Some((encoded, identities)) = &self.previous
            && let Some(rest) = bytes.strip_prefix(&encoded[..])
        {
            *bytes = rest;
            return Ok(identities.clone());
        }
        let start = *bytes;
        let identities: Arc<[Identity]> = take(bytes)?;
        let encoded = self.payload.slice_ref(&start[..start.len() - bytes.len()]);
        self.previous = Some((encoded, identities.clone()));
        Ok(identities)
    }

    fn decode_operation(&self, bytes: &[u8]) -> Result<Operation, DecodeError> {
        let share = |data: Option<&[u8]>| data.map(|data| self.payload.slice_ref(data));
        match bytes {
            [CREATE, fields @ ..] => {
                let (path, data, acl, mode) = from_postcard(fields, "command")?;
                Ok(Operation::Create(Create { path, data: share(data), acl, mode }))
            }
            [SET_DATA, fields @ ..] => {
                let (path, data, version) = from_postcard(fields, "command")?;
                Ok(Operation::SetData { path, data: share(data), version })
            }
            _ => from_postcard(bytes, "command"),
        }
    }
}

/// Decodes the value at the start of `bytes`, and advances past it.
fn take<'a, T: Deserialize<'a>>(bytes: &mut &'a [u8]) -> Result<T, DecodeError> {
    let (value, rest) = postcard::take_from_bytes(bytes).map_err(|_| DecodeError::new("command"))?;
    *bytes = rest;
    Ok(value)
}
