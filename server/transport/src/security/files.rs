//! Reads and parses the PEM files of the certificate, the private key and the CAs.
//!
//! Different text encodings and line endings are accepted. Every error names the file and the remedy.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_core::id::Timestamp;
use quorate_core::pem::{CERTIFICATE, PRIVATE_KEY, diagnose};
use quorate_core::text::decode;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use rustls::{Error, InconsistentKeys, RootCertStore};

use super::ClientAuth;
use super::names::Names;

/// The maximum size of a PEM file in bytes. For comparison, a browser's whole CA bundle is about 200 KiB.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The paths of the TLS files, and the client authentication mode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The member's certificate, followed by any intermediate certificates.
    pub certificate: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
    /// The CAs that sign the certificates of clients and members.
    pub authorities: Option<PathBuf>,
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
    /// Certificates must be verified, but no CA is configured.
    #[error("{0}")]
    NoAuthority(&'static str),
    /// rustls rejected the configuration.
    #[error("TLS: {0}")]
    Rustls(String),
}

/// The raw contents of the TLS files.
#[derive(Clone, PartialEq, Eq)]
pub struct Contents {
    certificate: Vec<u8>,
    key: Vec<u8>,
    authorities: Option<Vec<u8>>,
}

/// The files' contents, parsed.
#[derive(Debug)]
pub struct Material {
    /// The member's certificate chain and private key.
    pub own: Arc<CertifiedKey>,
    /// The names and validity period of the member's certificate.
    pub names: Names,
    /// The trusted CAs.
    pub authorities: Option<Arc<RootCertStore>>,
    /// The expiry times of the CA and intermediate certificates, in seconds since the Unix epoch.
    pub ca_expiries: Vec<i64>,
}

impl TlsFiles {
    /// Reads the files.
    ///
    /// # Errors
    /// A file is unreadable or too large.
    pub fn read(&self) -> Result<Contents, TlsError> {
        Ok(Contents {
            certificate: read(&self.certificate)?,
            key: read(&self.key)?,
            authorities: self.authorities.as_deref().map(read).transpose()?,
        })
    }

    /// Parses the contents returned by [`TlsFiles::read`].
    ///
    /// # Errors
    /// A file is invalid, or the key does not match the certificate.
    pub fn parse(&self, contents: &Contents, provider: &CryptoProvider) -> Result<Material, TlsError> {
        let chain = certificates(&self.certificate, &contents.certificate)?;
        let key = PrivateKeyDer::from_pem_slice(&contents.key)
            .map_err(|_| no_pem(&self.key, &contents.key, PRIVATE_KEY))?;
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
                true => ", but of a later one: put the member's own first, followed by the CA certificates",
                false => ": use the certificate and key that were made together",
            };
            let (certificate, key) = (self.certificate.clone(), self.key.clone());
            return Err(TlsError::Mismatch { certificate, key, remedy });
        }
        let end = |certificate: &CertificateDer<'_>| Names::of(certificate).map(|names| names.valid.1);
        let mut ca_expiries: Vec<i64> = own.cert[1..].iter().filter_map(end).collect();
        let authorities = match (&self.authorities, &contents.authorities) {
            (Some(path), Some(pem)) => {
                let mut roots = RootCertStore::empty();
                for certificate in certificates(path, pem)? {
                    ca_expiries.extend(end(&certificate));
                    roots.add(certificate).map_err(|error| at(path, error.to_string()))?;
                }
                Some(Arc::new(roots))
            }
            _ => None,
        };
        Ok(Material { own: Arc::new(own), names, authorities, ca_expiries })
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
            found
                .push(format!("{key}: every user of this machine can read the private key: chmod o-r {key}"));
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
    let contents = std::fs::read(path).map_err(read_error)?;
    // If the file is not text, return it unchanged, so that the error from PEM parsing can name its binary
    // format.
    Ok(decode(&contents).map_or(contents, String::into_bytes))
}

fn certificates(path: &Path, contents: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(contents).collect();
    found.ok().filter(|found| !found.is_empty()).ok_or_else(|| no_pem(path, contents, CERTIFICATE))
}

fn no_pem(path: &Path, contents: &[u8], expected: &str) -> TlsError {
    at(path, diagnose(&path.display().to_string(), contents, expected))
}

fn at(path: &Path, reason: impl Into<String>) -> TlsError {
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
        let files = TlsFiles {
            certificate: certificate.into(),
            key: key.into(),
            authorities: None,
            client_auth: ClientAuth::None,
        };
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
            (&keystore, &key, "keystore.jks", "keytool"),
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
        let files =
            TlsFiles { certificate: "own.pem".into(), key, authorities: None, client_auth: ClientAuth::None };
        let warnings = |begin, end| {
            files.warnings(&Names { valid: (begin, end), ..Names::default() }, Timestamp(2_000)).concat()
        };
        assert!(warnings(0, 1).contains("own.pem: the certificate has expired"));
        assert!(warnings(3, 4).contains("own.pem: the certificate is not valid yet"));
        assert!(warnings(0, 3).contains("chmod o-r"), "the key is world-readable");
    }
}
