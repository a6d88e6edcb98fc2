//! Handles untrusted text: escapes it for terminals and logs, and decodes text files that may have a byte-order
//! mark and any style of line ending.

mod host_port;
pub mod human;
pub mod pem;
mod secrets;

use std::borrow::Cow;

use encoding_rs::UTF_8;
use thiserror::Error;

pub use self::host_port::HostPort;
pub use self::secrets::{without_tokens, without_value};

/// Returns whether a character can move the cursor, start a line or reorder the text around it: a C0 or C1
/// control, a Unicode line or paragraph separator, or a bidirectional control.
pub fn is_control(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Makes a client's text safe to show on one line of a terminal or log. [Control characters](is_control)
/// become escapes such as `\n` and `\u{1b}`. Escaping a second time changes nothing.
pub fn escape(text: &str) -> Cow<'_, str> {
    match text.contains(is_control) {
        true => Cow::Owned(escape_bytes(text.as_bytes(), &[])),
        false => Cow::Borrowed(text),
    }
}

/// Escapes like [`escape`], except for the characters in `kept`, such as the line feeds of a multi-line text.
/// Bytes that are not UTF-8 become escapes such as `\xff`.
pub fn escape_bytes(data: &[u8], kept: &[char]) -> String {
    let mut text = String::with_capacity(data.len());
    for chunk in data.utf8_chunks() {
        for character in chunk.valid().chars() {
            match is_control(character) && !kept.contains(&character) {
                true => text.extend(character.escape_default()),
                false => text.push(character),
            }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}

/// Replaces the [control characters](is_control) in a JSON document with `\uXXXX` escapes, so that the
/// document is safe to print. The result parses to the same JSON value. `json` must be compact, because line
/// breaks or tabs between tokens would be escaped too.
pub fn escape_json(json: String) -> String {
    if !json.contains(is_control) {
        return json;
    }
    let mut escaped = String::with_capacity(json.len());
    for character in json.chars() {
        match is_control(character) {
            true => escaped.push_str(&format!("\\u{:04x}", u32::from(character))),
            false => escaped.push(character),
        }
    }
    escaped
}

/// A file is not text in a supported encoding.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("line {line} is not UTF-8: save the file as UTF-8")]
pub struct TextError {
    /// The line number, starting at 1.
    pub line: usize,
}

/// Decodes a file that is UTF-8, or UTF-16 with a byte-order mark. Removes the mark, and normalises line endings to
/// `\n`.
///
/// # Errors
/// [`TextError`] for any other encoding.
pub fn decode(bytes: &[u8]) -> Result<String, TextError> {
    let (text, _, is_malformed) = UTF_8.decode(bytes);
    let text = normalize_line_endings(text.into_owned());
    // UTF-32, and UTF-16 without a mark, can be well-formed, but have NULs.
    match text.find(|character| character == '\0' || is_malformed && character == char::REPLACEMENT_CHARACTER)
    {
        Some(offset) => Err(TextError { line: text[..offset].matches('\n').count() + 1 }),
        None => Ok(text),
    }
}

/// Decodes like [`decode`], but also accepts Latin-1, which Java specifies for properties.
///
/// # Errors
/// [`TextError`] if the file has NULs.
pub fn decode_latin1(bytes: &[u8]) -> Result<String, TextError> {
    decode(bytes).or_else(|_| decode(encoding_rs::mem::decode_latin1(bytes).as_bytes()))
}

fn normalize_line_endings(text: String) -> String {
    match text.contains('\r') {
        true => text.replace("\r\n", "\n").replace('\r', "\n"),
        false => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped_and_other_text_is_kept() {
        let escaped = escape("a\r\n\x1b[2J\u{9b}\u{202e}\u{2066}\u{2028}");
        assert_eq!(escaped, r"a\r\n\u{1b}[2J\u{9b}\u{202e}\u{2066}\u{2028}");
        assert_eq!(escape(&escaped), escaped);
        assert_eq!(escape_json("[\"ü\u{9b}\u{202e}\"]".into()), r#"["ü\u009b\u202e"]"#);
        assert_eq!(escape("grün 名前 \"שלום\""), "grün 名前 \"שלום\"");
        assert_eq!(escape_bytes(b"a\n\t\xff", &['\n']), "a\n\\t\\xff");
    }

    #[test]
    fn a_file_is_the_same_however_it_is_saved() {
        let text = "näme = ✓\n# two\n";
        let units = |unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect::<Vec<u8>>();
        let (little, big) = (units(u16::to_le_bytes), units(u16::to_be_bytes));
        for saved in [
            text.as_bytes().to_vec(),
            [b"\xef\xbb\xbf", text.as_bytes()].concat(),
            text.replace('\n', "\r\n").into_bytes(),
            text.replace('\n', "\r").into_bytes(),
            [b"\xff\xfe", &little[..]].concat(),
            [b"\xfe\xff", &big[..]].concat(),
        ] {
            assert_eq!(decode(&saved).as_deref(), Ok(text), "{saved:x?}");
        }
        assert_eq!(decode(b""), Ok(String::new()));
    }

    #[test]
    fn invalid_encodings_are_diagnosed() {
        assert_eq!(decode(b"a\r\nb\r\n\xe4"), Err(TextError { line: 3 }));
        assert_eq!(decode("\u{fffd}".as_bytes()).as_deref(), Ok("\u{fffd}"));
        for other in [&b"\xff\xfea"[..], b"\xff\xfe\0\0a\0\0\0", b"a\0b\0", b"\0a\0b"] {
            assert_eq!(decode(other), Err(TextError { line: 1 }), "{other:x?}");
        }
        assert_eq!(decode_latin1(b"a\0=\0"), Err(TextError { line: 1 }));
        assert_eq!(decode_latin1(b"# gr\xfc\xdfe\ra=b\n").as_deref(), Ok("# grüße\na=b\n"));
    }
}
