//! Decodes the names and values that programs store, for the CLI and the console.
//!
//! ```text
//!   stored bytes ──▶ gzip, zstd, HBase's header ──▶ payload ──▶ JSON, text, protobuf or binary
//! ```
//!
//! Protobuf is shown as [`Json`] whose keys are field numbers, so both are printed and queried alike.
//!
//! Any client may have written a value, so its size and depth are limited. Decoded text can have control characters,
//! which the caller must escape.

mod field;
mod json;
mod protobuf;
mod query;
mod search;
mod wrappers;

use std::borrow::Cow;
use std::fmt;

use percent_encoding::percent_decode_str;
use quorate_core::text::human::hex;
use quorate_core::text::{self, escape_bytes};
use thiserror::Error;

pub use self::field::Field;
pub use self::json::Json;
pub use self::query::{Condition, Query};
pub use self::search::{Gap, Searched};

/// The limit on decompressed bytes for a caller that has the machine to itself.
pub const BYTES_MAX: usize = 16 << 20;
/// The limit on nested objects, arrays and messages.
pub const DEPTH_MAX: usize = 64;
/// The limit on compressions and headers around one payload.
const WRAPPERS_MAX: usize = 4;
/// The limit on protobuf fields, each of which takes far more memory than its two bytes in the value.
const FIELDS_MAX: usize = 100_000;

/// An encoding that was recognized.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Gzip,
    Zstd,
    HBase,
    Json,
    Protobuf,
}

impl fmt::Display for Format {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Format::Gzip => "gzip",
            Format::Zstd => "zstd",
            Format::HBase => "HBase",
            Format::Json => "JSON",
            Format::Protobuf => "protobuf",
        })
    }
}

/// Why a value is not decoded.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Error {
    #[error("its {0} data expands to more than the limit of {mib} MiB", mib = .1 >> 20)]
    TooLarge(Format, usize),
    #[error("its {0} data is nested deeper than the limit of {DEPTH_MAX} levels")]
    TooDeep(Format),
    #[error("it has more than the limit of {WRAPPERS_MAX} layers of compression")]
    TooManyWrappers,
    #[error("its protobuf data has more than the limit of {FIELDS_MAX} fields")]
    TooManyFields,
    #[error("its {0} data is damaged: {1}")]
    Damaged(Format, String),
    #[error("it is not valid JSON: {0}")]
    InvalidJson(String),
}

/// What a payload contains.
#[derive(Debug)]
pub enum Content {
    /// JSON, or protobuf that was converted to it.
    Json(Json),
    /// Mostly text, in UTF-8 or another encoding that extends ASCII.
    Text,
    Binary,
}

/// A decoded value.
#[derive(Debug)]
pub struct Decoded<'a> {
    /// The encodings, outermost first.
    pub formats: Vec<Format>,
    /// The value without its compression and headers. JSON is UTF-8 without a byte order mark.
    pub payload: Cow<'a, [u8]>,
    pub content: Content,
}

impl Decoded<'_> {
    /// Returns the encodings as a list, such as "gzip, JSON".
    pub fn format_names(&self) -> String {
        Vec::from_iter(self.formats.iter().map(Format::to_string)).join(", ")
    }

    /// Returns the content as text for people, unless it is binary. Bytes that are not UTF-8 are escaped.
    pub fn text(&self) -> Option<Cow<'_, str>> {
        match &self.content {
            Content::Json(json) => Some(json.indented()),
            Content::Text => Some(match str::from_utf8(&self.payload) {
                Ok(text) => text.into(),
                Err(_) => escape_bytes(&self.payload, &['\n', '\r', '\t']).into(),
            }),
            Content::Binary => None,
        }
    }

    /// Returns text that is not UTF-8 as Latin-1, the encoding of Java's properties. That is a guess, which is good
    /// enough for a search.
    pub fn latin1(&self) -> Option<String> {
        let is_other_encoding =
            matches!(self.content, Content::Text) && str::from_utf8(&self.payload).is_err();
        is_other_encoding.then(|| self.payload.iter().copied().map(char::from).collect())
    }

    /// Returns why text that looks like JSON has no fields.
    pub fn json_error(&self) -> Option<Error> {
        matches!(self.content, Content::Text)
            .then(|| json::syntax_error(&self.payload))?
            .map(Error::InvalidJson)
    }

    /// Returns the field at `path`, as [`Json::field`] does. Text and binary data have none.
    pub fn field(&self, path: &str) -> Option<Json> {
        match &self.content {
            Content::Json(json) => json.field(path),
            Content::Text | Content::Binary => None,
        }
    }
}

/// Decodes a value, of which at most `bytes_max` are decompressed.
///
/// # Errors
/// If the value exceeds a limit, or its compressed data is damaged. An unknown format is [`Content::Binary`].
pub fn value(data: &[u8], bytes_max: usize) -> Result<Decoded<'_>, Error> {
    let (mut formats, payload) = wrappers::remove(data, bytes_max)?;
    if let Some(text) = after_byte_order_mark(&payload)
        && let Some(json) = Json::parse(&text)?
    {
        formats.push(Format::Json);
        return Ok(Decoded { formats, payload: text.into_bytes().into(), content: Content::Json(json) });
    }
    let is_text = is_readable(&payload);
    // A message can also be valid text, which is the better guess unless a header announces protobuf.
    let is_plain = is_text && formats.last() != Some(&Format::HBase) && count_controls(&payload) == 0;
    let parsed = match str::from_utf8(&payload) {
        _ if !is_plain => protobuf::to_json(&payload)?.map(|json| (Format::Protobuf, json)),
        Ok(text) => Json::parse(text)?.map(|json| (Format::Json, json)),
        Err(_) => None,
    };
    let content = match parsed {
        Some((format, json)) => {
            formats.push(format);
            Content::Json(json)
        }
        None if is_text => Content::Text,
        None => Content::Binary,
    };
    Ok(Decoded { formats, payload, content })
}

/// Decodes a percent-encoded name, or each such name in a path.
pub fn name(path: &str) -> Cow<'_, str> {
    if !path.contains('%') {
        return path.into();
    }
    let names = path.split('/').map(|name| {
        // An encoder leaves no spaces and nothing outside ASCII, so such a name means its percent signs.
        let is_encoded = name.bytes().all(|byte| byte.is_ascii_graphic());
        percent_decode_str(name).decode_utf8().ok().filter(|_| is_encoded).unwrap_or(name.into())
    });
    Vec::from_iter(names).join("/").into()
}

/// Formats 16 bytes to a line: their offset, their hexadecimal digits, and those that are printable.
pub fn hex_dump(data: &[u8]) -> String {
    let mut dump = String::new();
    for (number, line) in data.chunks(16).enumerate() {
        let digits = hex(line);
        let digits = Vec::from_iter((0..line.len()).map(|index| &digits[2 * index..][..2])).join(" ");
        let printable = |byte: &u8| if (b' '..=b'~').contains(byte) { char::from(*byte) } else { '.' };
        let letters = String::from_iter(line.iter().map(printable));
        dump += &format!("{:06x}  {digits:<48} {letters}\n", number * 16);
    }
    dump
}

/// Returns the text after a byte order mark of UTF-8 or UTF-16, which editors on Windows write.
fn after_byte_order_mark(data: &[u8]) -> Option<String> {
    matches!(data, [0xef, 0xbb, 0xbf, ..] | [0xff, 0xfe, ..] | [0xfe, 0xff, ..])
        .then(|| text::decode(data).ok())?
}

fn count_controls(data: &[u8]) -> usize {
    data.iter().filter(|byte| **byte < b' ' && !matches!(byte, b'\t' | b'\n' | b'\r')).count()
}

/// Returns whether data is readable as text, with its control characters and its invalid bytes escaped.
fn is_readable(data: &[u8]) -> bool {
    let controls = count_controls(data);
    let invalid: usize = data.utf8_chunks().map(|chunk| chunk.invalid().len()).sum();
    // Random bytes need twice as many escapes.
    if controls + invalid <= data.len() / 4 {
        return true;
    }
    // A short text may have colour codes.
    if invalid == 0 {
        return controls <= 8 && !data.contains(&0);
    }
    // In the legacy encodings of other scripts, little more than the spaces is ASCII.
    controls == 0 && (invalid <= data.len() / 2 || data.iter().any(u8::is_ascii_whitespace))
}
