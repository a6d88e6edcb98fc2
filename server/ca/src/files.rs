//! Reads the TLS files. Every error names the file and the remedy.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use quorate_core::text::pem::diagnose;

use crate::bundle::Bundle;
use crate::key_store::StorePasswords;

/// The maximum size of a file in bytes. It allows for a revocation list with about 150,000 entries.
const FILE_BYTES_MAX: u64 = 8 << 20;

/// The paths of the TLS files.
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
}

/// Why a certificate cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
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
        remedy: String,
    },
    /// Certificates must be verified, but no CA is configured. Holds the error message.
    #[error("{0}")]
    NoAuthority(&'static str),
    /// rustls rejected the configuration.
    #[error("TLS: {0}")]
    Rustls(String),
}

/// The raw contents of some TLS files, or the reason why each is unreadable.
#[derive(Clone, PartialEq, Eq)]
pub struct Contents(BTreeMap<PathBuf, Result<Vec<u8>, TlsError>>);

impl Contents {
    pub(crate) fn paths(&self) -> impl Iterator<Item = &Path> {
        self.0.keys().map(PathBuf::as_path)
    }

    pub(crate) fn raw(&self, path: &Path) -> Result<&[u8], TlsError> {
        self.0.get(path).map_or(Ok(&[]), |contents| contents.as_deref().map_err(Clone::clone))
    }

    /// Returns the error for a file that contains nothing of the kind that this PEM label names.
    pub(crate) fn lacks(&self, path: &Path, label: &str) -> TlsError {
        match self.raw(path) {
            Ok(raw) if raw.is_ascii() && !String::from_utf8_lossy(raw).contains("ENCRYPTED") => {
                at(path, diagnose(&path.display().to_string(), raw, label))
            }
            Ok(_) => at(path, format!("contains no {}", label.to_lowercase())),
            Err(error) => error,
        }
    }
}

impl TlsFiles {
    /// Reads this member's own certificates and keys.
    pub fn read(&self) -> Contents {
        let peers = self.for_peers();
        Contents(
            [&self.certificate, &self.key, &peers.certificate, &peers.key]
                .map(|path| (path.clone(), read(path)))
                .into(),
        )
    }

    /// Reads the CA files and the revocation lists.
    pub fn read_trust(&self) -> Contents {
        let files = [&self.authorities, &self.peer_authorities, &self.revocations];
        let mut paths: Vec<_> = files.into_iter().flatten().cloned().collect();
        let mut contents = BTreeMap::new();
        if let Some(directory) = &self.link_authorities {
            match std::fs::read_dir(directory).and_then(Iterator::collect::<Result<Vec<_>, _>>) {
                Ok(entries) => paths.extend(
                    entries.iter().map(|entry| entry.path()).filter(|path| self.link_name(path).is_some()),
                ),
                Err(error) => {
                    let reason =
                        format!("{error}: specify a directory with a CA file NAME.pem for each link");
                    contents.insert(directory.clone(), Err(at(directory, reason)));
                }
            }
        }
        contents.extend(paths.iter().map(|path| (path.clone(), read(path))));
        Contents(contents)
    }

    /// Returns a copy of these settings in which `certificate` and `key` are those used between members.
    pub fn for_peers(&self) -> TlsFiles {
        let own = || (self.certificate.clone(), self.key.clone());
        let (certificate, key) = self.peer_identity.clone().unwrap_or_else(own);
        TlsFiles { certificate, key, ..self.clone() }
    }

    /// Returns whether the file `key` contains any private key.
    pub fn has_key(&self, contents: &Contents) -> bool {
        self.bundle(&self.key, contents, &mut Vec::new()).is_ok_and(|bundle| !bundle.keys.is_empty())
    }

    /// Returns `NAME` if `path` is the file `NAME.pem` in the `link_authorities` directory.
    pub(crate) fn link_name<'a>(&self, path: &'a Path) -> Option<&'a str> {
        let name = path.file_name()?.to_str()?.strip_suffix(".pem")?;
        (path.parent() == self.link_authorities.as_deref() && !name.starts_with('.')).then_some(name)
    }

    pub(crate) fn is_ca_file(&self, path: &Path) -> bool {
        [self.authorities.as_deref(), self.peer_authorities.as_deref()].contains(&Some(path))
            || self.link_name(path).is_some()
    }

    /// Parses a file, and adds the parts that no setting uses to `warnings`.
    pub(crate) fn bundle(
        &self,
        path: &Path,
        contents: &Contents,
        warnings: &mut Vec<String>,
    ) -> Result<Bundle, TlsError> {
        let mut bundle = Bundle::parse(contents.raw(path)?, self.store_passwords.of(path));
        if !bundle.lists.is_empty() && self.revocations.as_deref() != Some(path) {
            bundle.damage.get_or_insert_with(|| {
                "contains a revocation list, which is enforced only in the file tls_crl: move it there".into()
            });
        }
        let peers = self.for_peers();
        let is_for_keys = self.key == path || peers.key == path;
        let is_for_certificates =
            self.certificate == path || peers.certificate == path || self.is_ca_file(path);
        let unused = [
            (bundle.text_lines, "lines that belong to no certificate, key or list"),
            (if is_for_keys { 0 } else { bundle.keys.len() }, "private keys"),
            (if is_for_certificates { 0 } else { bundle.certificates.len() }, "certificates"),
        ];
        for (count, what) in unused {
            let warning = format!("{}: ignoring {what} ({count})", path.display());
            if count > 0 && !warnings.contains(&warning) {
                warnings.push(warning);
            }
        }
        Ok(bundle)
    }

    /// Like [`TlsFiles::bundle`], but fails if any part of the file is damaged.
    pub(crate) fn intact_bundle(
        &self,
        path: &Path,
        contents: &Contents,
        warnings: &mut Vec<String>,
    ) -> Result<Bundle, TlsError> {
        let mut bundle = self.bundle(path, contents, warnings)?;
        bundle.damage.take().map_or(Ok(bundle), |damage| Err(at(path, damage)))
    }
}

impl std::fmt::Debug for Contents {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Contents(…)")
    }
}

fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    let read_error =
        |error: std::io::Error| at(path, format!("{error}: specify a file that this user can read"));
    let bytes = std::fs::metadata(path).map_err(read_error)?.len();
    if bytes > FILE_BYTES_MAX {
        return Err(at(
            path,
            format!("the file has {bytes} bytes, but the limit is {FILE_BYTES_MAX}; is it the right file?"),
        ));
    }
    std::fs::read(path).map_err(read_error)
}

/// Returns an error about the file at `path`.
pub fn at(path: &Path, reason: impl Into<String>) -> TlsError {
    TlsError::File { path: path.into(), reason: reason.into() }
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;
    use crate::key_pair::KeyPair;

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

    fn parse(certificate: &Path, key: &Path) -> Result<Vec<String>, TlsError> {
        let files = TlsFiles { certificate: certificate.into(), key: key.into(), ..TlsFiles::default() };
        let mut warnings = Vec::new();
        KeyPair::parse(&files, &files.read(), &mut warnings).map(|_| warnings)
    }

    #[test]
    fn byte_order_mark_and_crlf_are_accepted() {
        let directory = TestDir::new();
        let own = rcgen::generate_simple_self_signed(["a".to_owned()]).expect("a certificate");
        let windows = |text: String| format!("\u{feff}Bag Attributes\r\n{}", text.replace('\n', "\r\n"));
        let certificate = directory.write("own.pem", windows(own.cert.pem()));
        let key = directory.write("key.pem", windows(own.signing_key.serialize_pem()));
        let warnings = parse(&certificate, &key).expect("a byte-order mark and CRLF are accepted").concat();
        assert!(warnings.contains("own.pem: ignoring lines") && warnings.contains("chmod o-r"), "{warnings}");
    }

    #[test]
    fn each_error_names_its_file_and_the_remedy() {
        let directory = TestDir::new();
        let own = rcgen::generate_simple_self_signed(["a".to_owned()]).expect("a certificate");
        let other = rcgen::generate_simple_self_signed(["b".to_owned()]).expect("a certificate");
        let certificate = directory.write("own.pem", own.cert.pem());
        let key = directory.write("own-key.pem", own.signing_key.serialize_pem());
        let der = directory.write("own.der", &own.cert.der()[..200]);
        let foreign = directory.write("foreign-key.pem", other.signing_key.serialize_pem());
        let reversed = directory.write("reversed.pem", other.cert.pem() + &own.cert.pem());
        let keystore = directory.write("keystore.jks", [0xfe, 0xed, 0xfe, 0xed]);
        let locked = "-----BEGIN ENCRYPTED PRIVATE KEY-----\nMIIB\n-----END ENCRYPTED PRIVATE KEY-----\n";
        let locked = directory.write("locked.pem", locked);
        let missing = directory.0.path().join("missing.pem");
        for (certificate, key, named, remedy) in [
            (&certificate, &foreign, "foreign-key.pem", "made together"),
            (&reversed, &key, "reversed.pem", "put the member's own first"),
            (&der, &key, "own.der", "truncated DER"),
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
}
