//! Jute, ZooKeeper's record encoding: big-endian and length-prefixed, with length −1 for null. The writer can
//! also produce invalid records. The reader is strict.

/// Appends fields to a record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Writer(pub Vec<u8>);

impl Writer {
    /// Returns the record, and leaves the writer empty.
    pub fn finish(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.0)
    }

    /// Appends a byte.
    pub fn byte(&mut self, value: u8) -> &mut Writer {
        self.0.push(value);
        self
    }

    /// Appends a 32-bit integer.
    pub fn int(&mut self, value: i32) -> &mut Writer {
        self.0.extend(value.to_be_bytes());
        self
    }

    /// Appends a 64-bit integer.
    pub fn long(&mut self, value: i64) -> &mut Writer {
        self.0.extend(value.to_be_bytes());
        self
    }

    /// Appends a length-prefixed buffer. `None` is encoded as null.
    pub fn bytes(&mut self, value: Option<&[u8]>) -> &mut Writer {
        match value {
            None => self.int(-1),
            Some(bytes) => {
                self.int(bytes.len() as i32);
                self.0.extend(bytes);
                self
            }
        }
    }

    /// Appends a length-prefixed string.
    pub fn text(&mut self, value: &str) -> &mut Writer {
        self.bytes(Some(value.as_bytes()))
    }
}

/// Reads fields from a record.
#[derive(Debug)]
pub struct Reader<'a>(pub &'a [u8]);

/// The record is truncated or contains an invalid length.
#[derive(Debug)]
pub struct Truncated;

impl From<Truncated> for std::io::Error {
    fn from(_: Truncated) -> std::io::Error {
        std::io::Error::other("truncated record")
    }
}

impl<'a> Reader<'a> {
    /// Reads `count` bytes.
    pub fn take(&mut self, count: usize) -> Result<&'a [u8], Truncated> {
        let (head, rest) = self.0.split_at_checked(count).ok_or(Truncated)?;
        self.0 = rest;
        Ok(head)
    }

    /// Reads a byte.
    pub fn byte(&mut self) -> Result<u8, Truncated> {
        Ok(self.take(1)?[0])
    }

    /// Reads a 32-bit integer.
    pub fn int(&mut self) -> Result<i32, Truncated> {
        let bytes = self.take(4)?;
        Ok(i32::from_be_bytes(bytes.try_into().map_err(|_| Truncated)?))
    }

    /// Reads a 64-bit integer.
    pub fn long(&mut self) -> Result<i64, Truncated> {
        let bytes = self.take(8)?;
        Ok(i64::from_be_bytes(bytes.try_into().map_err(|_| Truncated)?))
    }

    /// Reads a length-prefixed buffer. Returns `None` for null.
    pub fn bytes(&mut self) -> Result<Option<&'a [u8]>, Truncated> {
        match self.int()? {
            -1 => Ok(None),
            length => self.take(usize::try_from(length).map_err(|_| Truncated)?).map(Some),
        }
    }

    /// Reads a length-prefixed string. A null string is returned as `(null)`.
    pub fn text(&mut self) -> Result<String, Truncated> {
        Ok(self.bytes()?.map_or_else(|| "(null)".into(), |bytes| String::from_utf8_lossy(bytes).into_owned()))
    }
}
