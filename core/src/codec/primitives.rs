//! A hand-written, postcard-compatible codec for records on the hot path.
//!
//! Integers are LEB128 varints, signed ones in zigzag. Byte strings start with their length. Decoding never
//! reads past the end, and never allocates more than the input holds.

/// Why bytes could not be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("failed to decode {what}")]
pub struct DecodeError {
    what: &'static str,
}

impl DecodeError {
    /// Creates an error; `what` names the item that failed to decode.
    pub(crate) fn new(what: &'static str) -> DecodeError {
        DecodeError { what }
    }
}

/// Decodes a value in postcard, which must take all of `bytes`. `what` names it in the error.
pub(crate) fn from_postcard<'a, T: serde::Deserialize<'a>>(
    bytes: &'a [u8],
    what: &'static str,
) -> Result<T, DecodeError> {
    match postcard::take_from_bytes(bytes) {
        Ok((decoded, [])) => Ok(decoded),
        _ => Err(DecodeError::new(what)),
    }
}

/// A stack buffer of varints, so that several can be appended to the output in one copy.
pub(crate) struct VarintBuffer<const N: usize> {
    bytes: [u8; N],
    length: usize,
}

impl<const N: usize> VarintBuffer<N> {
    /// Creates an empty buffer. `N` must cover the worst case: ten bytes per 64-bit integer, five per 32-bit
    /// one.
    pub fn new() -> VarintBuffer<N> {
        VarintBuffer { bytes: [0; N], length: 0 }
    }

    /// Adds an unsigned integer.
    #[inline]
    pub fn put_u64(&mut self, mut value: u64) {
        // A local variable stays in a register, whereas the field would be stored and loaded for each byte.
        let mut end = self.length;
        while value >= 0x80 {
            self.bytes[end] = value as u8 | 0x80;
            end += 1;
            value >>= 7;
        }
        self.bytes[end] = value as u8;
        self.length = end + 1;
    }

    /// Adds a signed integer.
    #[inline]
    pub fn put_i64(&mut self, value: i64) {
        self.put_u64(((value << 1) ^ (value >> 63)) as u64);
    }

    /// Returns the encoded bytes.
    pub fn as_slice(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

/// Appends an unsigned integer.
pub(crate) fn put_u64(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Appends a byte string with its length.
pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_u64(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// A cursor that decodes values from a byte slice.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader<'a> {
    rest: &'a [u8],
    what: &'static str,
}

impl<'a> Reader<'a> {
    /// Creates a reader for `bytes`. `what` names the item in error messages.
    pub fn new(bytes: &'a [u8], what: &'static str) -> Reader<'a> {
        Reader { rest: bytes, what }
    }

    /// Returns the unread bytes.
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// Returns whether all input has been read.
    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Reads a counter stored as eight little-endian bytes. Values above `u64::MAX / 2` are rejected as
    /// corrupt: no cluster counts that high, and incrementing such a value could overflow.
    pub fn counter(&mut self) -> Result<u64, DecodeError> {
        let count = u64::from_le_bytes(self.array()?);
        if count > u64::MAX / 2 { Err(self.error()) } else { Ok(count) }
    }

    /// Returns a decoding error that names the item being read.
    pub fn error(&self) -> DecodeError {
        DecodeError::new(self.what)
    }

    /// Reads the next `length` bytes.
    pub fn take(&mut self, length: usize) -> Result<&'a [u8], DecodeError> {
        let (taken, rest) = self.rest.split_at_checked(length).ok_or(self.error())?;
        self.rest = rest;
        Ok(taken)
    }

    /// Reads the next `N` bytes as an array.
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let taken = self.take(N)?;
        Ok(taken.try_into().expect("exactly N bytes were taken"))
    }

    /// Reads one byte.
    pub fn u8(&mut self) -> Result<u8, DecodeError> {
        Ok(self.take(1)?[0])
    }

    /// Reads an unsigned varint.
    pub fn u64(&mut self) -> Result<u64, DecodeError> {
        let mut value = 0u64;
        for index in 0..10 {
            let byte = self.u8()?;
            if index == 9 && byte > 1 {
                return Err(self.error());
            }
            value |= u64::from(byte & 0x7f) << (index * 7);
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(self.error())
    }

    /// Reads an unsigned varint that must fit in 32 bits.
    pub fn u32(&mut self) -> Result<u32, DecodeError> {
        u32::try_from(self.u64()?).map_err(|_| self.error())
    }

    /// Reads a zigzag-encoded varint.
    pub fn i64(&mut self) -> Result<i64, DecodeError> {
        let value = self.u64()?;
        Ok((value >> 1) as i64 ^ -((value & 1) as i64))
    }

    /// Reads a zigzag-encoded varint that must fit in 32 bits.
    pub fn i32(&mut self) -> Result<i32, DecodeError> {
        i32::try_from(self.i64()?).map_err(|_| self.error())
    }

    /// Reads a length-prefixed byte string.
    pub fn bytes(&mut self) -> Result<&'a [u8], DecodeError> {
        let length = usize::try_from(self.u64()?).map_err(|_| self.error())?;
        self.take(length)
    }

    /// Reads a length-prefixed UTF-8 string.
    pub fn str(&mut self) -> Result<&'a str, DecodeError> {
        std::str::from_utf8(self.bytes()?).map_err(|_| self.error())
    }

    /// Returns an error if any input is left unread.
    pub fn finish(self) -> Result<(), DecodeError> {
        if self.rest.is_empty() { Ok(()) } else { Err(self.error()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_are_written_as_postcard_writes_them() {
        for value in [0, 1, 127, 128, 300, 1 << 40, u64::MAX, u64::MAX - 1] {
            let (mut out, mut signed) = (Vec::new(), Vec::new());
            put_u64(&mut out, value);
            assert_eq!(out, postcard::to_stdvec(&value).expect("integers encode"));
            assert_eq!(Reader::new(&out, "test").u64(), Ok(value));
            let mut integers = VarintBuffer::<10>::new();
            integers.put_i64(value as i64);
            signed.extend_from_slice(integers.as_slice());
            assert_eq!(signed, postcard::to_stdvec(&(value as i64)).expect("integers encode"));
            assert_eq!(Reader::new(&signed, "test").i64(), Ok(value as i64));
        }
    }

    #[test]
    fn hostile_bytes_give_errors() {
        assert!(Reader::new(&[0xff; 10], "test").u64().is_err());
        assert!(Reader::new(&[0x80], "test").u64().is_err());
        assert!(Reader::new(&[0xff, 0xff, 0xff, 0xff, 0x0f, 1], "test").bytes().is_err());
        assert!(Reader::new(&[1, 0xff], "test").str().is_err());
        assert!(Reader::new(&[1], "test").finish().is_err());
    }
}
