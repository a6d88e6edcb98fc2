//! The options that name the keys of encrypted snapshots and backups.

use std::path::{Path, PathBuf};

use clap::Args;
use quorate_backup::encryption::{PRIVATE_KEY_PREFIX, PrivateKeys, PublicKeys};

use crate::failure::{Failure, Outcome};
use crate::home::expand_home;
use crate::values::read_text;

#[derive(Args, Debug)]
pub struct Encryption {
    /// Encrypt to this public key of age (age1…), or to all keys in this file. Can be repeated.
    #[arg(long, value_name = "KEY|FILE")]
    encrypt_to: Vec<String>,
}

impl Encryption {
    pub fn keys(&self) -> Outcome<PublicKeys> {
        let mut keys = PublicKeys::default();
        for value in &self.encrypt_to {
            let text = value.trim();
            let looks_like_key =
                text.is_empty() || text.starts_with("age1") || text.starts_with("ssh-") || is_secret(text);
            if looks_like_key && !Path::new(value).exists() {
                keys.add(text, "--encrypt-to")?;
            } else {
                keys.add(&read_text(&expand_home(Path::new(value))?)?, value)?;
            }
        }
        Ok(keys)
    }
}

#[derive(Args, Debug)]
pub struct Decryption {
    /// Decrypt with the private keys in this file, as age-keygen writes it. Can be repeated.
    #[arg(long, value_name = "KEY_FILE")]
    decrypt_with: Vec<PathBuf>,
}

impl Decryption {
    pub fn has_keys(&self) -> bool {
        !self.decrypt_with.is_empty()
    }

    pub fn keys(&self) -> Outcome<PrivateKeys> {
        let mut keys = PrivateKeys::default();
        for file in &self.decrypt_with {
            let name = file.to_string_lossy();
            if is_secret(&name) {
                return Err(Failure::usage(
                    "--decrypt-with takes a file, because other users can read a command line",
                ));
            }
            let file = expand_home(file)?;
            let added = read_text(&file).and_then(|text| Ok(keys.add(&text, &name)?));
            if added.is_err() && is_encrypted(&file) {
                return Err(Failure::usage(format!(
                    "{name} is itself encrypted, as with a passphrase; pass --decrypt-with <(age --decrypt KEY_FILE)"
                )));
            }
            added?;
        }
        Ok(keys)
    }
}

/// A pipe cannot be read a second time.
fn is_encrypted(file: &Path) -> bool {
    let starts = ["age-encryption.org/", "-----BEGIN AGE ENCRYPTED FILE-----"];
    file.is_file()
        && std::fs::read(file)
            .is_ok_and(|bytes| starts.iter().any(|start| bytes.starts_with(start.as_bytes())))
}

/// An error about a missing file would repeat such an argument.
fn is_secret(argument: &str) -> bool {
    argument.contains(PRIVATE_KEY_PREFIX)
}
