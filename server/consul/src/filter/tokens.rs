//! Splits a filter into words, strings and symbols.

use crate::failure::quoted;

const SYMBOLS: [&str; 7] = ["==", "!=", "(", ")", "[", "]", "."];

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Token<'a> {
    /// A keyword, a name or an unquoted value.
    Word(&'a str),
    /// A number, or a string without its quotes.
    Literal(String),
    Symbol(&'static str),
}

impl Token<'_> {
    pub(super) fn text(&self) -> &str {
        match self {
            Token::Word(text) | Token::Symbol(text) => text,
            Token::Literal(text) => text,
        }
    }
}

pub(super) fn split(text: &str) -> Result<Vec<Token<'_>>, String> {
    let mut tokens = Vec::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let (token, length) = first(rest)?;
        tokens.push(token);
        rest = rest[length..].trim_start();
    }
    Ok(tokens)
}

/// Returns the token with which `text` starts, and its length.
fn first(text: &str) -> Result<(Token<'_>, usize), String> {
    if let Some(symbol) = SYMBOLS.into_iter().find(|symbol| text.starts_with(symbol)) {
        return Ok((Token::Symbol(symbol), symbol.len()));
    }
    let length_while = |is_part: fn(&u8) -> bool| 1 + text.bytes().skip(1).take_while(is_part).count();
    match text.as_bytes() {
        [b'`', ..] => {
            let (raw, _) = text[1..]
                .split_once('`')
                .ok_or_else(|| format!("the string {} does not end", quoted(text)))?;
            Ok((Token::Literal(raw.into()), raw.len() + 2))
        }
        // Go's usual escapes are those of JSON.
        [b'"', ..] => {
            let mut strings = serde_json::Deserializer::from_str(text).into_iter();
            match strings.next() {
                Some(Ok(string)) => Ok((Token::Literal(string), strings.byte_offset())),
                _ => Err(format!(
                    "the string {} does not end, or has an invalid escape; backticks need no escapes",
                    quoted(text)
                )),
            }
        }
        [b'a'..=b'z' | b'A'..=b'Z', ..] => {
            let length = length_while(|byte| byte.is_ascii_alphanumeric() || b"_/".contains(byte));
            Ok((Token::Word(&text[..length]), length))
        }
        [b'0'..=b'9', ..] | [b'-', b'0'..=b'9', ..] => {
            let length = length_while(|byte| byte.is_ascii_digit() || *byte == b'.');
            Ok((Token::Literal(text[..length].into()), length))
        }
        _ => Err(format!("unexpected {}; put values in double quotes", quoted(text))),
    }
}
