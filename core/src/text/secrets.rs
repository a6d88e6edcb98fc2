//! Hides tokens in text, wherever a client has put them by mistake.

use std::borrow::Cow;

use crate::access::accounts::TOKEN_PREFIX;
use crate::access::jwt::{OBJECT_PREFIXES, starts_with_object};

/// Fewer hexadecimal digits than a token's id has are more likely a name.
const TOKEN_DIGITS_MIN: usize = 16;

/// Returns `text` with only the prefix of each of Quorate's tokens and of each JWT. Also hides a truncated one.
pub fn without_tokens(text: &str) -> Cow<'_, str> {
    let is_token = |rest: &str| rest.bytes().filter(u8::is_ascii_hexdigit).count() >= TOKEN_DIGITS_MIN;
    // Words rarely contain the usual header's prefix, so after it any start of the claims is enough.
    let text = hide(text.into(), OBJECT_PREFIXES[0], "-_.", |rest| rest.contains(".ey"));
    let text = OBJECT_PREFIXES.iter().fold(text, |text, prefix| hide(text, prefix, "-_.", has_claims));
    hide(text, TOKEN_PREFIX, "_", is_token)
}

/// Returns whether the rest of a JWT's header is followed by a second JSON object.
fn has_claims(rest: &str) -> bool {
    rest.split('.').skip(1).any(|part| starts_with_object(part.as_bytes()))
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

#[test]
fn a_jwt_with_indented_json_is_hidden() {
    assert_eq!(without_tokens("/a/ewogICJhbGci.eyJzdWIi.c2ln/b"), "/a/ewo…/b");
    assert_eq!(without_tokens("eyJhbGci.ewogICJzdWIi.c2ln"), "eyJ…");
    assert_eq!(without_tokens("ewkiYWxn.ewkic3Vi.c2ln"), "ewk…");
    assert_eq!(without_tokens("framework.eye"), "framework.eye");
}

#[test]
fn a_jwt_whose_first_claim_starts_with_a_digit_is_hidden() {
    assert_eq!(without_tokens("eyJhbGci.eyIyZmEi.c2ln"), "eyJ…");
}

/// Removes the rejected value from a message of serde, because it may be a secret in the wrong place.
pub fn without_value(message: &str) -> Cow<'_, str> {
    match message.split_once(": ").zip(message.rsplit_once(", expected ")) {
        Some(((problem @ ("invalid type" | "invalid value"), _), (_, expected))) => {
            format!("{problem}, expected {expected}").into()
        }
        _ => message.into(),
    }
}
