//! Validates DNS labels, addresses, and text fields of limited length.
//!
//! Names appear in paths, in DNS and in other systems' configuration, so they use only what all of these
//! accept: `[a-z0-9]` with hyphens inside, at most 63 bytes.

use std::net::IpAddr;

use sha2::{Digest, Sha256};

use crate::error::{Error, ErrorKind};
use crate::tree::path::excerpt;

/// The maximum length of a DNS label in bytes.
pub const LABEL_BYTES_MAX: usize = 63;
/// The maximum length of a host name or address in bytes.
pub const ADDRESS_BYTES_MAX: usize = 253;

/// Checks that `text` is a DNS label.
///
/// # Errors
/// [`ErrorKind::BadArguments`], or [`ErrorKind::TooLarge`] if the text is too long. Both name `field`.
pub fn check_label(field: &str, text: &str) -> Result<(), Error> {
    if text.is_empty() {
        return Err(bad(field, "is empty"));
    }
    check_bytes(field, text.len(), LABEL_BYTES_MAX)?;
    let is_inner = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    if !text.bytes().all(is_inner) || text.starts_with('-') || text.ends_with('-') {
        return Err(bad(
            field,
            &format!("{:?} is not a DNS label (a-z, 0-9, hyphens inside)", excerpt(text)),
        ));
    }
    Ok(())
}

/// Converts any `name` to a DNS label, ignoring ASCII case. If the lowercased name is already a valid label,
/// returns it. Otherwise returns a readable prefix, a hyphen and a hash: `Order_Service` becomes
/// `order-service-…`.
pub fn to_label(name: &str) -> String {
    let name = name.to_ascii_lowercase();
    match check_label("name", &name) {
        Ok(()) => name,
        Err(_) => hashed_label(&name, &name),
    }
}

/// Returns the DNS label for a `name` that is unique only within `scope`, such as an instance id on one host.
/// The label always ends in a hash of both. Ignores ASCII case.
pub fn scoped_label(scope: &str, name: &str) -> String {
    let (scope, name) = (scope.to_ascii_lowercase(), name.to_ascii_lowercase());
    hashed_label(&name, &format!("{scope}\0{name}"))
}

/// Builds a DNS label of the form `prefix-hash`. The prefix consists of the alphanumeric words of `name`,
/// which must be lowercase. The hash is the first 48 bits of the SHA-256 of `hashed`, in hexadecimal.
fn hashed_label(name: &str, hashed: &str) -> String {
    let hash = Sha256::digest(hashed)[..6].iter().fold(0u64, |hash, byte| (hash << 8) | u64::from(*byte));
    let words = name.split(|character: char| !character.is_ascii_alphanumeric());
    let mut prefix = words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join("-");
    prefix.truncate(LABEL_BYTES_MAX - 13);
    format!("{}-{hash:012x}", prefix.trim_end_matches('-')).trim_start_matches('-').to_owned()
}

/// Checks that `text` is an IP address or a host name.
///
/// # Errors
/// The same as [`check_label`].
pub fn check_address(field: &str, text: &str) -> Result<(), Error> {
    check_bytes(field, text.len(), ADDRESS_BYTES_MAX)?;
    if text.parse::<IpAddr>().is_ok() {
        return Ok(());
    }
    let is_label = |label: &str| check_label(field, &label.to_ascii_lowercase()).is_ok();
    // Text with only digits and dots is a malformed IP address, not a host name.
    let is_name = text.split('.').all(is_label) && text.bytes().any(|byte| byte.is_ascii_alphabetic());
    match is_name {
        true => Ok(()),
        false => Err(bad(field, &format!("{:?} is neither an IP address nor a host name", excerpt(text)))),
    }
}

/// Checks that `text` has no control characters and is at most `bytes_max` bytes long.
///
/// # Errors
/// The same as [`check_label`].
pub fn check_text(field: &str, text: &str, bytes_max: usize) -> Result<(), Error> {
    check_bytes(field, text.len(), bytes_max)?;
    match text.chars().any(char::is_control) {
        true => Err(bad(field, "contains a control character")),
        false => Ok(()),
    }
}

/// Checks that `value` is within the inclusive bounds.
///
/// # Errors
/// [`ErrorKind::BadArguments`], naming the field and the bounds.
pub fn check_range(field: &str, value: u64, min: u64, max: u64) -> Result<(), Error> {
    match (min..=max).contains(&value) {
        true => Ok(()),
        false => Err(bad(field, &format!("is {value}, must be between {min} and {max}"))),
    }
}

/// Checks that a collection's number of entries does not exceed the limit.
///
/// # Errors
/// [`ErrorKind::TooLarge`], naming the field and the limit.
pub fn check_count(field: &str, count: usize, max: usize) -> Result<(), Error> {
    match count <= max {
        true => Ok(()),
        false => Err(Error::new(
            ErrorKind::TooLarge,
            format!("{field} has {count} entries, but at most {max} are allowed"),
        )),
    }
}

/// Checks that a value of `bytes` bytes is no larger than `max`.
pub(super) fn check_bytes(field: &str, bytes: usize, max: usize) -> Result<(), Error> {
    if bytes <= max {
        return Ok(());
    }
    Err(Error::new(ErrorKind::TooLarge, format!("{field} has {bytes} bytes, but at most {max} are allowed")))
}

pub(super) fn bad(field: &str, problem: &str) -> Error {
    Error::bad_arguments(format!("{field} {problem}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_dns_labels() {
        let longest = "x".repeat(63);
        for good in ["a", "0", "orders", "a-b", "eu-west-1a", &longest] {
            assert_eq!(check_label("id", good), Ok(()), "{good}");
        }
        let too_long = "x".repeat(64);
        for hostile in ["", "-a", "a-", "A", "a_b", "a.b", "a/b", "..", "a b", "é", "a\0", "a\n", &too_long]
        {
            let error = check_label("instance.id", hostile).expect_err(hostile);
            assert!(error.detail.contains("instance.id"), "{error}");
        }
    }

    #[test]
    fn any_name_has_a_label() {
        assert_eq!(to_label("Orders"), "orders");
        assert_eq!(to_label("Order_Service"), "order-service-e896b9aff5ee");
        assert_ne!(to_label("order.service"), to_label("order_service"));
        assert_eq!(scoped_label("Host", "WEB"), scoped_label("host", "web"));
        assert_ne!(scoped_label("host-1", "web"), scoped_label("host-2", "web"));
        for name in ["", "_", "é", "10.0.0.5:8080", "-a-", &"x_".repeat(100)] {
            assert_eq!(check_label("label", &to_label(name)), Ok(()), "{name}");
            assert_eq!(check_label("label", &scoped_label("host", name)), Ok(()), "{name}");
        }
    }

    #[test]
    fn addresses_are_ips_or_host_names() {
        for good in ["10.0.0.1", "::1", "2001:db8::7", "host", "a.b.example", "Host-1.local"] {
            assert_eq!(check_address("address", good), Ok(()), "{good}");
        }
        for bad in ["", "10.0.0", "10.0.0.256", "a..b", "a b", "http://x", "a:80", "[::1]", "-a.b", "x_y"] {
            assert!(check_address("address", bad).is_err(), "{bad}");
        }
    }
}
