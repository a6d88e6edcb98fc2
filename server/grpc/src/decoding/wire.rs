//! Parses protobuf fields without decoding their contents, and without allocating.

use quorate_core::error::{Error, ErrorKind};

/// The maximum length of a varint in bytes.
const VARINT_BYTES_MAX: usize = 10;

/// The start of a field: its key, followed by its value or its length.
#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    pub number: u64,
    /// The value of a varint field, and 0 for other fields.
    pub value: u64,
    /// Whether the field is a string, a message or a packed list.
    pub is_delimited: bool,
    /// The length of this header in bytes.
    pub length: usize,
    /// The number of bytes of the field that follow this header.
    pub payload: usize,
}

impl Header {
    /// Parses the header at the start of `bytes`. Returns `None` if it is incomplete.
    pub fn parse(bytes: &[u8]) -> Result<Option<Header>, Error> {
        let Some((key, length)) = varint(bytes)? else { return Ok(None) };
        let header = Header { number: key >> 3, value: 0, is_delimited: false, length, payload: 0 };
        Ok(match key & 7 {
            0 => varint(&bytes[length..])?.map(|(value, more)| Header {
                value,
                length: length + more,
                ..header
            }),
            1 => Some(Header { payload: 8, ..header }),
            2 => varint(&bytes[length..])?.map(|(payload, more)| Header {
                is_delimited: true,
                length: length + more,
                payload: usize::try_from(payload).unwrap_or(usize::MAX),
                ..header
            }),
            5 => Some(Header { payload: 4, ..header }),
            // The other wire types are groups, which proto3 does not have, or undefined.
            _ => return Err(malformed()),
        })
    }
}

/// Removes the first field from `bytes`, and returns its header and payload. Returns `None` at the end.
pub(super) fn next_field<'a>(bytes: &mut &'a [u8]) -> Result<Option<(Header, &'a [u8])>, Error> {
    if bytes.is_empty() {
        return Ok(None);
    }
    let header = Header::parse(bytes)?.ok_or_else(malformed)?;
    let (payload, rest) = bytes[header.length..].split_at_checked(header.payload).ok_or_else(malformed)?;
    *bytes = rest;
    Ok(Some((header, payload)))
}

/// Returns the error for invalid protobuf. Its kind is `Internal`, to match the gRPC code that tonic returns
/// for such a request.
pub(super) fn malformed() -> Error {
    Error::new(ErrorKind::Internal, "the request is not a valid protobuf message")
}

/// Returns the value and the length of the varint at the start of `bytes`, or `None` if it is incomplete.
fn varint(bytes: &[u8]) -> Result<Option<(u64, usize)>, Error> {
    let mut value = 0;
    for (index, byte) in bytes.iter().take(VARINT_BYTES_MAX).enumerate() {
        value |= u64::from(byte & 0x7f) << (7 * index);
        if byte & 0x80 == 0 {
            return Ok(Some((value, index + 1)));
        }
    }
    if bytes.len() < VARINT_BYTES_MAX { Ok(None) } else { Err(malformed()) }
}
