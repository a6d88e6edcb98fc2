//! Hides tokens in text, wherever a client has put them by mistake.

use std::borrow::Cow;

use crate::access::accounts::TOKEN_PREFIX;

/// The start of a JSON object in base64, and so of every JWT.
const JWT_PREFIX: &str = "eyJ";
/// Fewer hexadecimal digits than a token's id has are more likely a name.
const TOKEN_DIGITS_MIN: usize = 16;

/// Returns `text` with only the prefix of each of Quorate's tokens and of each JWT. Also hides a truncated one.
pub fn without_tokens(text: &str) -> Cow<'_, str> {
    let is_token = |rest: &str| rest.bytes().filter(u8::is_ascii_hexdigit).count() >= TOKEN_DIGITS_MIN;
    let text = hide(text.into(), JWT_PREFIX, "-_.", |rest| rest.contains(".ey"));
    hide(text, TOKEN_PREFIX, "_", is_token)
}

/// Hides the letters, digits and `symbols` after each `prefix`, if they are a secret.
fn hide<'a>(text: Cow<'a, str>, prefix: &str, symbols: &str, is_secret: fn(&str) -> bool) -> Cow<'a, str> {
    if !text.contains(prefix) {
        return text;
    }
    let mut shown = String::with_capacity(text.len());
    let mut unread = &*text;
    while let Some((before, rest)) = unread.split_once(prefix) {
        unread = rest
            .trim_start_matches(|letter: char| letter.is_ascii_alphanumeric() || symbols.contains(letter));
        let word = &rest[..rest.len() - unread.len()];
        shown.extend([before, prefix, if is_secret(word) { "…" } else { word }]);
    }
    (shown + unread).into()
}
