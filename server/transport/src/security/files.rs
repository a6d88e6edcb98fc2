//! Reads and parses the PEM files or key stores of the certificate, the private key and the CAs.
//!
//! Different text encodings and line endings are accepted. Every error names the file and the remedy.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_core::id::Timestamp;
use quorate_core::text::decode;
use quorate_core::text::pem::{CERTIFICATE, PRIVATE_KEY, diagnose};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use rustls::{Error, InconsistentKeys};

use super::ClientAuth;
use super::cipher_suites::CipherSuites;
use super::key_store::{KeyStore, StorePasswords};
use super::names::Names;

/// The maximum size of a file in bytes. It allows for a revocation list with about 150,000 entries.
const FILE_BYTES_MAX: u64 = 8 << 20;

/// The paths of the TLS files, and the settings for their use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// The member's certificate, followed by any intermediate certificates.
    pub certificate: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
    /// The certificate and key for connections between members. If unset, `certificate` and `key` are used.
    pub peer_identity: Option<(PathBuf, PathBuf)>,
    /// The CAs that sign the certificates of clients.
    pub authorities: Option<PathBuf>,
    /// The CAs that sign the certificates of members. If unset, the CAs of clients do.
    pub peer_authorities: Option<PathBuf>,
    /// A directory with the CAs of linked clusters, which are other clusters that exchange data with this
    /// one. Each link has one file, `LINK.pem`, where `LINK` is the link's name.
    pub link_authorities: Option<PathBuf>,
    /// The certificate revocation lists.
    pub revocations: Option<PathBuf>,
    /// The passwords of the files that are key stores.
    pub store_passwords: StorePasswords,
    /// The enabled cipher suites.
    pub cipher_suites: CipherSuites,
    /// Whether clients must present a certificate.
    pub client_auth: ClientAuth,
}

/// Why a certificate cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file is unreadable, or does not contain the expected PEM data.
    #[error("{path}: {reason}")]
    File {
        /// The file's path.
        path: PathBuf,
        /// The problem and its remedy.
        reason: String,
    },
    /// The private key does not match the certificate.
    #[error("{key} is not the private key of the first certificate in {certificate}{remedy}")]
    Mismatch {
        /// The path of the certificate file.
        certificate: PathBuf,
        /// The path of the key file.
        key: PathBuf,
        /// The advice that is appended to the message.
        remedy: &'static str,
    },
    /// Certificates must be verified, but no CA is configured. Holds the error message.
    #[error("{0}")]
    NoAuthority(&'static str),
    /// rustls rejected the configuration.
    #[error("TLS: {0}")]
    Rustls(String),
}

/// The raw contents of some TLS files, by path.
#[derive(Clone, PartialEq, Eq)]
pub struct Contents(BTreeMap<PathBuf, Vec<u8>>);

/// A certificate and its key, parsed.
#[derive(Debug)]
pub struct Material {
    /// The member's certificate chain and private key.
    pub own: Arc<CertifiedKey>,
    /// The names and validity period of the member's certificate.
    pub names: Names,
    /// The expiry times of the intermediate certificates, in seconds since the Unix epoch.
    pub ca_expiries: Vec<i64>,
}

impl Contents {
    /// Reads the files at `paths`.
    pub(super) fn read(paths: &[PathBuf]) -> Result<Contents, TlsError> {
        let files = paths.iter().map(|path| read(path).map(|contents| (path.clone(), contents)));
        files.collect::<Result<_, _>>().map(Contents)
    }

    /// Returns the paths of the files.
    pub(super) fn paths(&self) -> impl Iterator<Item = &Path> {
        self.0.keys().map(PathBuf::as_path)
    }

    fn raw(&self, path: &Path) -> &[u8] {
        self.0.get(path).map_or(&[], Vec::as_slice)
    }

    /// Returns the contents of the file at `path`, converted to UTF-8 if they are PEM text. Other contents
    /// are returned unchanged, so that the caller can recognize a binary format and name it in an error.
    pub(super) fn text(&self, path: &Path) -> Cow<'_, [u8]> {
        let raw = self.raw(path);
        let text = decode(raw).ok().filter(|text| text.contains("-----BEGIN"));
        text.map_or(Cow::Borrowed(raw), |text| Cow::Owned(text.into_bytes()))
    }
}

impl TlsFiles {
    /// Reads this member's own certificates and keys.
    ///
    /// # Errors
    /// A file is unreadable or too large.
    pub fn read(&self) -> Result<Contents, TlsError> {
        let peers = self.for_peers();
        Contents::read(&[self.certificate.clone(), self.key.clone(), peers.certificate, peers.key])
    }

    /// Returns a copy of these settings in which `certificate` and `key` are those used between members.
    pub(super) fn for_peers(&self) -> TlsFiles {
        let own = || (self.certificate.clone(), self.key.clone());
        let (certificate, key) = self.peer_identity.clone().unwrap_or_else(own);
        TlsFiles { certificate, key, ..self.clone() }
    }

    /// Parses the CA certificates in the file at `path`.
    pub(super) fn trusted_certificates(
        &self,
        path: &Path,
        contents: &Contents,
    ) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        match self.key_store(path, contents)? {
            Some(store) if store.trusted.is_empty() => {
                Err(at(path, "the key store has no trusted certificate: add the CA with keytool -importcert"))
            }
            Some(store) => Ok(store.trusted),
            None => pem_certificates(path, contents),
        }
    }

    fn chain_and_key(
        &self,
        contents: &Contents,
    ) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), TlsError> {
        if let Some(store) = self.key_store(&self.certificate, contents)? {
            let no_key =
                || at(&self.certificate, "the key store has no private key, or its password is missing");
            return match self.key == self.certificate {
                true => store.identity.ok_or_else(no_key),
                false => Err(at(
                    &self.certificate,
                    "this file is a key store, so the certificate and key settings must both point to it",
                )),
            };
        }
        let (chain, text) = (pem_certificates(&self.certificate, contents)?, contents.text(&self.key));
        Ok((chain, PrivateKeyDer::from_pem_slice(&text).map_err(|_| no_pem(&self.key, &text, PRIVATE_KEY))?))
    }

    fn key_store(&self, path: &Path, contents: &Contents) -> Result<Option<KeyStore>, TlsError> {
        KeyStore::open(contents.raw(path), self.store_passwords.of(path)).map_err(|reason| at(path, reason))
    }

    /// Parses the certificate and key in the contents returned by [`TlsFiles::read`].
    ///
    /// # Errors
    /// A file is invalid, or the key does not match the certificate.
    pub fn parse(&self, contents: &Contents, provider: &CryptoProvider) -> Result<Material, TlsError> {
        let (chain, key) = self.chain_and_key(contents)?;
        let key = provider.key_provider.load_private_key(key);
        let key = key.map_err(|error| at(&self.key, error.to_string()))?;
        let names = Names::of(&chain[0])
            .ok_or_else(|| at(&self.certificate, "the first entry is not an X.509 certificate"))?;
        let own = CertifiedKey::new(chain, key);
        // Check only that the key matches the certificate, since otherwise no handshake could succeed.
        // Validating the certificate is left to the remote side.
        if is_mismatch(&own) {
            let is_behind = own.cert.iter().skip(1).any(|certificate| {
                !is_mismatch(&CertifiedKey::new(vec![certificate.clone()], own.key.clone()))
            });
            let remedy = match is_behind {
                true => {
                    ", but of a later certificate in that file; reorder the certificates: put the member's \
                     own first, followed by the CA certificates"
                }
                false => ": use the certificate and key that were made together",
            };
            let (certificate, key) = (self.certificate.clone(), self.key.clone());
            return Err(TlsError::Mismatch { certificate, key, remedy });
        }
        let end = |certificate: &CertificateDer<'_>| Names::of(certificate).map(|names| names.valid.1);
        let ca_expiries = own.cert[1..].iter().filter_map(end).collect();
        Ok(Material { own: Arc::new(own), names, ca_expiries })
    }

    /// Checks that the certificate is within its validity period.
    ///
    /// # Errors
    /// The certificate has expired or is not valid yet.
    pub fn check_time(&self, names: &Names, now: Timestamp) -> Result<(), TlsError> {
        let reason = match now.0 / 1000 {
            now if now > names.valid.1 => "has expired: renew it; the member reloads it automatically",
            now if now < names.valid.0 => "is not valid yet: compare this machine's clock with the CA's",
            _ => return Ok(()),
        };
        Err(at(&self.certificate, format!("the certificate {reason}")))
    }

    /// Returns warnings that do not prevent startup: a certificate outside its validity period, or a
    /// world-readable key.
    pub fn warnings(&self, names: &Names, now: Timestamp) -> Vec<String> {
        let mut found: Vec<String> =
            self.check_time(names, now).err().iter().map(ToString::to_string).collect();
        let mode = std::fs::metadata(&self.key).map_or(0, |metadata| metadata.permissions().mode());
        if mode & 0o004 != 0 {
            let key = self.key.display();
            found.push(format!(
                "{key}: every user of this machine can read the private key; run: chmod o-r {key}"
            ));
        }
        found
    }
}

impl std::fmt::Debug for Contents {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Contents(…)")
    }
}

fn is_mismatch(own: &CertifiedKey) -> bool {
    matches!(own.keys_match(), Err(Error::InconsistentKeys(InconsistentKeys::KeyMismatch)))
}

fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    let read_error = |error: std::io::Error| {
        at(path, format!("{error}: specify a PEM file that this member's user can read"))
    };
    let bytes = std::fs::metadata(path).map_err(read_error)?.len();
    if bytes > FILE_BYTES_MAX {
        return Err(at(
            path,
            format!("the file has {bytes} bytes, but the limit is {FILE_BYTES_MAX}; is it the right file?"),
        ));
    }
    std::fs::read(path).map_err(read_error)
}

fn pem_certificates(path: &Path, contents: &Contents) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let text = contents.text(path);
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&text).collect();
    found.ok().filter(|found| !found.is_empty()).ok_or_else(|| no_pem(path, &text, CERTIFICATE))
}

fn no_pem(path: &Path, contents: &[u8], expected: &str) -> TlsError {
    at(path, diagnose(&path.display().to_string(), contents, expected))
}

/// Returns an error about the file at `path`.
pub(super) fn at(path: &Path, reason: impl Into<String>) -> TlsError {
    TlsError::File { path: path.into(), reason: reason.into() }
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    struct TestDir(TempDir);

    impl TestDir {
        fn new() -> TestDir {
            TestDir(tempfile::tempdir().expect("a temporary directory"))
        }

        fn write(&self, name: &str, contents: impl AsRef<[u8]>) -> PathBuf {
            let path = self.0.path().join(name);
            std::fs::write(&path, contents).expect("a file");
            path
        }
    }

    fn parse(certificate: &Path, key: &Path) -> Result<Material, TlsError> {
        let files = TlsFiles { certificate: certificate.into(), key: key.into(), ..TlsFiles::default() };
        files.parse(&files.read()?, &rustls::crypto::ring::default_provider())
    }

    #[test]
    fn byte_order_mark_and_crlf_are_accepted() {
        let directory = TestDir::new();
        let own = rcgen::generate_simple_self_signed(["a".to_owned()]).expect("a certificate");
        let windows = |text: String| format!("\u{feff}Bag Attributes\r\n{}", text.replace('\n', "\r\n"));
        let certificate = directory.write("own.pem", windows(own.cert.pem()));
        let key = directory.write("key.pem", windows(own.signing_key.serialize_pem()));
        parse(&certificate, &key).expect("a byte-order mark and CRLF are accepted");
    }

    #[test]
    fn each_error_names_its_file_and_the_remedy() {
        let directory = TestDir::new();
        let own = rcgen::generate_simple_self_signed(["a".to_owned()]).expect("a certificate");
        let other = rcgen::generate_simple_self_signed(["b".to_owned()]).expect("a certificate");
        let certificate = directory.write("own.pem", own.cert.pem());
        let key = directory.write("own-key.pem", own.signing_key.serialize_pem());
        let der = directory.write("own.der", own.cert.der());
        let foreign = directory.write("foreign-key.pem", other.signing_key.serialize_pem());
        let reversed = directory.write("reversed.pem", other.cert.pem() + &own.cert.pem());
        let keystore = directory.write("keystore.jks", [0xfe, 0xed, 0xfe, 0xed]);
        let locked = "-----BEGIN ENCRYPTED PRIVATE KEY-----\nMIIB\n-----END ENCRYPTED PRIVATE KEY-----\n";
        let locked = directory.write("locked.pem", locked);
        let missing = directory.0.path().join("missing.pem");
        for (certificate, key, named, remedy) in [
            (&certificate, &foreign, "foreign-key.pem", "made together"),
            (&reversed, &key, "reversed.pem", "put the member's own first"),
            (&der, &key, "own.der", "openssl x509 -inform der"),
            (&certificate, &certificate, "own.pem", "contains no private key, but a certificate"),
            (&key, &key, "own-key.pem", "contains no certificate, but a private key"),
            (&keystore, &key, "keystore.jks", "damaged Java key store"),
            (&certificate, &locked, "locked.pem", "is encrypted"),
            (&missing, &key, "missing.pem", "No such file"),
        ] {
            let error = parse(certificate, key).expect_err(remedy).to_string();
            assert!(error.contains(named) && error.contains(remedy), "{error}");
            assert_eq!(error.lines().count(), 1, "{error}");
        }
    }

    #[test]
    fn certificate_outside_its_validity_period_is_a_warning() {
        let directory = TestDir::new();
        let key = directory.write("key.pem", "");
        let files = TlsFiles { certificate: "own.pem".into(), key, ..TlsFiles::default() };
        let warnings = |begin, end| {
            files.warnings(&Names { valid: (begin, end), ..Names::default() }, Timestamp(2_000)).concat()
        };
        assert!(warnings(0, 1).contains("own.pem: the certificate has expired"));
        assert!(warnings(3, 4).contains("own.pem: the certificate is not valid yet"));
        assert!(warnings(0, 3).contains("chmod o-r"), "the key is world-readable");
    }
}
