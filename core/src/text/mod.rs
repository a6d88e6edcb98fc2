//! Handles untrusted text: escapes it for terminals and logs, and decodes text files that may have a byte-order
//! mark, UTF-16 encoding, or any style of line ending.

mod host_port;
pub mod human;
pub mod pem;
mod secrets;

use std::borrow::Cow;

use thiserror::Error;

pub use self::host_port::HostPort;
pub use self::secrets::without_tokens;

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

/// Why a file cannot be decoded as text.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum TextError {
    /// The file is not valid UTF-8. Usually it is Latin-1 or binary.
    #[error("line {line} is not UTF-8 (byte 0x{byte:02x}): save the file as UTF-8")]
    NotUtf8 {
        /// The line number, starting at 1.
        line: usize,
        /// The first invalid byte.
        byte: u8,
    },
    /// The file starts like UTF-16, but is not valid UTF-16.
    #[error("the file looks like UTF-16, but is not valid UTF-16: save the file as UTF-8")]
    BrokenUtf16,
    /// The file starts with a UTF-32 byte-order mark.
    #[error("UTF-32 is not supported: save the file as UTF-8")]
    Utf32,
}

/// Decodes a text file, removes its byte-order mark, and normalises line endings to `\n`.
///
/// # Errors
/// [`TextError`] if the file is neither valid UTF-8 nor valid UTF-16.
pub fn decode(bytes: &[u8]) -> Result<String, TextError> {
    let text = match bytes {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => return Err(TextError::Utf32),
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes)?,
        // A NUL in one of the first two bytes indicates UTF-16 without a byte-order mark.
        [first, 0, ..] if *first != 0 => utf16(bytes, u16::from_le_bytes)?,
        [0, second, ..] if *second != 0 => utf16(bytes, u16::from_be_bytes)?,
        _ => utf8(bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes))?.to_owned(),
    };
    Ok(normalize_line_endings(text))
}

/// Decodes like [`decode`], but falls back to Latin-1 if the file is not valid UTF-8. Use it for file formats
/// that specify Latin-1 but are often saved as UTF-8.
///
/// # Errors
/// The same as [`decode`], except that invalid UTF-8 is not an error.
pub fn decode_latin1(bytes: &[u8]) -> Result<String, TextError> {
    match decode(bytes) {
        Err(TextError::NotUtf8 { .. }) => {
            Ok(normalize_line_endings(bytes.iter().copied().map(char::from).collect()))
        }
        other => other,
    }
}

fn utf8(bytes: &[u8]) -> Result<&str, TextError> {
    str::from_utf8(bytes).map_err(|error| {
        let (good, bad) = bytes.split_at(error.valid_up_to());
        let line =
            normalize_line_endings(String::from_utf8_lossy(good).into_owned()).matches('\n').count() + 1;
        TextError::NotUtf8 { line, byte: bad.first().copied().unwrap_or_default() }
    })
}

fn utf16(bytes: &[u8], unit: impl Fn([u8; 2]) -> u16) -> Result<String, TextError> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let units = pairs.iter().map(|pair| unit(*pair));
    let text: Result<String, _> = char::decode_utf16(units).collect();
    text.ok().filter(|_| rest.is_empty()).ok_or(TextError::BrokenUtf16)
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
            little,
            big,
        ] {
            assert_eq!(decode(&saved).as_deref(), Ok(text), "{saved:x?}");
        }
        assert_eq!(decode(b""), Ok(String::new()));
    }

    #[test]
    fn invalid_encodings_are_diagnosed() {
        assert_eq!(decode(b"a\r\nb\r\n\xe4"), Err(TextError::NotUtf8 { line: 3, byte: 0xe4 }));
        assert_eq!(decode(b"\xff\xfea"), Err(TextError::BrokenUtf16));
        assert_eq!(decode(b"\xff\xfe\0\0a\0\0\0"), Err(TextError::Utf32));
        assert_eq!(decode_latin1(b"# gr\xfc\xdfe\ra=b\n").as_deref(), Ok("# grüße\na=b\n"));
    }
}
