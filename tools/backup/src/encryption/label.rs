//! The part of an encrypted file that can be read without a key: the first stanza of its age header.
//!
//! ```text
//! age-encryption.org/v1
//! -> quorate KEY,KEY [INDEX SHA256 CRC32]
//! ```
//!
//! Other implementations of age ignore a stanza that they do not know.

use std::collections::BTreeSet;

use quorate_core::text::human::hex;
use sha2::{Digest, Sha256};

use super::is_encrypted;

/// A key is identified by this many of its last characters, which include its checksum.
const KEY_SUFFIX: usize = 10;

/// What a backup job needs to know of a file that it cannot decrypt.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Label {
    /// The ends of the public keys.
    pub(super) keys: BTreeSet<String>,
    /// A log segment's last entry with commands.
    pub last_entry: Option<EntryHash>,
}

/// Identifies a log entry, and with it the history before it. The leader adds 16 random bytes to every entry, so no
/// other cluster has the same one, and the hash cannot confirm a guess of its commands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EntryHash {
    pub index: u64,
    sha256: String,
}

impl EntryHash {
    pub fn new(index: u64, payload: &[u8]) -> EntryHash {
        EntryHash { index, sha256: hex(&Sha256::digest(payload)) }
    }

    /// Without a checksum, a damaged label would look like another cluster's history, and stop the backup.
    fn checksum(&self) -> String {
        hex(&crc32fast::hash(format!("{} {}", self.index, self.sha256).as_bytes()).to_be_bytes())
    }
}

impl Label {
    /// The type of the stanza.
    pub const TAG: &str = "quorate";
    /// A label ends within this many bytes of a file's start.
    pub const BYTES_MAX: u64 = 1024;

    /// Reads the label from the start of a file. Returns `None` if the file is not encrypted, and an empty label if
    /// another program has encrypted it.
    pub fn parse(start: &[u8]) -> Option<Label> {
        if !is_encrypted(start) {
            return None;
        }
        let text = String::from_utf8_lossy(&start[..start.len().min(Label::BYTES_MAX as usize)]);
        let words = Vec::from_iter(text.lines().nth(1).unwrap_or_default().split(' '));
        let ["->", Label::TAG, keys, entry @ ..] = &words[..] else { return Some(Label::default()) };
        let last_entry = match entry {
            [index, sha256, checksum] => {
                let hash = index.parse().ok().map(|index| EntryHash { index, sha256: sha256.to_string() });
                hash.filter(|hash| hash.checksum() == *checksum)
            }
            _ => None,
        };
        Some(Label { keys: keys.split(',').map(String::from).collect(), last_entry })
    }

    /// Returns the arguments of the stanza.
    pub fn arguments(&self) -> Vec<String> {
        let mut arguments = vec![Vec::from_iter(self.keys.iter().cloned()).join(",")];
        if let Some(entry) = &self.last_entry {
            arguments.extend([entry.index.to_string(), entry.sha256.clone(), entry.checksum()]);
        }
        arguments
    }

    /// Returns the end of each public key, as in `age1…qfsll7h64`.
    pub fn key_ends(&self) -> Vec<String> {
        self.keys.iter().map(|key| format!("age1…{}", key.escape_default())).collect()
    }

    /// Adds a valid public key.
    pub(super) fn add_key(&mut self, key: &str) {
        self.keys.insert(suffix(key));
    }

    /// Returns whether the file was encrypted to this public key.
    pub fn has_key(&self, key: &str) -> bool {
        self.keys.contains(&suffix(key))
    }

    /// Returns the keys as they follow "encrypted" in a message.
    pub(super) fn describe_keys(&self) -> String {
        let keys = Vec::from_iter(self.key_ends().iter().map(|key| format!(" to {key}")));
        keys.join(" and")
    }
}

fn suffix(key: &str) -> String {
    key[key.len() - KEY_SUFFIX..].to_lowercase()
}
