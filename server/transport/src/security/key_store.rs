//! Reads Java's key stores, PKCS12 and JKS, in which ZooKeeper servers keep their certificates.
//!
//! As in ZooKeeper, a private key must be encrypted with the same password as its key store.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use sha1::{Digest, Sha1};
use x509_parser::asn1_rs::{Any, FromDer};

const JKS_MAGIC: [u8; 4] = [0xfe, 0xed, 0xfe, 0xed];
/// The text that JKS hashes between the password and the contents.
const JKS_SALT: &[u8] = b"Mighty Aphrodite";
const SHA1_BYTES: usize = 20;
const DAMAGED: &str = "the file is a damaged Java key store: copy the file again from its source";
const WRONG_PASSWORD: &str = "the password is wrong, or the file is damaged: check tls_store_password_file or the store's password in zoo.cfg";

/// The passwords of key stores. Its `Debug` output is redacted.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct StorePasswords {
    /// The passwords of individual files.
    pub by_path: BTreeMap<PathBuf, String>,
    /// The password of all other files.
    pub default: String,
}

impl StorePasswords {
    pub(super) fn of(&self, path: &Path) -> &str {
        self.by_path.get(path).unwrap_or(&self.default)
    }
}

impl fmt::Debug for StorePasswords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StorePasswords(…)")
    }
}

/// The contents of a key store.
#[derive(Debug, Default)]
pub(super) struct KeyStore {
    /// The first private key, with its certificate chain.
    pub identity: Option<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>,
    /// The certificates that are marked as trusted.
    pub trusted: Vec<CertificateDer<'static>>,
}

impl KeyStore {
    /// Opens a key store. Returns `None` if `contents` has another format.
    ///
    /// # Errors
    /// The password is wrong, or the store is damaged.
    pub fn open(contents: &[u8], password: &str) -> Result<Option<KeyStore>, String> {
        let is_pkcs12 = || Any::from_der(contents).is_ok_and(|(_, outer)| outer.data.starts_with(&[2, 1, 3]));
        match contents.first() {
            _ if contents.starts_with(&JKS_MAGIC) => jks(contents, password).map(Some),
            // A PKCS12 file is a sequence that starts with the version number 3.
            Some(0x30) if is_pkcs12() => pkcs12(contents, password).map(Some),
            _ => Ok(None),
        }
    }

    fn add_key(&mut self, chain: Vec<CertificateDer<'static>>, pkcs8: Vec<u8>) {
        if self.identity.is_none() && !chain.is_empty() {
            self.identity = Some((chain, PrivatePkcs8KeyDer::from(pkcs8).into()));
        }
    }
}

#[cfg(feature = "pkcs12")]
fn pkcs12(contents: &[u8], password: &str) -> Result<KeyStore, String> {
    use p12_keystore::{KeyStoreEntry, Pkcs12ImportPolicy};

    let parsed = p12_keystore::KeyStore::from_pkcs12(contents, password, Pkcs12ImportPolicy::Strict);
    let parsed = parsed.map_err(|error| format!("{WRONG_PASSWORD} ({error})"))?;
    let der = |certificate: &p12_keystore::Certificate| CertificateDer::from(certificate.as_der().to_vec());
    let mut store = KeyStore::default();
    for (_, entry) in parsed.entries() {
        match entry {
            KeyStoreEntry::PrivateKeyChain(chain) => {
                store.add_key(chain.certs().iter().map(der).collect(), chain.key().as_der().to_vec());
            }
            KeyStoreEntry::Certificate(certificate) => store.trusted.push(der(certificate)),
            KeyStoreEntry::Secret(_) => {}
        }
    }
    Ok(store)
}

#[cfg(not(feature = "pkcs12"))]
fn pkcs12(_contents: &[u8], _password: &str) -> Result<KeyStore, String> {
    Err("the file is PKCS12, but quorated was built without the pkcs12 feature; convert the file with \
         openssl pkcs12 -nodes"
        .into())
}

/// Reads a JKS file. It consists of a header, the entries, and a SHA-1 hash over the password and the
/// preceding bytes.
fn jks(contents: &[u8], password: &str) -> Result<KeyStore, String> {
    let password: Vec<u8> = password.encode_utf16().flat_map(u16::to_be_bytes).collect();
    let (body, hash) = contents.split_last_chunk::<SHA1_BYTES>().ok_or(DAMAGED)?;
    // Java also reads the certificates of a store whose password it is not given.
    if !password.is_empty() && sha1(&[&password, JKS_SALT, body]) != *hash {
        return Err(WRONG_PASSWORD.into());
    }
    jks_entries(body, &password)
}

/// The entry point for fuzzing the JKS parser. Returns whether `body` parses as a JKS file with the password
/// "p". `body` is the file without its trailing integrity hash, because a fuzzer could never produce a valid
/// hash.
pub fn is_jks_body(body: &[u8]) -> bool {
    jks_entries(body, b"\0p").is_ok()
}

/// Reads a JKS file without its hash. `password` is in UTF-16.
fn jks_entries(body: &[u8], password: &[u8]) -> Result<KeyStore, String> {
    let mut reader = Reader(body);
    let (_magic, version, count) = (reader.number(4), reader.number(4), reader.number(4).ok_or(DAMAGED)?);
    if version != Some(2) {
        return Err(DAMAGED.into());
    }
    let mut store = KeyStore::default();
    for _ in 0..count {
        let (kind, _alias, _created) = (reader.number(4), reader.field(2), reader.take(8));
        match kind {
            Some(1) => {
                let (encrypted, length) = reader.field(4).zip(reader.number(4)).ok_or(DAMAGED)?;
                let chain =
                    (0..length).map(|_| reader.certificate()).collect::<Option<_>>().ok_or(DAMAGED)?;
                if store.identity.is_none() && !password.is_empty() {
                    store.add_key(
                        chain,
                        decrypt_key(encrypted, password).ok_or(
                            "cannot decrypt the private key: its password must be the same as the key \
                             store's password",
                        )?,
                    );
                }
            }
            Some(2) => store.trusted.push(reader.certificate().ok_or(DAMAGED)?),
            _ => return Err(DAMAGED.into()),
        }
    }
    Ok(store)
}

/// Decrypts a JKS key. The ciphertext is a salt, the key XORed with a chain of hashes, and a checksum.
fn decrypt_key(encrypted_key_info: &[u8], password: &[u8]) -> Option<Vec<u8>> {
    let (_, outer) = Any::from_der(encrypted_key_info).ok()?;
    let (rest, _algorithm) = Any::from_der(outer.data).ok()?;
    let (_, ciphertext) = Any::from_der(rest).ok()?;
    let (salt, rest) = ciphertext.data.split_first_chunk::<SHA1_BYTES>()?;
    let (encrypted, checksum) = rest.split_last_chunk::<SHA1_BYTES>()?;
    let stream = std::iter::successors(Some(*salt), |block| Some(sha1(&[password, block]))).skip(1).flatten();
    let key: Vec<u8> = encrypted.iter().zip(stream).map(|(byte, mask)| byte ^ mask).collect();
    (sha1(&[password, &key]) == *checksum).then_some(key)
}

fn sha1(parts: &[&[u8]]) -> [u8; SHA1_BYTES] {
    Sha1::digest(parts.concat()).into()
}

/// Reads the big-endian fields of a JKS file.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        self.0.split_off(..length)
    }

    fn number(&mut self, bytes: usize) -> Option<usize> {
        Some(self.take(bytes)?.iter().fold(0, |number, byte| (number << 8) | usize::from(*byte)))
    }

    /// Reads a length-prefixed byte string. The length prefix is `length_bytes` bytes long.
    fn field(&mut self, length_bytes: usize) -> Option<&'a [u8]> {
        let length = self.number(length_bytes)?;
        self.take(length)
    }

    fn certificate(&mut self) -> Option<CertificateDer<'static>> {
        let _kind = self.field(2)?;
        Some(self.field(4)?.to_vec().into())
    }
}
