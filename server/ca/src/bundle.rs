//! Splits a file into certificates, private keys and revocation lists. Each byte is used or reported.
//!
//! A file is a key store, or any sequence of PEM sections and DER documents. Messages never quote the contents,
//! which may be a key.

use base64::prelude::{BASE64_STANDARD, Engine};
use quorate_core::text::decode;
use rustls::pki_types::PrivateKeyDer;

use crate::certificate::Certificate;
use crate::der;
use crate::key_store::KeyStore;
use crate::revocation::List;

const BEGIN: &[u8] = b"-----BEGIN ";
const DASHES: &[u8] = b"-----";
/// The length of a full line of a PEM section.
const PEM_LINE: usize = 64;

/// A private key as it is stored.
pub(crate) enum StoredKey {
    Plain(PrivateKeyDer<'static>),
    /// A PKCS#8 EncryptedPrivateKeyInfo.
    Encrypted(Vec<u8>),
}

/// The contents of one file.
#[derive(Default)]
pub(crate) struct Bundle {
    /// The certificates in file order. For a key store, the chain of its first key.
    pub certificates: Vec<Certificate>,
    /// The certificates that Java trusts, if the file is a key store.
    pub trusted: Option<Vec<Certificate>>,
    pub keys: Vec<StoredKey>,
    pub lists: Vec<List>,
    /// Describes the first part that cannot be read. The other parts are still present.
    pub damage: Option<String>,
    /// The number of lines outside PEM sections that are neither empty nor `#` comments.
    pub text_lines: usize,
}

impl Bundle {
    pub fn parse(contents: &[u8], password: &str) -> Bundle {
        let mut bundle = Bundle::default();
        match KeyStore::open(contents, password) {
            Ok(Some(store)) => bundle.add_store(store),
            Ok(None) => {
                let text = decode(contents).ok().filter(|text| text.contains("-----BEGIN"));
                bundle.scan(text.as_ref().map_or(contents, String::as_bytes));
            }
            Err(reason) => bundle.damage = Some(reason),
        }
        bundle
    }

    fn add_store(&mut self, store: KeyStore) {
        let mut parse = |der: &Vec<u8>| {
            let parsed = Certificate::parse(der);
            if parsed.is_none() {
                self.damage = Some("the key store contains a malformed certificate".into());
            }
            parsed
        };
        let leaves = store.identities.iter().filter_map(|(chain, _)| chain.first());
        self.trusted = Some(store.trusted.iter().chain(leaves).filter_map(&mut parse).collect());
        self.certificates =
            store.identities.iter().take(1).flat_map(|(chain, _)| chain).filter_map(parse).collect();
        self.keys.extend(
            store.identities.into_iter().map(|(_, key)| StoredKey::Plain(PrivateKeyDer::Pkcs8(key.into()))),
        );
    }

    fn scan(&mut self, contents: &[u8]) {
        let mut rest = contents.trim_ascii_start();
        while !rest.is_empty() {
            let (length, outcome) = match rest {
                // The byte-order mark of a file that was appended to another.
                [0xef, 0xbb, 0xbf, ..] => (3, Ok(())),
                [0x30, 0x81..=0x84, ..] | [0x30, _, 2, 1, ..] => match der::split_first(rest) {
                    Some((document, _)) => (document.len(), self.add_der(document)),
                    None => (find(rest, BEGIN).unwrap_or(rest.len()), Err("a truncated DER document")),
                },
                _ if rest.starts_with(BEGIN) => match split_section(rest) {
                    Some((label, body, length)) => (length, self.add_section(label, body)),
                    None => (BEGIN.len(), Err("a damaged PEM section, without its END line")),
                },
                _ => {
                    let line = &rest[..find(rest, b"\n").unwrap_or(rest.len())];
                    (line.len(), self.add_text(line.trim_ascii_end()))
                }
            };
            if let Err(what) = outcome {
                self.damage.get_or_insert_with(|| {
                    format!("at byte {} the file has {what}", contents.len() - rest.len())
                });
            }
            rest = rest[length..].trim_ascii_start();
        }
    }

    /// Accepts explanatory text, such as openssl's "Bag Attributes", but not the remains of a section.
    fn add_text(&mut self, line: &[u8]) -> Result<(), &'static str> {
        if line.starts_with(b"#") {
            return Ok(());
        }
        if line.iter().any(|byte| byte.is_ascii_control() && !byte.is_ascii_whitespace()) {
            return Err("binary data that is neither PEM nor DER");
        }
        let is_base64 = line.len() >= PEM_LINE && BASE64_STANDARD.decode(line).is_ok();
        if is_base64 || find(line, b"--END ").or(find(line, b"--BEGIN")).is_some() {
            return Err("a damaged PEM section, without its BEGIN line");
        }
        self.text_lines += 1;
        Ok(())
    }

    fn add_section(&mut self, label: &[u8], body: &[u8]) -> Result<(), &'static str> {
        if find(body, b"Proc-Type:").is_some() {
            return Err(
                "a key that is encrypted in OpenSSL's old format; convert it with openssl pkcs8 -topk8",
            );
        }
        let encoded: Vec<u8> = body.iter().copied().filter(|byte| !byte.is_ascii_whitespace()).collect();
        let der =
            BASE64_STANDARD.decode(encoded).map_err(|_| "a damaged PEM section, with invalid base64")?;
        match label {
            b"CERTIFICATE" | b"X509 CERTIFICATE" => {
                self.certificates.push(Certificate::parse(&der).ok_or("a damaged certificate")?)
            }
            // Only the operator can distinguish a client's certificate with CA:TRUE from a root.
            b"PINNED CERTIFICATE" => {
                let mut pinned = Certificate::parse(&der).ok_or("a damaged certificate")?;
                pinned.is_ca = false;
                self.certificates.push(pinned);
            }
            b"X509 CRL" => self.lists.push(List::parse(&der).ok_or("a damaged revocation list")?),
            b"PRIVATE KEY" => self.keys.push(StoredKey::Plain(PrivateKeyDer::Pkcs8(der.into()))),
            b"RSA PRIVATE KEY" => self.keys.push(StoredKey::Plain(PrivateKeyDer::Pkcs1(der.into()))),
            b"EC PRIVATE KEY" => self.keys.push(StoredKey::Plain(PrivateKeyDer::Sec1(der.into()))),
            b"ENCRYPTED PRIVATE KEY" => self.keys.push(StoredKey::Encrypted(der)),
            // `openssl ecparam -genkey` repeats the key's curve in this section.
            b"EC PARAMETERS" => {}
            b"DH PARAMETERS" | b"PUBLIC KEY" | b"CERTIFICATE REQUEST" | b"NEW CERTIFICATE REQUEST" => {
                self.text_lines += body.split(|byte| *byte == b'\n').count();
            }
            b"TRUSTED CERTIFICATE" => {
                return Err(
                    "a TRUSTED CERTIFICATE, whose trust settings are not supported; convert it with openssl x509",
                );
            }
            b"PKCS7" => return Err("a PKCS7 section; convert it with openssl pkcs7 -print_certs"),
            b"OPENSSH PRIVATE KEY" => {
                return Err("an SSH key; create a TLS key with quorate tls create-cert or openssl genpkey");
            }
            _ => return Err("a PEM section that is not a certificate, a revocation list or a supported key"),
        }
        Ok(())
    }

    fn add_der(&mut self, document: &[u8]) -> Result<(), &'static str> {
        if let Some(certificate) = Certificate::parse(document) {
            self.certificates.push(certificate);
        } else if let Some(list) = List::parse(document) {
            self.lists.push(list);
        } else {
            let key = PrivateKeyDer::try_from(document.to_vec());
            self.keys.push(StoredKey::Plain(
                key.map_err(|_| "DER that is not a certificate, a revocation list or a key")?,
            ));
        }
        Ok(())
    }
}

/// Returns the label, the body and the length of the PEM section at the start of `text`.
fn split_section(text: &[u8]) -> Option<(&[u8], &[u8], usize)> {
    let rest = text.strip_prefix(BEGIN)?;
    let (label, rest) = rest.split_at(find(rest, DASHES)?);
    let rest = rest.strip_prefix(DASHES)?;
    let (body, rest) = rest.split_at(find(rest, DASHES)?);
    let rest = rest.strip_prefix(b"-----END ")?.strip_prefix(label)?.strip_prefix(DASHES)?;
    Some((label, body, text.len() - rest.len()))
}

fn find(text: &[u8], pattern: &[u8]) -> Option<usize> {
    text.windows(pattern.len()).position(|window| window == pattern)
}
