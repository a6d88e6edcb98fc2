//! Parses an identity as an operator types it, into the exact form in which a client authenticates.
//!
//! | source | spelling of the subject `CN=ann,O=Acme` |
//! |---|---|
//! | keytool | `CN=ann, O=Acme` |
//! | `openssl x509 -subject` | `subject=O = Acme, CN = ann`, or `subject=O=Acme, CN=ann` |
//! | `openssl req -subj` | `/O=Acme/CN=ann` |
//!
//! This is for new input only: stored roles and ACLs are compared byte by byte. Errors do not quote the input,
//! which may be a credential.

use std::net::IpAddr;

use quorate_core::access::acl::Identity;
use quorate_core::access::validation::check_holder;
use quorate_core::access::{accounts, jwt, roles};

use crate::der;
use crate::names::{SHORT_NAMES, escaped};

const SYNTAX: &str =
    "expected SCHEME:ID, such as x509:CN=ann, spiffe://example.org/web, user:ann or ip:10.0.0.0/8";
const SUBJECT: &str = "an x509 identity is a certificate's subject, such as x509:CN=ann,O=Acme; attributes other than \
    CN, OU, O, L, ST, C, DC, UID, STREET, emailAddress and serialNumber must be encoded as \
    `quorate tls check --certificate FILE` prints them";
const AMBIGUOUS: &str = "keytool and openssl print this subject for opposite orders: keep openssl's subject= \
    before it, or copy the identity from `quorate tls check --certificate FILE`";
/// The attributes that Java writes as OID and DER, and that have only one string type: name, OID and type.
const ENCODED: [(&str, &str, yasna::Tag); 4] = [
    ("EMAILADDRESS", "1.2.840.113549.1.9.1", yasna::tags::TAG_IA5STRING),
    ("E", "1.2.840.113549.1.9.1", yasna::tags::TAG_IA5STRING),
    ("SERIALNUMBER", "2.5.4.5", yasna::tags::TAG_PRINTABLESTRING),
    ("DNQUALIFIER", "2.5.4.46", yasna::tags::TAG_PRINTABLESTRING),
];

/// Parses `SCHEME:ID`, or a bare SPIFFE id.
///
/// # Errors
/// No client can have this identity.
pub fn parse(text: &str) -> Result<Identity, String> {
    let text = text.trim_start_matches('\u{feff}').trim();
    let (scheme, id) = text.split_once(':').ok_or(SYNTAX)?;
    let (scheme, id) = (scheme.trim().to_ascii_lowercase(), id.trim());
    let id = match scheme.as_str() {
        _ if id.is_empty() => return Err(SYNTAX.into()),
        "x509" if is_ambiguous(id) => return Err(AMBIGUOUS.into()),
        "x509" => subject(id).ok_or(SUBJECT)?,
        "spiffe" if id.contains(char::is_whitespace) || id.ends_with('/') => {
            return Err(
                "a SPIFFE id has no spaces and does not end with /; end it with /* to match all ids below"
                    .into(),
            );
        }
        "spiffe" if id.starts_with("//") => format!("spiffe:{id}"),
        jwt::SUBJECT | jwt::GROUP if !jwt::is_pattern(id) => {
            return Err(
                "expected jwt:ISSUER:SUBJECT or jwt-group:ISSUER:GROUP; a prefix ends with :* or /*".into()
            );
        }
        "ip" => id
            .trim_matches(['[', ']'])
            .parse()
            .map_or_else(|_| id.into(), |address: IpAddr| address.to_canonical().to_string()),
        accounts::USER | accounts::TOKEN => {
            accounts::check_name(id).map(|()| id.into()).map_err(|error| error.detail)?
        }
        _ => id.into(),
    };
    let identity = roles::parse(&format!("{scheme}:{id}")).map_err(|_| SYNTAX)?;
    check_holder(&identity).map_err(|error| error.detail)?;
    Ok(identity)
}

/// Checks an identity that is to be stored as it is spelled.
///
/// # Errors
/// It matches no client in this spelling.
pub fn check_exact(identity: &Identity) -> Result<(), String> {
    // Addresses are compared by value.
    match identity.scheme == "ip" || parse(&format!("{}:{}", identity.scheme, identity.id))? == *identity {
        true => Ok(()),
        false => Err("an identity matches only as `quorate auth` prints it; `quorate role grant` converts other spellings".into()),
    }
}

/// Converts a distinguished name to Java's RFC 2253 format. openssl's own formats have the opposite order.
fn subject(text: &str) -> Option<String> {
    let printed = text.strip_prefix("subject=").map(str::trim_start);
    let text = printed.or(text.strip_prefix("Owner: ")).unwrap_or(text);
    let (mut parts, is_reversed) = match text.strip_prefix('/') {
        Some(path) => (split(path.trim_end_matches('/'), '/'), true),
        None => {
            let parts = split(text, ',');
            let is_spaced = parts.get(1).is_some_and(|second| second.starts_with(' '));
            (parts, text.split_once('=')?.0.ends_with(' ') || printed.is_some() && is_spaced)
        }
    };
    if is_reversed {
        parts.reverse();
    }
    Some(parts.into_iter().map(set).collect::<Option<Vec<_>>>()?.join(","))
}

/// Returns whether a subject has keytool's punctuation, but openssl's usual order with the CN last.
fn is_ambiguous(text: &str) -> bool {
    !["subject=", "Owner: ", "/", "CN="].iter().any(|start| text.starts_with(start))
        && split(text, ',').last().is_some_and(|last| last.starts_with(" CN="))
}

/// Converts one component. Its attributes are sorted as in DER, by length first, whereas openssl may reverse them.
fn set(text: &str) -> Option<String> {
    let mut attributes = split(text, '+').into_iter().map(attribute).collect::<Option<Vec<_>>>()?;
    let encoded = |attribute: &String| {
        let (name, value) = attribute.split_once('=').filter(|(_, value)| !value.starts_with('#'))?;
        let (oid, _) = SHORT_NAMES.iter().find(|(_, short)| *short == name)?;
        let oid: yasna::models::ObjectIdentifier = oid.parse().ok()?;
        let oid = yasna::construct_der(|out| out.write_oid(&oid));
        Some(der::sequence(&[&oid, &der::octets(unescaped(value)?.as_bytes())]))
    };
    if attributes.iter().all(|attribute| encoded(attribute).is_some()) {
        attributes.sort_by_key(encoded);
    }
    Some(attributes.join("+"))
}

/// Splits at each `separator` that is neither escaped nor quoted.
fn split(text: &str, separator: char) -> Vec<&str> {
    let (mut is_escaped, mut is_quoted) = (false, false);
    let is_separator = |letter: char| {
        let is_plain = !is_escaped;
        is_escaped = is_plain && letter == '\\';
        is_quoted ^= is_plain && letter == '"';
        is_plain && !is_quoted && letter == separator
    };
    text.split(is_separator).collect()
}

fn attribute(text: &str) -> Option<String> {
    let (name, value) = text.split_once('=')?;
    let name = name.trim().to_ascii_uppercase();
    let value = if value.ends_with("\\ ") { value.trim_start() } else { value.trim() };
    let short =
        SHORT_NAMES.iter().find(|(oid, short)| name == *oid || name == *short).map(|(_, short)| *short);
    if let Some(hex) = value.strip_prefix('#') {
        let is_oid = name.split('.').all(|arc| arc.parse::<u128>().is_ok());
        let is_valid = (is_oid || short.is_some())
            && !hex.is_empty()
            && hex.bytes().all(|digit| digit.is_ascii_hexdigit());
        return is_valid.then(|| format!("{}=#{}", short.unwrap_or(&name), hex.to_ascii_lowercase()));
    }
    // Subjects match exactly, so a lone `*` is a mistaken wildcard. keytool can leave attributes empty.
    let value = unescaped(value).filter(|value| value != "*" && !(value.is_empty() && name == "CN"))?;
    if let Some(short) = short {
        return Some(format!("{short}={}", escaped(&value)));
    }
    let (_, oid, tag) = ENCODED.iter().find(|(known, oid, _)| name == *known || name == *oid)?;
    let der =
        yasna::construct_der(|out| out.write_tagged_implicit(*tag, |out| out.write_bytes(value.as_bytes())));
    Some(format!("{oid}=#{}", quorate_core::text::human::hex(&der)))
}

/// Removes quotes, and resolves `\,`, `\C3` and `\xC3`.
fn unescaped(value: &str) -> Option<String> {
    let quoted = value.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    let (mut rest, mut bytes) = (quoted.unwrap_or(value).as_bytes(), Vec::new());
    loop {
        let (byte, after) = match rest {
            [] => return String::from_utf8(bytes).ok(),
            [b'\\', b'x', high, low, after @ ..] | [b'\\', high, low, after @ ..]
                if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() =>
            {
                (u8::from_str_radix(str::from_utf8(&[*high, *low]).ok()?, 16).ok()?, after)
            }
            [b'\\'] | [b'"', ..] => return None,
            // An unescaped `=` means a wrong separator, as in `O=Acme/CN=ann`.
            [b'=', ..] if quoted.is_none() => return None,
            [b'\\', byte, after @ ..] | [byte, after @ ..] => (*byte, after),
        };
        bytes.push(byte);
        rest = after;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_spellings_are_normalized() {
        for (typed, id) in [
            ("x509:CN=ann, O=Acme\r\n", "CN=ann,O=Acme"),
            (" X509: cn=ann,o=Acme", "CN=ann,O=Acme"),
            ("x509:/O=Acme, Inc./CN=ann", "CN=ann,O=Acme\\, Inc."),
            ("x509:O = \"Acme, Inc.\", CN = Zo\\C3\\AB", "CN=Zo\u{eb},O=Acme\\, Inc."),
            ("x509:subject=O=Acme, CN=ann", "CN=ann,O=Acme"),
            ("x509:subject=CN=ann,O=Acme", "CN=ann,O=Acme"),
            ("x509:emailAddress=a@b,CN=a\\=b+UID=1", "1.2.840.113549.1.9.1=#1603614062,CN=a\\=b+UID=1"),
            ("spiffe://example.org/web", "spiffe://example.org/web"),
            ("x509:CN=a,DC=DEV+O=users", "CN=a,O=users+DC=DEV"),
            ("x509:CN=a, OU=, O=Acme", "CN=a,OU=,O=Acme"),
            ("ip:::ffff:10.0.0.1", "10.0.0.1"),
        ] {
            let identity = parse(typed).expect(typed);
            assert_eq!(identity.id, id);
            assert_eq!(
                parse(&format!("{}:{id}", identity.scheme)),
                Ok(identity),
                "the normal form is stable"
            );
        }
    }

    #[test]
    fn impossible_identities_are_rejected_without_being_quoted() {
        for typed in [
            "x509:secret",
            "x509:CN=",
            "x509:CN=*",
            "x509:O=Acme, CN=a",
            "x509:CN=a,",
            "x509:O=a/CN=b",
            "x509:NAME=secret",
            "sasl:",
            "spiffe://example.org/team/",
            "user:ann:secret",
            "ann:secret",
            "qt_secret",
            "digest:ann:secret",
        ] {
            assert!(!parse(typed).expect_err(typed).contains("secret"), "{typed}");
        }
    }
}
