//! The calls of the `age` crate.

use std::collections::HashSet;
use std::io::{self, BufReader, Read, Write};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use age::stream::StreamWriter;
use age::{DecryptError, EncryptError, Identity, Recipient};
use age_core::format::{FileKey, Stanza};
use bytes::{Bytes, BytesMut};

use super::Label;
use crate::{Error, Result};

const IN_MEMORY: &str = "a write to memory cannot fail";
/// A part's ciphertext also has authentication tags, and up to 64 KiB that the previous part has left over.
const OUTPUT_SPARE: usize = 128 << 10;

pub struct PublicKey(Box<dyn Recipient + Send + Sync>);

impl PublicKey {
    pub fn parse(text: &str) -> Result<PublicKey, &'static str> {
        #[allow(
            deprecated,
            reason = "age-keygen creates X25519 keys unless it is asked for post-quantum ones"
        )]
        if let Ok(key) = text.parse::<age::x25519::Recipient>() {
            return Ok(PublicKey(Box::new(key)));
        }
        match text.parse::<age::pq::Recipient>() {
            Ok(key) => Ok(PublicKey(Box::new(key))),
            Err(_) => {
                Err("not a valid public key from age-keygen (age1…); SSH keys and plugins are not supported")
            }
        }
    }
}

pub struct PrivateKey {
    identity: Box<dyn Identity + Send + Sync>,
    public: String,
}

impl PrivateKey {
    pub fn parse(text: &str) -> Result<PrivateKey, &'static str> {
        if let Ok(key) = text.parse::<age::x25519::Identity>() {
            return Ok(PrivateKey { public: key.to_public().to_string(), identity: Box::new(key) });
        }
        match text.parse::<age::pq::Identity>() {
            Ok(key) => Ok(PrivateKey { public: key.to_public().to_string(), identity: Box::new(key) }),
            Err(_) => Err("not a valid private key from age-keygen (AGE-SECRET-KEY-…)"),
        }
    }
}

/// Encrypts one file, part by part.
pub struct Encryptor {
    writer: StreamWriter<Ciphertext>,
    output: Ciphertext,
}

impl Encryptor {
    /// Starts a file for at least one key.
    pub(super) fn new(keys: &[PublicKey], label: &Label) -> Result<Encryptor> {
        let first = Labelled { key: &keys[0], label };
        let mut recipients: Vec<&dyn Recipient> = vec![&first];
        recipients.extend(keys[1..].iter().map(|key| &*key.0 as &dyn Recipient));
        let encryptor =
            age::Encryptor::with_recipients(recipients.into_iter()).map_err(|error| match error {
                EncryptError::IncompatibleRecipients { .. } => {
                    Error::usage("post-quantum public keys (age1pq1…) cannot be combined with other keys")
                }
                other => Error::usage(format!("cannot encrypt to these public keys: {other}")),
            })?;
        let output = Ciphertext::default();
        Ok(Encryptor { writer: encryptor.wrap_output(output.clone()).expect(IN_MEMORY), output })
    }

    /// Encrypts the next part, and returns the ciphertext that is complete.
    pub fn push(&mut self, plaintext: &[u8]) -> Bytes {
        self.write(plaintext);
        self.output.take()
    }

    /// Encrypts the last part, and returns the remaining ciphertext.
    pub fn finish(mut self, plaintext: &[u8]) -> Bytes {
        self.write(plaintext);
        self.writer.finish().expect(IN_MEMORY).take()
    }

    fn write(&mut self, plaintext: &[u8]) {
        // This reuses the previous part's memory, which saves the page faults and copies of a growing buffer.
        self.output.lock().reserve(plaintext.len() + OUTPUT_SPARE);
        self.writer.write_all(plaintext).expect(IN_MEMORY);
    }
}

/// Returns a reader of the plaintext, or `None` if no key matches.
pub fn decrypt(keys: &[PrivateKey], label: &Label, file: Box<dyn Read>) -> io::Result<Option<Box<dyn Read>>> {
    let identities = keys.iter().map(|key| &*key.identity as &dyn Identity);
    match age::Decryptor::new_buffered(BufReader::new(file)).and_then(|header| header.decrypt(identities)) {
        Ok(plaintext) => Ok(Some(Box::new(plaintext))),
        // A damaged stanza looks like one for another key, unless the label names the key.
        Err(DecryptError::NoMatchingKeys) if !keys.iter().any(|key| label.has_key(&key.public)) => Ok(None),
        Err(DecryptError::Io(error)) => Err(error),
        Err(_) => Err(io::Error::new(io::ErrorKind::InvalidData, "its encryption header is invalid")),
    }
}

/// A key whose stanza follows the label.
struct Labelled<'a> {
    key: &'a PublicKey,
    label: &'a Label,
}

impl Recipient for Labelled<'_> {
    fn wrap_file_key(&self, file_key: &FileKey) -> Result<(Vec<Stanza>, HashSet<String>), EncryptError> {
        let (mut stanzas, properties) = self.key.0.wrap_file_key(file_key)?;
        stanzas.insert(0, Stanza { tag: Label::TAG.into(), args: self.label.arguments(), body: Vec::new() });
        Ok((stanzas, properties))
    }
}

/// A buffer that is shared with the [`StreamWriter`], which gives no access to its output before the end.
#[derive(Clone, Default)]
struct Ciphertext(Arc<Mutex<BytesMut>>);

impl Ciphertext {
    fn take(&self) -> Bytes {
        self.lock().split().freeze()
    }

    fn lock(&self) -> MutexGuard<'_, BytesMut> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Write for Ciphertext {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
