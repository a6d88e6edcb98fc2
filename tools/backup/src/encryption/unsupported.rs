//! Replaces cipher.rs in a build without the feature `encryption`, in which no key can exist.

use std::io::{self, Read};

use bytes::Bytes;

use super::Label;
use crate::Result;

pub enum PublicKey {}

pub type PrivateKey = PublicKey;

impl PublicKey {
    pub fn parse(_: &str) -> Result<PublicKey, &'static str> {
        Err(
            "this build does not support encryption; install a release package, or build with: cargo build --release",
        )
    }
}

pub enum Encryptor {}

impl Encryptor {
    pub(super) fn new(keys: &[PublicKey], _: &Label) -> Result<Encryptor> {
        match keys[0] {}
    }

    pub fn push(&mut self, _: &[u8]) -> Bytes {
        match *self {}
    }

    pub fn finish(self, _: &[u8]) -> Bytes {
        match self {}
    }
}

pub fn decrypt(_: &[PrivateKey], _: &Label, _: Box<dyn Read>) -> io::Result<Option<Box<dyn Read>>> {
    Ok(None)
}
