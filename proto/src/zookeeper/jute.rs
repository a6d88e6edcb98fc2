//! Jute, ZooKeeper's record encoding: big-endian integers, and length-prefixed buffers, strings and vectors
//! (length −1 means null). [`super::records`] defines the records.

use bytes::{Buf, BufMut, Bytes, BytesMut};

/// A decoding error: the bytes are not a valid record of the expected type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed;

/// Splits a complete frame off the front of `buffer`. If the frame is incomplete, reserves capacity for the
/// rest and returns `None`. Fails if the frame length is negative or exceeds `bytes_max`.
pub fn take_frame(buffer: &mut BytesMut, bytes_max: usize) -> Result<Option<Bytes>, Malformed> {
    let Some(length) = buffer.first_chunk::<4>() else { return Ok(None) };
    let length = usize::try_from(i32::from_be_bytes(*length)).map_err(|_| Malformed)?;
    if length > bytes_max {
        return Err(Malformed);
    }
    if buffer.len() < 4 + length {
        buffer.reserve(4 + length - buffer.len());
        return Ok(None);
    }
    let mut frame = buffer.split_to(4 + length);
    Ok(Some(frame.split_off(4).freeze()))
}

/// A record decoder. It checks every length against the remaining input before allocating.
#[derive(Debug)]
pub struct Reader {
    rest: Bytes,
}

impl Reader {
    /// Creates a reader for one frame.
    pub fn new(frame: Bytes) -> Reader {
        Reader { rest: frame }
    }

    /// Returns the number of unread bytes.
    pub fn remaining(&self) -> usize {
        self.rest.len()
    }

    /// Reads a 32-bit integer.
    pub fn int(&mut self) -> Result<i32, Malformed> {
        self.rest.try_get_i32().map_err(|_| Malformed)
    }

    /// Reads a 64-bit integer.
    pub fn long(&mut self) -> Result<i64, Malformed> {
        self.rest.try_get_i64().map_err(|_| Malformed)
    }

    /// Reads a boolean.
    pub fn boolean(&mut self) -> Result<bool, Malformed> {
        self.rest.try_get_u8().map(|byte| byte != 0).map_err(|_| Malformed)
    }

    /// Reads a buffer without copying it. Returns `None` for a null buffer.
    pub fn buffer(&mut self) -> Result<Option<Bytes>, Malformed> {
        let length = self.int()?;
        if length == -1 {
            return Ok(None);
        }
        match usize::try_from(length) {
            Ok(length) if length <= self.rest.len() => Ok(Some(self.rest.split_to(length))),
            _ => Err(Malformed),
        }
    }

    /// Reads a string that may be null. Invalid UTF-8 is replaced by U+FFFD, as in Java; no valid path
    /// contains that character.
    pub fn nullable_string(&mut self) -> Result<Option<String>, Malformed> {
        let bytes = self.buffer()?;
        Ok(bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
    }

    /// Reads a string, and fails if it is null.
    pub fn string(&mut self) -> Result<String, Malformed> {
        self.nullable_string()?.ok_or(Malformed)
    }

    /// Reads a vector whose elements take at least `element_bytes` each. A negative count yields an empty
    /// vector.
    pub fn vector<T>(
        &mut self,
        element_bytes: usize,
        mut element: impl FnMut(&mut Reader) -> Result<T, Malformed>,
    ) -> Result<Vec<T>, Malformed> {
        let count = self.int()?;
        let count = usize::try_from(count).unwrap_or(0);
        if count > self.rest.len() / element_bytes.max(1) {
            return Err(Malformed);
        }
        (0..count).map(|_| element(self)).collect()
    }
}

/// Writes a length-prefixed buffer. `None` is written as length −1.
pub fn put_buffer(out: &mut BytesMut, bytes: Option<&[u8]>) {
    match bytes {
        None => out.put_i32(-1),
        Some(bytes) => {
            out.put_i32(i32::try_from(bytes.len()).unwrap_or(i32::MAX));
            out.put_slice(bytes);
        }
    }
}

/// Writes a length-prefixed string.
pub fn put_string(out: &mut BytesMut, text: &str) {
    put_buffer(out, Some(text.as_bytes()));
}

/// Writes the element count, then each element with `put`.
pub fn put_vector<T>(out: &mut BytesMut, elements: &[T], mut put: impl FnMut(&mut BytesMut, &T)) {
    out.put_i32(i32::try_from(elements.len()).unwrap_or(i32::MAX));
    for element in elements {
        put(out, element);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_survive_a_round_trip() {
        let mut out = BytesMut::new();
        put_string(&mut out, "/a");
        put_buffer(&mut out, None);
        put_buffer(&mut out, Some(b""));
        put_vector(&mut out, &["x", "y"], |out, text| put_string(out, text));
        let mut reader = Reader::new(out.freeze());
        assert_eq!(reader.string(), Ok("/a".into()));
        assert_eq!(reader.buffer(), Ok(None));
        assert_eq!(reader.buffer(), Ok(Some(Bytes::new())));
        assert_eq!(reader.vector(4, Reader::string), Ok(vec!["x".into(), "y".into()]));
        assert_eq!(reader.remaining(), 0);
    }

    #[test]
    fn lengths_beyond_the_frame_are_rejected() {
        for length in [5_i32, i32::MAX, -2, i32::MIN] {
            let mut frame = length.to_be_bytes().to_vec();
            frame.extend(b"abcd");
            assert_eq!(Reader::new(frame.clone().into()).buffer(), Err(Malformed), "{length}");
            let elements = if length < 0 { Ok(Vec::new()) } else { Err(Malformed) };
            assert_eq!(Reader::new(frame.into()).vector(4, Reader::int), elements, "{length}");
        }
        assert_eq!(Reader::new(Bytes::from_static(b"abc")).int(), Err(Malformed));
        assert_eq!(Reader::new(Bytes::from_static(&[0, 0, 0, 1, 0xff])).string(), Ok("\u{fffd}".into()));
        assert_eq!(Reader::new(Bytes::from_static(&[0xff; 4])).string(), Err(Malformed));
    }
}
