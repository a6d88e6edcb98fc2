//! Reads Java's key stores, PKCS12 and JKS, in which ZooKeeper servers keep their certificates.
//!
//! As in ZooKeeper, a private key must be encrypted with the same password as its key store.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use rustls::pki_types::PrivateKeyDer;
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
    /// Reads the password of all other files from the first line of a file.
    ///
    /// # Errors
    /// The file is unreadable, or is not text.
    pub fn read_default(&mut self, path: &Path) -> std::io::Result<()> {
        let text = quorate_core::text::decode(&std::fs::read(path)?).map_err(std::io::Error::other)?;
        self.default = text.lines().next().unwrap_or_default().to_owned();
        Ok(())
    }

    pub(crate) fn of(&self, path: &Path) -> &str {
        self.by_path.get(path).unwrap_or(&self.default)
    }
}

impl fmt::Debug for StorePasswords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StorePasswords(…)")
    }
}

/// The contents of a key store.
#[derive(Default)]
pub(crate) struct KeyStore {
    /// Each certificate chain, with its private key in PKCS#8 format.
    pub identities: Vec<(Vec<Vec<u8>>, Vec<u8>)>,
    /// The certificates that are marked as trusted.
    pub trusted: Vec<Vec<u8>>,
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
}

#[cfg(feature = "pkcs12")]
fn pkcs12(contents: &[u8], password: &str) -> Result<KeyStore, String> {
    use p12_keystore::{KeyStoreEntry, Pkcs12ImportPolicy};

    let parsed = p12_keystore::KeyStore::from_pkcs12(contents, password, Pkcs12ImportPolicy::Strict);
    let parsed = parsed.map_err(|error| format!("{WRONG_PASSWORD} ({error})"))?;
    let der = |certificate: &p12_keystore::Certificate| certificate.as_der().to_vec();
    let mut store = KeyStore::default();
    for (_, entry) in parsed.entries() {
        match entry {
            KeyStoreEntry::PrivateKeyChain(chain) => {
                store
                    .identities
                    .push((chain.certs().iter().map(der).collect(), chain.key().as_der().to_vec()));
            }
            KeyStoreEntry::Certificate(certificate) => store.trusted.push(der(certificate)),
            KeyStoreEntry::Secret(_) => {}
        }
    }
    let has_certificates = || {
        p12_keystore::Pkcs12Archive::from_pkcs12(contents, password).is_ok_and(|all| !all.certs.is_empty())
    };
    if store.identities.is_empty() && store.trusted.is_empty() && has_certificates() {
        return Err(
            "the key store has no private key and no trusted certificate: add a CA with keytool -importcert"
                .into(),
        );
    }
    Ok(store)
}

/// Decrypts a PKCS#8 EncryptedPrivateKeyInfo. That is also how PKCS12 stores a key, so this wraps it in a store
/// (RFC 7292, section 4), whose library knows the ciphers of both OpenSSL and Java.
#[cfg(feature = "pkcs12")]
pub(crate) fn decrypt_pkcs8(encrypted: &[u8], password: &str) -> Result<PrivateKeyDer<'static>, String> {
    use crate::der::{octets, sequence, tagged};

    const DATA: &[u64] = &[1, 2, 840, 113549, 1, 7, 1];
    const SHROUDED_KEY_BAG: &[u64] = &[1, 2, 840, 113549, 1, 12, 10, 1, 2];
    const VERSION_3: &[u8] = &[2, 1, 3];
    let typed = |oid: &[u64], value: &[u8]| {
        sequence(&[&yasna::construct_der(|out| out.write_oid(&oid.to_vec().into())), &tagged(0, value)])
    };
    let data = |element: &[u8]| typed(DATA, &octets(&sequence(&[element])));
    let store = sequence(&[VERSION_3, &data(&data(&typed(SHROUDED_KEY_BAG, encrypted)))]);
    let bag = p12_keystore::Pkcs12Archive::from_pkcs12(&store, password)
        .ok()
        .and_then(|mut store| store.keys.pop());
    bag.map(|bag| PrivateKeyDer::Pkcs8(bag.key.as_der().to_vec().into())).ok_or_else(|| {
        format!("the key is encrypted, and {WRONG_PASSWORD}; for a cipher other than AES, convert it with openssl pkcs8 -topk8")
    })
}

#[cfg(not(feature = "pkcs12"))]
pub(crate) fn decrypt_pkcs8(_encrypted: &[u8], _password: &str) -> Result<PrivateKeyDer<'static>, String> {
    Err("the key is encrypted, but this program was built without the pkcs12 feature; decrypt it with openssl pkey".into())
}

#[cfg(not(feature = "pkcs12"))]
fn pkcs12(_contents: &[u8], _password: &str) -> Result<KeyStore, String> {
    Err("the file is PKCS12, but this program was built without the pkcs12 feature; convert the file with \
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
                match decrypt_key(encrypted, password) {
                    Some(key) => store.identities.push((chain, key)),
                    None if password.is_empty() || !store.identities.is_empty() => {}
                    None => return Err("cannot decrypt the private key: its password must be the same as the key store's password".into()),
                }
            }
            Some(2) => store.trusted.push(reader.certificate().ok_or(DAMAGED)?),
            _ => return Err(DAMAGED.into()),
        }
    }
    if reader.0.is_empty() { Ok(store) } else { Err(DAMAGED.into()) }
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

    fn certificate(&mut self) -> Option<Vec<u8>> {
        let _kind = self.field(2)?;
        Some(self.field(4)?.to_vec())
    }
}
