//! Splits a subtree file into its entries, whatever its whitespace, and counts its lines.
//!
//! `serde_json` cannot pause in the middle of a document. So this module follows the outer object and the list of
//! nodes, and lets `serde_json` parse each value.

use std::io::{Read, Seek};

use serde::de::DeserializeOwned;

use super::FORMAT;
use super::entry::Entry;
use super::text::Text;

/// The size of the largest entry in bytes. It bounds the memory for a file with a missing brace.
const VALUE_BYTES_MAX: usize = 64 << 20;

/// Why a file is not valid.
#[derive(Debug)]
pub(super) struct Problem {
    pub line: u64,
    pub text: String,
}

/// The fields of the document beside `nodes`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Header {
    pub format: Option<u32>,
    pub kinds: Option<bool>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Position {
    Start,
    /// After an entry of `nodes`.
    Entry,
    End,
}

pub(super) struct Scanner<'a, R> {
    text: Text<'a, R>,
    chunk: Vec<u8>,
    index: usize,
    /// The byte before the next one, which tells whether a line feed completes a carriage return.
    previous: u8,
    position: Position,
    pub line: u64,
    /// The fields that were passed so far.
    pub header: Header,
}

impl<'a, R: Read + Seek> Scanner<'a, R> {
    pub fn new(text: Text<'a, R>) -> Self {
        let (position, header) = (Position::Start, Header::default());
        Scanner { text, chunk: Vec::new(), index: 0, previous: 0, position, line: 1, header }
    }

    /// Returns the next entry and its line, or `None` once the whole document is known to be valid.
    pub fn next(&mut self) -> Result<Option<(Entry, u64)>, Problem> {
        let has_entry = match self.position {
            Position::End => return Ok(None),
            Position::Start => {
                self.expect(b"{")?;
                if !self.fields()? {
                    return Err(self.problem("the field `nodes` is missing"));
                }
                self.expect(b"[")?;
                self.token()? != Some(b']') || self.expect(b"]")? != b']'
            }
            Position::Entry => self.expect(b",]")? == b',',
        };
        if has_entry {
            self.position = Position::Entry;
            return self.entry().map(Some);
        }
        self.position = Position::End;
        if self.expect(b",}")? == b',' && self.fields()? {
            return Err(self.problem("the field `nodes` appears twice"));
        }
        match self.token()? {
            None => Ok(None),
            Some(_) => Err(self.problem("there is text after the end of the document")),
        }
    }

    /// Reads the document's fields. Returns true before the value of `nodes`, and false at the document's end.
    fn fields(&mut self) -> Result<bool, Problem> {
        loop {
            if self.token()? != Some(b'"') {
                return Err(self.problem("expected the name of a field, such as \"nodes\""));
            }
            let (name, _) = self.value::<String>()?;
            self.expect(b":")?;
            match name.as_str() {
                "nodes" => return Ok(true),
                // Where the console exported the subtree. Only its import dialog uses that, as a proposal.
                "root" => drop(self.value::<String>()?),
                "kinds" => self.header.kinds = Some(self.value()?.0),
                "format" => match self.value::<u32>()?.0 {
                    FORMAT => self.header.format = Some(FORMAT),
                    other => {
                        return Err(
                            self.problem(format!("this release reads only format {FORMAT}, not {other}"))
                        );
                    }
                },
                _ => {
                    return Err(self
                        .problem(format!("unknown field `{name}`, expected `format`, `kinds` or `nodes`")));
                }
            }
            if self.expect(b",}")? == b'}' {
                return Ok(false);
            }
        }
    }

    /// Parses the next entry. Most lie on one line within the current chunk, and need not be copied from it.
    fn entry(&mut self) -> Result<(Entry, u64), Problem> {
        self.token()?;
        let Some((entry, length)) = entry_on_line(&self.chunk[self.index..]) else { return self.value() };
        self.index += length;
        self.previous = self.chunk[self.index - 1];
        Ok((entry, self.line))
    }

    /// Parses the next value. Also returns the line at which it starts.
    fn value<T: DeserializeOwned>(&mut self) -> Result<(T, u64), Problem> {
        if matches!(self.token()?, None | Some(b',' | b']' | b'}')) {
            return Err(self.unexpected("a value"));
        }
        let (line, mut bytes) = (self.line, Vec::new());
        let (mut depth, mut is_string, mut is_escaped) = (0_usize, false, false);
        while let Some(byte) = self.peek()? {
            match byte {
                // A string ends on its line. Stop here, and let the parser report it.
                b'\n' | b'\r' if is_string => break,
                _ if is_string => {
                    (is_string, is_escaped) = (is_escaped || byte != b'"', !is_escaped && byte == b'\\')
                }
                b',' | b':' | b']' | b'}' | b' ' | b'\t' | b'\n' | b'\r' if depth == 0 => break,
                b'"' => is_string = true,
                b'{' | b'[' => depth += 1,
                b'}' | b']' => depth -= 1,
                _ => {}
            }
            if (self.previous, byte) != (b'\r', b'\n') {
                bytes.push(if byte == b'\r' { b'\n' } else { byte });
            }
            self.advance(byte);
            let is_closed = depth == 0 && !is_string && matches!(byte, b'"' | b'}' | b']');
            if is_closed || bytes.len() > VALUE_BYTES_MAX {
                break;
            }
        }
        serde_json::from_slice(&bytes).map(|value| (value, line)).map_err(|error| {
            let (text, position) =
                (error.to_string(), format!(" at line {} column {}", error.line(), error.column()));
            let text = if is_string {
                "a string does not end on its line; write a line break as \\n"
            } else if bytes.len() > VALUE_BYTES_MAX && error.is_eof() {
                "the node exceeds 64 MiB"
            } else {
                text.strip_suffix(&position).unwrap_or(&text)
            };
            // A node that lacks its closing brace fails only where the next one starts.
            let last = error.line().max(1) as u64 - 1;
            let start =
                if last > 0 { format!(", in the value that starts at line {line}") } else { String::new() };
            Problem { line: line + last, text: format!("{text}{start}") }
        })
    }

    /// Consumes the next byte that is not whitespace, which must be one of `allowed`.
    fn expect(&mut self, allowed: &[u8]) -> Result<u8, Problem> {
        let Some(byte) = self.token()?.filter(|byte| allowed.contains(byte)) else {
            let names = Vec::from_iter(allowed.iter().map(|byte| format!("`{}`", char::from(*byte))));
            return Err(self.unexpected(&names.join(" or ")));
        };
        self.advance(byte);
        Ok(byte)
    }

    fn unexpected(&self, expected: &str) -> Problem {
        match self.chunk.get(self.index) {
            Some(byte) => self.problem(format!("expected {expected}, but found `{}`", byte.escape_ascii())),
            None => self.problem(format!("expected {expected}, but the file ends")),
        }
    }

    /// Skips whitespace, and returns the next byte without consuming it.
    fn token(&mut self) -> Result<Option<u8>, Problem> {
        loop {
            match self.peek()? {
                Some(byte @ (b' ' | b'\t' | b'\n' | b'\r')) => self.advance(byte),
                other => return Ok(other),
            }
        }
    }

    fn peek(&mut self) -> Result<Option<u8>, Problem> {
        if self.index == self.chunk.len() {
            self.chunk = self.text.chunk().map_err(|error| self.problem(error.to_string()))?;
            self.index = 0;
        }
        Ok(self.chunk.get(self.index).copied())
    }

    fn advance(&mut self, byte: u8) {
        self.line += u64::from(byte == b'\r' || (byte == b'\n' && self.previous != b'\r'));
        (self.index, self.previous) = (self.index + 1, byte);
    }

    pub fn problem(&self, text: impl Into<String>) -> Problem {
        Problem { line: self.line, text: text.into() }
    }
}

/// Returns the entry at the start of `text` and its length, if it is valid and has no line break.
fn entry_on_line(text: &[u8]) -> Option<(Entry, usize)> {
    let mut entries = serde_json::Deserializer::from_slice(text).into_iter();
    let entry = entries.next()?.ok()?;
    let parsed = &text[..entries.byte_offset()];
    (!parsed.contains(&b'\n') && !parsed.contains(&b'\r')).then_some((entry, parsed.len()))
}
