//! Extracts a certificate's subject, formatted as Java does, and its subject alternative names.
//!
//! This module verifies nothing.

use std::net::IpAddr;

use quorate_core::access::acl::{ID_BYTES_MAX, Identity};
use quorate_core::text::human::hex;
use x509_parser::asn1_rs::{Any, Tag, ToDer};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer;
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

/// The OIDs of the attributes for which RFC 2253 defines a short name.
pub(crate) const SHORT_NAMES: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.25", "DC"),
    ("0.9.2342.19200300.100.1.1", "UID"),
];

/// The names and validity period of a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Names {
    /// The subject in Java's RFC 2253 format, or `None` if it cannot be parsed completely. A partial result
    /// is not used, because two different subjects could then get the same name.
    pub subject: Option<String>,
    /// The URI subject alternative names.
    pub uris: Vec<String>,
    /// The DNS subject alternative names.
    pub hosts: Vec<String>,
    /// The IP address subject alternative names.
    pub addresses: Vec<IpAddr>,
    /// The most specific common name, if the certificate has no subject alternative names at all.
    pub sole_common_name: Option<String>,
    /// The `notBefore` and `notAfter` times, in seconds since the Unix epoch.
    pub valid: (i64, i64),
}

impl Names {
    /// Parses a DER certificate. Returns `None` if it is malformed.
    pub fn of(certificate: &[u8]) -> Option<Names> {
        Some(Names::of_parsed(&X509Certificate::from_der(certificate).ok()?.1))
    }

    pub(crate) fn of_parsed(certificate: &X509Certificate<'_>) -> Names {
        let (mut uris, mut hosts, mut addresses) = (Vec::new(), Vec::new(), Vec::new());
        if let Ok(Some(names)) = certificate.subject_alternative_name() {
            for name in &names.value.general_names {
                match name {
                    GeneralName::URI(uri) => uris.push((*uri).to_owned()),
                    GeneralName::DNSName(host) => hosts.push((*host).to_owned()),
                    GeneralName::IPAddress(bytes) => {
                        addresses.extend(<[u8; 4]>::try_from(*bytes).map(IpAddr::from));
                        addresses.extend(<[u8; 16]>::try_from(*bytes).map(IpAddr::from));
                    }
                    _ => {}
                }
            }
        }
        let validity = certificate.validity();
        let has_no_alternatives = matches!(certificate.subject_alternative_name(), Ok(None));
        let common_name = certificate.subject().iter_common_name().last().filter(|_| has_no_alternatives);
        Names {
            sole_common_name: common_name.and_then(|name| text(name.attr_value())),
            subject: subject(certificate.subject()),
            uris,
            hosts,
            addresses,
            valid: (validity.not_before.timestamp(), validity.not_after.timestamp()),
        }
    }

    /// Returns the host names and IP addresses for which the certificate is valid.
    pub fn endpoints(&self) -> Vec<String> {
        self.hosts.iter().cloned().chain(self.addresses.iter().map(ToString::to_string)).collect()
    }

    /// Returns the identities that the certificate authenticates: an `x509` identity for its subject, and a
    /// `spiffe` identity for its SPIFFE URI. The URI counts only if it is the certificate's only one, as
    /// SPIFFE requires (<https://spiffe.io/docs/latest/spiffe-specs/x509-svid/>, section 2).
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

/// Formats a distinguished name: its components in reverse order, separated by commas.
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

/// Returns the total size in bytes of a DER element: its tag, its length field, and a value of `contents`
/// bytes.
fn wrapped(contents: usize) -> usize {
    let of_length = if contents < 0x80 { 0 } else { contents.ilog2() as usize / 8 + 1 };
    contents + 2 + of_length
}

/// Formats one attribute as `name=value`. The value is written in hex if it is not text or the attribute has
/// no short name.
fn part(pair: &AttributeTypeAndValue<'_>) -> Option<String> {
    let (kind, value) = (pair.attr_type().to_id_string(), pair.attr_value());
    match (SHORT_NAMES.iter().find(|(oid, _)| *oid == kind).map(|(_, name)| *name), is_text(value)) {
        (Some(name), true) => Some(format!("{name}={}", escaped(&text(value)?))),
        (name, _) => Some(format!("{}=#{}", name.unwrap_or(&kind), hex(&value.to_der_vec().ok()?))),
    }
}

/// Returns whether Java formats a value of this ASN.1 type as text. Java does not treat UniversalString as
/// text.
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

/// Decodes a text value. Like current Java, it reads single-byte string types as Latin-1. (Older Java
/// versions read every type as UTF-8 and replace invalid bytes with U+FFFD, so different subjects can
/// collide.)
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

/// Escapes a value as Java does: the special characters of RFC 2253, `=`, every `#`, NUL, and leading or
/// trailing white space.
pub(crate) fn escaped(value: &str) -> String {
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

    // The expected values in this test and the next come from `X500Principal.getName` in OpenJDK 17.0.15.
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
    fn characters_are_escaped_as_in_java() {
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
    fn text_is_decoded_by_type_and_invalid_text_has_no_subject() {
        use rcgen::DnValue;
        use rcgen::string::{BmpString, TeletexString, UniversalString};
        let named = |value: DnValue| certificate(vec![(rcgen::DnType::CommonName, value)]);
        let wide = BmpString::try_from("Zo\u{eb}").expect("the text is in the BMP");
        let of_bmp = named(DnValue::BmpString(wide));
        assert_eq!(subject_of_der(&of_bmp).as_deref(), Some("CN=Zo\u{eb}"));
        let quad = UniversalString::try_from("Z").expect("any text is valid");
        assert_eq!(
            subject_of_der(&named(DnValue::UniversalString(quad))).as_deref(),
            Some("CN=#1c040000005a")
        );
        let corrupted = |mut der: Vec<u8>, from: &[u8], to: &[u8]| {
            let places: Vec<usize> = (0..der.len()).filter(|at| der[*at..].starts_with(from)).collect();
            assert_eq!(places.len(), 2, "the name occurs in both the issuer and the subject");
            for at in places {
                der[at..at + to.len()].copy_from_slice(to);
            }
            subject_of_der(&der)
        };
        let half = corrupted(of_bmp, &[0, b'Z', 0, b'o', 0, 0xeb], &[0xd8, 0, 0, b'o', 0, 0xeb]);
        assert_eq!(half, None, "a subject with an unpaired surrogate is rejected");
        let latin = named(DnValue::TeletexString(TeletexString::try_from("Zoe~").expect("ASCII")));
        assert_eq!(corrupted(latin, b"Zoe~", b"Zo\xeb~").as_deref(), Some("CN=Zo\u{eb}~"));
        let of_utf8 = named("Zoe~".into());
        assert_eq!(corrupted(of_utf8, b"Zoe~", b"Zo\xeb~"), None, "a subject with invalid UTF-8 is rejected");
    }

    #[test]
    fn malformed_certificate_has_no_subject() {
        let certificate = rcgen::generate_simple_self_signed(["a".to_owned()]).expect("a certificate");
        let der: &[u8] = certificate.cert.der();
        for length in 0..der.len().min(120) {
            subject_of_der(&der[..length]);
            let mut corrupted = der.to_vec();
            corrupted[length] ^= 0x83;
            subject_of_der(&corrupted);
        }
        assert_eq!(subject_of_der(&[]), None);
        assert_eq!(subject_of_der(&[0x30, 0x84, 0xff, 0xff, 0xff, 0xff]), None);
    }
}
