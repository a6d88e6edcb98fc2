//! A certificate chain with its private key.

use std::path::Path;
use std::sync::Arc;

use quorate_core::text::pem::{CERTIFICATE, PRIVATE_KEY};
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::{CertifiedKey, SigningKey};

use crate::bundle::StoredKey;
use crate::certificate::Certificate;
use crate::der;
use crate::files::{Contents, TlsError, TlsFiles, at};
use crate::key_store::decrypt_pkcs8;
use crate::rejection::SUPPORTED_KEYS;

/// A certificate chain, and the private key of its first certificate.
#[derive(Clone, Debug)]
pub struct KeyPair {
    /// The chain and the key, for rustls.
    pub certified: Arc<CertifiedKey>,
    /// The parsed chain, which is never empty.
    pub chain: Vec<Certificate>,
}

impl KeyPair {
    /// Loads `files.certificate` and `files.key`, and adds the parts of them that are unused to `warnings`.
    ///
    /// # Errors
    /// A file is invalid, or the key does not match the certificate.
    pub fn parse(
        files: &TlsFiles,
        contents: &Contents,
        warnings: &mut Vec<String>,
    ) -> Result<KeyPair, TlsError> {
        let chain = parse_chain(files, contents, warnings)?;
        let keys = files.intact_bundle(&files.key, contents, warnings)?.keys;
        if keys.is_empty() {
            return Err(contents.lacks(&files.key, PRIVATE_KEY));
        }
        let decrypt = |key| match key {
            StoredKey::Plain(key) => Ok(key),
            StoredKey::Encrypted(der) => decrypt_pkcs8(&der, files.store_passwords.of(&files.key)),
        };
        let keys: Vec<_> = keys
            .into_iter()
            .map(decrypt)
            .collect::<Result<_, _>>()
            .map_err(|reason| at(&files.key, reason))?;
        let key_of = |certificate| keys.iter().find_map(|key| load(key, certificate));
        let Some(key) = key_of(&chain[0]) else {
            let remedy = if chain[1..].iter().any(|later| key_of(later).is_some()) {
                ", but of a later certificate in that file; reorder the certificates: put the member's own \
                 first, followed by the CA certificates"
                    .into()
            } else if keys.iter().all(|key| any_supported_type(key).is_err()) {
                format!(", or is damaged or unsupported: {SUPPORTED_KEYS}")
            } else {
                ": use the certificate and key that were made together".into()
            };
            return Err(TlsError::Mismatch {
                certificate: files.certificate.clone(),
                key: files.key.clone(),
                remedy,
            });
        };
        if keys.len() > 1 {
            warnings.push(format!(
                "{}: of {} private keys, only that of {} is used",
                files.key.display(),
                keys.len(),
                chain[0]
            ));
        }
        warnings.extend(exposure(&files.key));
        let certified =
            CertifiedKey::new(chain.iter().map(|certificate| certificate.der.clone()).collect(), key);
        Ok(KeyPair { certified: Arc::new(certified), chain })
    }

    /// Returns the owner's own certificate.
    pub fn leaf(&self) -> &Certificate {
        &self.chain[0]
    }
}

/// Returns the certificates in `files.certificate`, at least one.
///
/// # Errors
/// The file is invalid, or the first certificate has an unsupported key.
pub fn parse_chain(
    files: &TlsFiles,
    contents: &Contents,
    warnings: &mut Vec<String>,
) -> Result<Vec<Certificate>, TlsError> {
    let path = &files.certificate;
    let bundle = files.intact_bundle(path, contents, warnings)?;
    let is_store = bundle.trusted.is_some();
    match bundle.certificates.first() {
        None if is_store => {
            return Err(at(path, "the key store has no private key, or its password is missing"));
        }
        None => return Err(contents.lacks(path, CERTIFICATE)),
        Some(leaf) => leaf.check_key().map_err(|rejection| at(path, rejection.to_string()))?,
    }
    if is_store && files.key != *path {
        return Err(at(
            path,
            "this file is a key store, so the certificate and key settings must both point to it",
        ));
    }
    for other in bundle.certificates[1..].iter().filter(|other| !other.is_ca) {
        warnings
            .push(format!("{}: {other} is unused, because it is neither the first nor a CA", path.display()));
    }
    Ok(bundle.certificates)
}

/// Loads `key` if it belongs to `certificate`.
fn load(key: &PrivateKeyDer<'_>, certificate: &Certificate) -> Option<Arc<dyn SigningKey>> {
    let key = any_supported_type(key)
        .ok()
        .or_else(|| any_supported_type(&with_public_key(key, certificate)?).ok())?;
    let is_match = *key.public_key()? == certificate.public_key[..];
    is_match.then_some(key)
}

/// Adds the certificate's public key to an EC key (RFC 5915). keytool omits that optional field. ring requires
/// it, and verifies it against the private key.
fn with_public_key(key: &PrivateKeyDer<'_>, certificate: &Certificate) -> Option<PrivateKeyDer<'static>> {
    const VERSION_0: &[u8] = &[2, 1, 0];
    let ec_key = match key {
        PrivateKeyDer::Pkcs8(_) => der::contents(der::fields(key.secret_der())?.get(2)?)?,
        _ => key.secret_der(),
    };
    let [version, scalar, ..] = der::fields(ec_key)?[..] else { return None };
    let [algorithm, point] = der::fields(&certificate.public_key)?[..] else { return None };
    // Some encoders drop the scalar's leading zeros. The point is two coordinates of the scalar's size after
    // two bytes of header.
    let (scalar, size) = (der::contents(scalar)?, der::contents(point)?.len().checked_sub(2)? / 2);
    let padded = [&vec![0; size.checked_sub(scalar.len())?], scalar].concat();
    let complete = der::sequence(&[version, &der::octets(&padded), &der::tagged(1, point)]);
    Some(PrivateKeyDer::Pkcs8(der::sequence(&[VERSION_0, algorithm, &der::octets(&complete)]).into()))
}

/// Returns a warning if the key file is world-readable.
fn exposure(key: &Path) -> Option<String> {
    use std::os::unix::fs::PermissionsExt;
    let (mode, key) = (std::fs::metadata(key).ok()?.permissions().mode(), key.display());
    (mode & 0o004 != 0)
        .then(|| format!("{key}: every user of this machine can read the private key; run: chmod o-r {key}"))
}
