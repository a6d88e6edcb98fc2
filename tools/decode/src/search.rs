//! Searches a value in all the forms in which a user may have seen it, for `quorate find` and the console.

use std::cell::{Cell, OnceCell};

use crate::{Content, Decoded, Error, Json};

/// A node's data, which is decoded only if the stored bytes do not decide.
pub struct Searched<'a> {
    /// `None` if the node has no data, which contains not even the empty text.
    stored: Option<&'a [u8]>,
    bytes_max: usize,
    decoded: OnceCell<Result<Decoded<'a>, Error>>,
    is_field_requested: Cell<bool>,
}

/// Why a value that does not match may still have what the user looks for.
pub enum Gap {
    Undecoded(Error),
    Binary,
}

impl<'a> Searched<'a> {
    /// At most `bytes_max` of the value are decompressed.
    pub fn new(stored: Option<&'a [u8]>, bytes_max: usize) -> Searched<'a> {
        Searched { stored, bytes_max, decoded: OnceCell::new(), is_field_requested: Cell::new(false) }
    }

    /// Returns the first result of `find` for the stored bytes, Latin-1 text, the decompressed bytes, or JSON in either
    /// form in which commands print it.
    pub fn find<T>(&self, find: impl Fn(&str) -> Option<T>) -> Option<T> {
        let stored = self.stored?;
        if let Some(found) = find(&String::from_utf8_lossy(stored)) {
            return Some(found);
        }
        let decoded = self.decoded()?;
        let payload = &*decoded.payload;
        let in_latin1 = || find(&decoded.latin1()?);
        let in_payload = || (payload != stored).then(|| find(&String::from_utf8_lossy(payload)))?;
        let in_json = || {
            let Content::Json(json) = &decoded.content else { return None };
            let is_new = json.compact().as_bytes() != payload;
            is_new.then(|| find(json.compact())).flatten().or_else(|| find(&json.indented()))
        };
        in_latin1().or_else(in_payload).or_else(in_json)
    }

    /// Returns the field at `path`, as [`Json::field`] does.
    pub fn field(&self, path: &str) -> Option<Json> {
        self.is_field_requested.set(true);
        self.decoded()?.field(path)
    }

    /// Returns what could not be searched, if the value had to be decoded.
    pub fn gap(&self) -> Option<Gap> {
        match self.decoded.get()? {
            Err(error) => Some(Gap::Undecoded(error.clone())),
            Ok(Decoded { content: Content::Binary, .. }) => Some(Gap::Binary),
            // A search for text has covered all of invalid JSON.
            Ok(decoded) if self.is_field_requested.get() => decoded.json_error().map(Gap::Undecoded),
            Ok(_) => None,
        }
    }

    fn decoded(&self) -> Option<&Decoded<'a>> {
        let decode = || crate::value(self.stored.unwrap_or_default(), self.bytes_max);
        self.decoded.get_or_init(decode).as_ref().ok()
    }
}
