//! Decides whether names and values are shown decoded, and formats them for lists.
//!
//! A terminal gets them decoded. A pipe and JSON get what is stored, unless `--decode` asks for more.

use std::borrow::Cow;
use std::cell::Cell;
use std::io::IsTerminal;

use clap::Args;
use quorate_decode::{BYTES_MAX, Content, Decoded, Json};
use serde::Serialize;

use crate::output::human::{excerpt, line};
use crate::output::json::DataJson;
use crate::output::{Format, Output};

/// How many characters of an escaped binary value a list shows.
const BINARY_WIDTH_MAX: usize = 60;
/// The length up to which a stored name is repeated after its decoded form. Dubbo's names would fill the screen.
const STORED_NAME_BYTES_MAX: usize = 80;

#[derive(Args, Clone, Copy, Debug, Default)]
pub struct DecodingArguments {
    /// Decode names and values for a pipe or JSON too, as for a terminal.
    #[arg(long)]
    pub decode: bool,
    /// Decode nothing, even for a terminal.
    #[arg(long, conflicts_with = "decode")]
    pub raw: bool,
}

/// How one command shows names and values.
#[derive(Debug, Default)]
pub struct Decoding {
    pub is_on: bool,
    has_decoded_name: Cell<bool>,
}

/// A decoded value in JSON output.
#[derive(Debug, Default, Serialize)]
pub struct DecodedJson {
    /// The encodings, outermost first.
    formats: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    json: Option<Json>,
    /// The payload, unless it is JSON or protobuf.
    #[serde(flatten)]
    data: DataJson,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

impl From<&Decoded<'_>> for DecodedJson {
    fn from(decoded: &Decoded<'_>) -> DecodedJson {
        let formats = decoded.formats.iter().map(|format| format.to_string().to_lowercase()).collect();
        let (json, data) = match &decoded.content {
            Content::Json(json) => (Some(json.clone()), DataJson::default()),
            Content::Text | Content::Binary => (None, DataJson::new(Some(&decoded.payload))),
        };
        DecodedJson { formats, json, data, error: None }
    }
}

impl Decoding {
    pub fn new(DecodingArguments { decode, raw }: DecodingArguments, output: &Output) -> Decoding {
        let is_for_people = output.format == Format::Table && std::io::stdout().is_terminal();
        Decoding { is_on: decode || is_for_people && !raw, ..Decoding::default() }
    }

    /// Returns a name or a path for one line of a list. On a terminal, a decoded name is marked, because another node
    /// may have that as its stored name.
    pub fn name(&self, name: &str) -> String {
        let Some(decoded) = self.decoded_name(name) else { return line(name) };
        if !std::io::stdout().is_terminal() {
            return line(&decoded);
        }
        self.has_decoded_name.set(true);
        if name.len() > STORED_NAME_BYTES_MAX {
            return line(&format!("{decoded} (decoded)"));
        }
        line(&format!("{decoded} (stored as {name})"))
    }

    /// Returns the decoded name, if decoding is on and changes it.
    pub fn decoded_name(&self, name: &str) -> Option<String> {
        self.is_on.then(|| quorate_decode::name(name)).filter(|decoded| decoded != name).map(Cow::into_owned)
    }

    /// Returns a value for JSON output, if decoding is on.
    pub fn json(&self, data: Option<&[u8]>) -> Option<DecodedJson> {
        Some(match quorate_decode::value(data.filter(|_| self.is_on)?, BYTES_MAX) {
            Ok(decoded) => DecodedJson::from(&decoded),
            Err(error) => DecodedJson { error: Some(error.to_string()), ..DecodedJson::default() },
        })
    }

    /// Returns a value as one line, of whose content at most `width` characters are shown.
    pub fn preview(&self, data: &[u8], width: usize) -> String {
        if !self.is_on {
            return excerpt(data, width);
        }
        let decoded = match quorate_decode::value(data, BYTES_MAX) {
            Ok(decoded) => decoded,
            Err(error) => return format!("[not decoded: {error}]"),
        };
        let payload = &decoded.payload;
        let content = match &decoded.content {
            Content::Json(json) => excerpt(json.compact().as_bytes(), width),
            Content::Text => excerpt(payload, width),
            Content::Binary => excerpt(payload, width.min(BINARY_WIDTH_MAX)),
        };
        match decoded.formats[..] {
            [] | [quorate_decode::Format::Json] => content,
            _ => format!("[{}] {content}", decoded.format_names()),
        }
    }

    /// Says so if a name was shown decoded, because other commands take the stored name.
    pub fn note_names(&self, output: &Output) {
        if self.has_decoded_name.get() {
            output.note("names are percent-decoded; --raw shows the stored names, which other commands take");
        }
    }
}
