//! Rejects the `x509` and `sasl` ids that ZooKeeper rejects in an ACL. They match no client, so a typo would
//! lock a node.
//!
//! The state machine accepts them, because stored ACLs must still load and restore.

use quorate_core::access::acl::AclEntry;
use quorate_core::error::{Error, ErrorKind};

/// The attribute names that Java's `X500Principal` knows.
const KEYWORDS: &str = "CN C L S ST O OU T IP STREET DC DNQUALIFIER DNQ SURNAME GIVENNAME INITIALS GENERATION EMAIL EMAILADDRESS UID SERIALNUMBER";

pub(crate) fn check(acl: &[AclEntry]) -> Result<(), Error> {
    for AclEntry { scheme, id, .. } in acl {
        let expected = match scheme.as_str() {
            "x509" if !is_distinguished_name(id) => "a distinguished name, such as CN=ann,O=Acme",
            "sasl" if !is_principal(id) => "NAME or NAME[/HOST]@REALM",
            _ => continue,
        };
        let detail = format!("ACL entry {scheme}:{id:.100}: the id must be {expected}");
        return Err(Error::new(ErrorKind::InvalidAcl, detail));
    }
    Ok(())
}

fn is_principal(id: &str) -> bool {
    id.split_once('@')
        .is_none_or(|(name, realm)| name.matches('/').count() <= 1 && !realm.contains(['/', '@']))
}

fn is_distinguished_name(id: &str) -> bool {
    let mut start = 0;
    let mut is_quoted = false;
    let mut characters = id.char_indices();
    while let Some((index, character)) = characters.next() {
        match character {
            '\\' => match characters.next() {
                Some((_, next)) if ",=+<>#;\\\" \n".contains(next) => {}
                Some((_, next)) if next.is_ascii_hexdigit() && id[index + 2..].starts_with(is_hex) => {}
                _ => return false,
            },
            '"' => is_quoted = !is_quoted,
            _ if is_quoted => {}
            ',' | ';' | '+' if is_attribute(&id[start..index]) => start = index + 1,
            ',' | ';' | '+' | '<' | '>' => return false,
            _ => {}
        }
    }
    !is_quoted && is_attribute(&id[start..])
}

fn is_attribute(text: &str) -> bool {
    let Some((name, value)) = text.split_once('=') else { return false };
    let name = name.trim().to_ascii_uppercase();
    let oid = name.strip_prefix("OID.").unwrap_or(&name);
    let is_oid = oid.contains('.') && oid.split('.').all(|arc| arc.parse::<u128>().is_ok());
    let is_encoded =
        |digits: &str| !digits.is_empty() && digits.len().is_multiple_of(2) && digits.chars().all(is_hex);
    (is_oid || KEYWORDS.split(' ').any(|keyword| keyword == name))
        && value.trim().strip_prefix('#').is_none_or(is_encoded)
}

fn is_hex(character: char) -> bool {
    character.is_ascii_hexdigit()
}
