//! What a certificate says of its owner: its subject, as Java writes it, and its alternative names.
//!
//! Whether any of it is true is for the chain to prove; rustls checks that before anybody asks here.

use std::time::Duration;

use quorate_core::acl::{ID_BYTES_MAX, Identity};
use x509_parser::asn1_rs::{Any, Tag, ToDer};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer;
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

/// What a certificate says.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Names {
    /// By RFC 2253 as Java writes it. `None` if it cannot be read to the last byte: two subjects must not have one name.
    pub subject: Option<String>,
    /// Alternative names that are URIs.
    pub uris: Vec<String>,
    /// Alternative names of hosts.
    pub hosts: Vec<String>,
    /// When it begins and ends, in seconds since 1970.
    pub valid: (i64, i64),
    /// How long it is still valid.
    pub left: Option<Duration>,
}

impl Names {
    /// Reads a certificate; `None` if it is none.
    pub fn of(certificate: &[u8]) -> Option<Names> {
        let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
        let (mut uris, mut hosts) = (Vec::new(), Vec::new());
        if let Ok(Some(names)) = certificate.subject_alternative_name() {
            for name in &names.value.general_names {
                match name {
                    GeneralName::URI(uri) => uris.push((*uri).to_owned()),
                    GeneralName::DNSName(host) => hosts.push((*host).to_owned()),
                    _ => {}
                }
            }
        }
        let validity = certificate.validity();
        Some(Names {
            subject: subject(certificate.subject()),
            uris,
            hosts,
            valid: (validity.not_before.timestamp(), validity.not_after.timestamp()),
            left: validity.time_to_expiration().and_then(|left| left.try_into().ok()),
        })
    }

    /// The identities that it proves: `x509` with its subject, and `spiffe` with its URI. By SPIFFE's rules there is
    /// exactly one URI in such a certificate (<https://spiffe.io/docs/latest/spiffe-specs/x509-svid/>, section 2).
    pub fn identities(&self) -> Vec<Identity> {
        let subject = self.subject.iter().map(|subject| ("x509", subject));
        let spiffe = match &self.uris[..] {
            [uri] if uri.starts_with("spiffe://") => Some(("spiffe", uri)),
            _ => None,
        };
        let all = subject.chain(spiffe).filter(|(_, id)| id.len() <= ID_BYTES_MAX);
        all.map(|(scheme, id)| Identity { scheme: scheme.into(), id: id.clone() }).collect()
    }
}

/// The last part first, commas between.
fn subject(name: &X509Name<'_>) -> Option<String> {
    let mut parts = Vec::new();
    let mut read = 0;
    for set in name.iter() {
        let mut pairs = Vec::new();
        let mut bytes = 0;
        for pair in set.iter() {
            pairs.push(part(pair)?);
            bytes += wrapped(pair.attr_type().to_der_len().ok()? + pair.attr_value().to_der_len().ok()?);
        }
        parts.push(pairs.join("+"));
        read += wrapped(bytes);
    }
    parts.reverse();
    (wrapped(read) == name.as_raw().len()).then(|| parts.join(","))
}

/// How long contents are with their tag and length in DER.
fn wrapped(contents: usize) -> usize {
    let of_length = if contents < 0x80 { 0 } else { contents.ilog2() as usize / 8 + 1 };
    contents + 2 + of_length
}

/// One attribute and its value. The value of an attribute without a short name, and one that is no
/// text, is written as its bytes.
fn part(pair: &AttributeTypeAndValue<'_>) -> Option<String> {
    let (kind, value) = (pair.attr_type().to_id_string(), pair.attr_value());
    match (short_name(&kind), is_text(value)) {
        (Some(name), true) => Some(format!("{name}={}", escaped(&text(value)?))),
        (name, _) => {
            let bytes = value.to_der_vec().ok()?;
            let bytes: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            Some(format!("{}=#{bytes}", name.unwrap_or(&kind)))
        }
    }
}

/// The attributes that RFC 2253 names, and UID.
fn short_name(identifier: &str) -> Option<&'static str> {
    Some(match identifier {
        "2.5.4.3" => "CN",
        "2.5.4.6" => "C",
        "2.5.4.7" => "L",
        "2.5.4.8" => "ST",
        "2.5.4.9" => "STREET",
        "2.5.4.10" => "O",
        "2.5.4.11" => "OU",
        "0.9.2342.19200300.100.1.25" => "DC",
        "0.9.2342.19200300.100.1.1" => "UID",
        _ => return None,
    })
}

/// Whether Java takes it for text. UniversalString is not among these.
fn is_text(value: &Any<'_>) -> bool {
    let tags = [
        Tag::Utf8String,
        Tag::PrintableString,
        Tag::TeletexString,
        Tag::Ia5String,
        Tag::GeneralString,
        Tag::BmpString,
    ];
    tags.contains(&value.tag())
}

/// The text of a value; of the types of one byte a letter, Java takes each for Latin-1. (Older ones take
/// every type for UTF-8, and what is none for U+FFFD, so that many subjects have one name.)
fn text(value: &Any<'_>) -> Option<String> {
    match value.tag() {
        Tag::Utf8String => std::str::from_utf8(value.data).ok().map(str::to_owned),
        Tag::BmpString => {
            let (pairs, odd) = value.data.as_chunks::<2>();
            let units = pairs.iter().map(|pair| u16::from_be_bytes(*pair));
            char::decode_utf16(units).collect::<Result<String, _>>().ok().filter(|_| odd.is_empty())
        }
        _ => Some(value.data.iter().map(|byte| char::from(*byte)).collect()),
    }
}

/// Java escapes what RFC 2253 says, `=`, every `#`, NUL, and all white space at either end.
fn escaped(value: &str) -> String {
    let is_white = |letter: char| letter == ' ' || letter == '\r';
    let begin = value.len() - value.trim_start_matches(is_white).len();
    let end = value.trim_end_matches(is_white).len();
    let mut out = String::new();
    for (index, letter) in value.char_indices() {
        if letter == '\0' {
            out.push_str("\\00");
            continue;
        }
        if index < begin || index >= end || ",=+<>#;\"\\".contains(letter) {
            out.push('\\');
        }
        out.push(letter);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn certificate(names: Vec<(rcgen::DnType, rcgen::DnValue)>) -> Vec<u8> {
        let mut parameters = rcgen::CertificateParams::default();
        parameters.distinguished_name = rcgen::DistinguishedName::new();
        for (kind, value) in names {
            parameters.distinguished_name.push(kind, value);
        }
        let key = rcgen::KeyPair::generate().expect("a key");
        parameters.self_signed(&key).expect("a certificate").der().to_vec()
    }

    fn subject_of_der(certificate: &[u8]) -> Option<String> {
        Names::of(certificate)?.subject
    }

    fn subject_of(names: &[(rcgen::DnType, &str)]) -> Option<String> {
        let names = names.iter().map(|(kind, value)| (kind.clone(), (*value).into()));
        subject_of_der(&certificate(names.collect()))
    }

    // Here and where letters are escaped, OpenJDK 17.0.15's `X500Principal.getName` was asked.
    #[test]
    fn a_subject_is_written_as_java_writes_it() {
        use rcgen::DnType::*;
        let names = [(CountryName, "NL"), (OrganizationName, "Acme, Inc."), (CommonName, "ann")];
        assert_eq!(subject_of(&names).as_deref(), Some("CN=ann,O=Acme\\, Inc.,C=NL"));
        let email = CustomDnType(vec![1, 2, 840, 113549, 1, 9, 1]);
        let custom = [(email, "a@b"), (CommonName, "b")];
        assert_eq!(subject_of(&custom).as_deref(), Some("CN=b,1.2.840.113549.1.9.1=#0c03614062"));
    }

    #[test]
    fn letters_are_escaped_where_java_escapes_them() {
        for (value, expected) in [
            ("a=b#c", "a\\=b\\#c"),
            ("\"<a>\";\\+", "\\\"\\<a\\>\\\"\\;\\\\\\+"),
            ("  a b  ", "\\ \\ a b\\ \\ "),
            ("\ra\n", "\\\ra\n"),
            ("  ", "\\ \\ "),
            ("a\0", "a\\00"),
            ("\u{e9}\u{1f600} ", "\u{e9}\u{1f600}\\ "),
        ] {
            let subject = subject_of(&[(rcgen::DnType::CommonName, value)]);
            assert_eq!(subject.as_deref(), Some(format!("CN={expected}").as_str()), "{value:?}");
        }
    }

    #[test]
    fn text_is_read_by_its_type_and_what_is_none_of_it_has_no_subject() {
        use rcgen::DnValue;
        use rcgen::string::{BmpString, TeletexString, UniversalString};
        let named = |value: DnValue| certificate(vec![(rcgen::DnType::CommonName, value)]);
        let wide = BmpString::try_from("Zo\u{eb}").expect("in the plane");
        let of_bmp = named(DnValue::BmpString(wide));
        assert_eq!(subject_of_der(&of_bmp).as_deref(), Some("CN=Zo\u{eb}"));
        let quad = UniversalString::try_from("Z").expect("any");
        assert_eq!(
            subject_of_der(&named(DnValue::UniversalString(quad))).as_deref(),
            Some("CN=#1c040000005a")
        );
        let bent = |mut der: Vec<u8>, from: &[u8], to: &[u8]| {
            let places: Vec<usize> = (0..der.len()).filter(|at| der[*at..].starts_with(from)).collect();
            assert_eq!(places.len(), 2, "issuer and subject");
            for at in places {
                der[at..at + to.len()].copy_from_slice(to);
            }
            subject_of_der(&der)
        };
        let half = bent(of_bmp, &[0, b'Z', 0, b'o', 0, 0xeb], &[0xd8, 0, 0, b'o', 0, 0xeb]);
        assert_eq!(half, None, "half a letter");
        let latin = named(DnValue::TeletexString(TeletexString::try_from("Zoe~").expect("ASCII")));
        assert_eq!(bent(latin, b"Zoe~", b"Zo\xeb~").as_deref(), Some("CN=Zo\u{eb}~"));
        let of_utf8 = named("Zoe~".into());
        assert_eq!(bent(of_utf8, b"Zoe~", b"Zo\xeb~"), None, "not UTF-8");
    }

    #[test]
    fn what_is_no_certificate_has_no_subject() {
        let certificate = rcgen::generate_simple_self_signed(["a".to_owned()]).expect("a certificate");
        let der: &[u8] = certificate.cert.der();
        for length in 0..der.len().min(120) {
            subject_of_der(&der[..length]);
            let mut bent = der.to_vec();
            bent[length] ^= 0x83;
            subject_of_der(&bent);
        }
        assert_eq!(subject_of_der(&[]), None);
        assert_eq!(subject_of_der(&[0x30, 0x84, 0xff, 0xff, 0xff, 0xff]), None);
    }
}
