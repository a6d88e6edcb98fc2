//! Encrypts snapshots and log segments in the format of age (docs/operate/backup.md).
//!
//! A file is encrypted as a whole, so `age --decrypt` turns it into an ordinary one. Readers recognise it by its first
//! bytes. The writer has no private key, and learns what it needs of its earlier files from their [`Label`].

#[cfg_attr(not(feature = "encryption"), path = "unsupported.rs")]
mod cipher;
mod label;

use std::io::{self, Cursor, Read};

use bytes::Bytes;
use quorate_core::record::file::ENCRYPTED_MAGIC;

pub(crate) use self::cipher::Encryptor;
use self::cipher::{PrivateKey, PublicKey};
pub use self::label::{EntryHash, Label};
use crate::{Error, Result};

/// Each key adds up to 1.6 kB to every file.
const PUBLIC_KEYS_MAX: usize = 64;
/// The start of a private key's text.
pub const PRIVATE_KEY_PREFIX: &str = "AGE-SECRET-KEY-";

/// The keys to which new files are encrypted. Without any, files are not encrypted.
#[derive(Default)]
pub struct PublicKeys {
    keys: Vec<PublicKey>,
    label: Label,
}

impl PublicKeys {
    /// Adds the keys in `text`, one on each line. Errors name `source`.
    ///
    /// # Errors
    /// A usage error if there is no key, or one is invalid or cannot be combined with the others.
    pub fn add(&mut self, text: &str, source: &str) -> Result {
        if text.to_uppercase().contains(PRIVATE_KEY_PREFIX) {
            return Err(Error::usage(format!("{source}: expected a public key, but found a private one"))
                .with_hint("`age-keygen -y KEY_FILE` prints the public key"));
        }
        for (text, key) in parse_lines(text, source, PublicKey::parse)? {
            self.label.add_key(text);
            self.keys.push(key);
        }
        if self.keys.len() > PUBLIC_KEYS_MAX {
            return Err(Error::usage(format!("{source}: at most {PUBLIC_KEYS_MAX} public keys are allowed")));
        }
        self.begin(None).map(drop)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Returns whether a file with this label, or without one, is protected as a new file would be.
    pub(crate) fn match_label(&self, label: Option<&Label>) -> bool {
        label.map_or(self.is_empty(), |label| label.keys == self.label.keys)
    }

    /// Starts a file, or returns `None` if there is no key. A log segment passes its `last_entry`.
    pub(crate) fn begin(&self, last_entry: Option<EntryHash>) -> Result<Option<Encryptor>> {
        if self.is_empty() {
            return Ok(None);
        }
        Encryptor::new(&self.keys, &Label { last_entry, ..self.label.clone() }).map(Some)
    }

    /// Returns the bytes to store for a whole file.
    pub(crate) fn protect(&self, plaintext: Vec<u8>, last_entry: Option<EntryHash>) -> Result<Bytes> {
        Ok(match self.begin(last_entry)? {
            Some(encryptor) => encryptor.finish(&plaintext),
            None => plaintext.into(),
        })
    }
}

/// The keys with which files are decrypted.
#[derive(Default)]
pub struct PrivateKeys(Vec<PrivateKey>);

impl PrivateKeys {
    /// Adds the keys in `text`, as `age-keygen` writes them. Errors name `source`.
    ///
    /// # Errors
    /// A usage error if there is no key, or one is invalid.
    pub fn add(&mut self, text: &str, source: &str) -> Result {
        self.0.extend(parse_lines(text, source, PrivateKey::parse)?.into_iter().map(|(_, key)| key));
        Ok(())
    }

    /// Returns a reader of the plaintext of `file`, which need not be encrypted. Damage is reported as
    /// `InvalidData` or `UnexpectedEof`, by the inner error or by a later read.
    ///
    /// # Errors
    /// A usage error that names the file as `name`, if none of the keys decrypts it.
    pub(crate) fn open(
        &self,
        file: io::Result<impl Read + 'static>,
        name: &str,
    ) -> Result<io::Result<Box<dyn Read>>> {
        let mut start = Vec::new();
        let read_start = file.and_then(|mut file| {
            file.by_ref().take(Label::BYTES_MAX).read_to_end(&mut start)?;
            Ok(file)
        });
        let file = match read_start {
            Ok(file) => file,
            Err(error) => return Ok(Err(error)),
        };
        let label = Label::parse(&start);
        let whole = Box::new(Cursor::new(start).chain(file));
        let Some(label) = label else { return Ok(Ok(whole)) };
        let encrypted = format!("{name} is encrypted{}", label.describe_keys());
        if self.0.is_empty() {
            return Err(Error::usage(format!("{encrypted}, but no private key was given"))
                .with_hint("pass --decrypt-with KEY_FILE, or decrypt the file with `age --decrypt`"));
        }
        cipher::decrypt(&self.0, &label, whole).transpose().ok_or_else(|| {
            Error::usage(format!("{encrypted}, and none of the given private keys decrypts it"))
                .with_hint("repeat --decrypt-with for each key, including earlier ones")
        })
    }
}

/// Returns whether a file that begins with `start` is encrypted.
pub fn is_encrypted(start: &[u8]) -> bool {
    start.starts_with(ENCRYPTED_MAGIC)
}

/// Parses each line that is neither empty nor a comment. An error does not quote the line, which may be a secret.
fn parse_lines<'a, K>(
    text: &'a str,
    source: &str,
    parse: fn(&str) -> Result<K, &'static str>,
) -> Result<Vec<(&'a str, K)>> {
    let mut keys = Vec::new();
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let key = parse(line).map_err(|problem| match line == text {
            true => Error::usage(format!("{source}: {problem}")),
            false => Error::usage(format!("{source}, line {number}: {problem}")),
        })?;
        keys.push((line, key));
    }
    if keys.is_empty() {
        return Err(Error::usage(format!("{source} contains no key")));
    }
    Ok(keys)
}
