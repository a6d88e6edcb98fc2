//! JSON that is kept as text. A parsed tree would round long numbers, reorder keys, and take 16 times the memory.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use quorate_core::text::escape_json;
use serde::de::{Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::value::RawValue;

use crate::{BYTES_MAX, DEPTH_MAX, Error, Format};

/// Valid JSON without whitespace between tokens, and without raw control characters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Json(String);

impl Json {
    /// Returns `None` unless `text` is an object or an array.
    pub(crate) fn parse(text: &str) -> Result<Option<Json>, Error> {
        if !text.trim_start().starts_with(['{', '[']) {
            return Ok(None);
        }
        // serde_json does not limit the depth of what it only validates.
        let mut depth = 0_usize;
        for token in tokens(text) {
            match token {
                "{" | "[" if depth == DEPTH_MAX => return Err(Error::TooDeep(Format::Json)),
                "{" | "[" => depth += 1,
                "}" | "]" => depth = depth.saturating_sub(1),
                _ => {}
            }
        }
        let is_valid = serde_json::from_str::<IgnoredAny>(text).is_ok();
        Ok(is_valid.then(|| Json(escape_json(tokens(text).map(without_needless_escapes).collect()))))
    }

    pub(crate) fn of(value: &impl Serialize) -> Json {
        Json(escape_json(serde_json::to_string(value).expect("all keys are numbers")))
    }

    /// Returns the JSON on one line.
    pub fn compact(&self) -> &str {
        &self.0
    }

    /// Returns the content of a string, or `None` for any other value.
    pub fn string(&self) -> Option<String> {
        serde_json::from_str(&self.0).ok()
    }

    /// Returns the JSON with one field on each line, or on one line if the indentation would make it too long.
    pub fn indented(&self) -> Cow<'_, str> {
        let mut text = String::new();
        let mut depth = 0;
        let mut previous = "";
        for token in tokens(&self.0) {
            let follows_opening = matches!(previous, "{" | "[");
            let is_closing = matches!(token, "}" | "]");
            depth = depth + usize::from(follows_opening) - usize::from(is_closing);
            // An empty object or array stays on its line.
            if follows_opening != is_closing || previous == "," {
                text.push('\n');
                text.push_str(&"  ".repeat(depth));
            } else if previous == ":" {
                text.push(' ');
            }
            text.push_str(token);
            previous = token;
            if text.len() > BYTES_MAX {
                return Cow::Borrowed(&self.0);
            }
        }
        Cow::Owned(text)
    }

    /// Returns the field at a path of keys and array indexes, such as `hosts.0.port` or `hosts[0].port`. A key may
    /// itself have dots and brackets, and the path may start with a dot, as in jq.
    pub fn field(&self, path: &str) -> Option<Json> {
        select(&self.0, path.strip_prefix('.').unwrap_or(path)).map(|field| Json(field.into()))
    }

    /// Returns whether `text` is JSON with the same value. Spaces, escapes, the order of keys and the spelling of
    /// numbers do not count.
    pub fn equals(&self, text: &str) -> bool {
        serde_json::from_str::<&RawValue>(text).is_ok_and(|other| is_equal(&self.0, other.get()))
    }
}

impl Serialize for Json {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serde_json::from_str::<&RawValue>(&self.0).map_err(serde::ser::Error::custom)?.serialize(serializer)
    }
}

/// Returns what is wrong with text that looks like an object or an array, such as Python's with a `NaN`.
pub(crate) fn syntax_error(data: &[u8]) -> Option<String> {
    let data = data.strip_prefix("\u{feff}".as_bytes()).unwrap_or(data);
    match data.trim_ascii() {
        [b'{', ..] | [b'[', .., b']'] => {}
        // With a letter, this is more likely the section of an INI file.
        [b'[', next, ..] if !next.is_ascii_alphabetic() => {}
        _ => return None,
    }
    match str::from_utf8(data) {
        Ok(text) => serde_json::from_str::<IgnoredAny>(text).err().map(|error| error.to_string()),
        Err(error) => Some(error.to_string()),
    }
}

/// Splits text into strings, punctuation and other words, without validating it.
fn tokens(mut text: &str) -> impl Iterator<Item = &str> {
    let is_punctuation = |byte: u8| matches!(byte, b'{' | b'}' | b'[' | b']' | b',' | b':');
    std::iter::from_fn(move || {
        text = text.trim_ascii_start();
        let mut bytes = text.bytes();
        let length = match bytes.next()? {
            b'"' => {
                let mut is_escaped = false;
                let end = bytes.position(|byte| {
                    let is_end = byte == b'"' && !is_escaped;
                    is_escaped = byte == b'\\' && !is_escaped;
                    is_end
                });
                end.map(|end| end + 2)
            }
            first if is_punctuation(first) => Some(1),
            _ => bytes.position(|byte| is_punctuation(byte) || byte.is_ascii_whitespace()).map(|end| end + 1),
        };
        let (token, rest) = text.split_at(length.unwrap_or(text.len()));
        text = rest;
        Some(token)
    })
}

/// Some libraries escape `/`, `=` or all letters outside ASCII, which a search would then miss.
fn without_needless_escapes(token: &str) -> Cow<'_, str> {
    if !token.contains('\\') {
        return token.into();
    }
    let rewritten = serde_json::from_str::<String>(token).and_then(|text| serde_json::to_string(&text));
    rewritten.map_or(token.into(), Cow::Owned)
}

/// Compares two valid values. The recursion ends with the shallower one.
fn is_equal(left: &str, right: &str) -> bool {
    fn both<'a, T: Deserialize<'a>>(left: &'a str, right: &'a str) -> Option<(T, T)> {
        Some((serde_json::from_str(left).ok()?, serde_json::from_str(right).ok()?))
    }
    if let Some((left, right)) = both::<BTreeMap<String, &RawValue>>(left, right) {
        let mut values = left.values().zip(right.values());
        return left.keys().eq(right.keys()) && values.all(|(left, right)| is_equal(left.get(), right.get()));
    }
    if let Some((left, right)) = both::<Vec<&RawValue>>(left, right) {
        let mut elements = left.iter().zip(&right);
        return left.len() == right.len() && elements.all(|(left, right)| is_equal(left.get(), right.get()));
    }
    if let Some((left, right)) = both::<String>(left, right) {
        return left == right;
    }
    left == right || Decimal::parse(left).is_some_and(|number| Some(number) == Decimal::parse(right))
}

/// A number in a form that is unique for its value. A float would make long ids equal.
#[derive(Default, PartialEq)]
struct Decimal {
    is_negative: bool,
    /// The digits without zeros at either end.
    digits: String,
    /// The power of ten by which they are multiplied.
    exponent: i128,
}

impl Decimal {
    fn parse(text: &str) -> Option<Decimal> {
        let unsigned = text.strip_prefix('-').unwrap_or(text);
        if !unsigned.starts_with(|first: char| first.is_ascii_digit()) {
            return None;
        }
        let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let all = format!("{whole}{fraction}");
        let significant = all.trim_end_matches('0');
        if significant.is_empty() {
            return Some(Decimal::default());
        }
        let exponent =
            i128::from(exponent.parse::<i64>().ok()?) + whole.len() as i128 - significant.len() as i128;
        Some(Decimal {
            is_negative: unsigned != text,
            digits: significant.trim_start_matches('0').into(),
            exponent,
        })
    }
}

fn select<'a>(json: &'a str, path: &str) -> Option<&'a str> {
    if path.is_empty() {
        return Some(json);
    }
    serde_json::Deserializer::from_str(json).deserialize_any(Selector { path }).ok()?
}

/// Finds `path` in one object or array. Of duplicate keys, the last counts.
struct Selector<'a> {
    path: &'a str,
}

impl Selector<'_> {
    fn within<'de>(&self, key: &str, value: &'de RawValue) -> Option<&'de str> {
        match self.path.strip_prefix(key)? {
            "" => Some(value.get()),
            rest if rest.starts_with('[') && value.get().starts_with('[') => select(value.get(), rest),
            rest => select(value.get(), rest.strip_prefix('.')?),
        }
    }
}

impl<'de> Visitor<'de> for Selector<'_> {
    type Value = Option<&'de str>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object or an array")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self::Value, A::Error> {
        let mut found = None;
        while let Some((key, value)) = entries.next_entry::<String, _>()? {
            found = self.within(&key, value).or(found);
        }
        Ok(found)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Self::Value, A::Error> {
        let mut found = None;
        let mut index = 0_usize;
        while let Some(value) = elements.next_element()? {
            let key = || if self.path.starts_with('[') { format!("[{index}]") } else { index.to_string() };
            found = found.or_else(|| self.within(&key(), value));
            index += 1;
        }
        Ok(found)
    }
}
