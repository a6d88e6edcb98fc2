//! Restricts the TLS versions and cipher suites of all ports.

use rustls::crypto::{CryptoProvider, ring};
use rustls::{CipherSuite, SupportedCipherSuite};

/// The oldest TLS version that a member accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum, serde::Deserialize)]
pub enum TlsVersion {
    /// TLS 1.2.
    #[default]
    #[value(name = "1.2")]
    #[serde(rename = "1.2")]
    Tls12,
    /// TLS 1.3.
    #[value(name = "1.3")]
    #[serde(rename = "1.3")]
    Tls13,
}

/// The enabled cipher suites. A TLS version without an enabled suite is disabled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CipherSuites(Vec<CipherSuite>);

impl Default for CipherSuites {
    fn default() -> CipherSuites {
        CipherSuites(ring::DEFAULT_CIPHER_SUITES.iter().map(SupportedCipherSuite::suite).collect())
    }
}

impl CipherSuites {
    /// Selects the supported cipher suites of TLS version `min_version` or later. If `names`, a
    /// comma-separated list of IANA names, is given, only the suites in it are selected. Unsupported names
    /// are ignored, because lists written for other servers contain many of them.
    ///
    /// # Errors
    /// Fails if no suite is selected.
    pub fn select(min_version: TlsVersion, names: Option<&str>) -> Result<CipherSuites, String> {
        let supported = ring::DEFAULT_CIPHER_SUITES.iter();
        let recent: Vec<CipherSuite> = supported
            .filter(|suite| min_version == TlsVersion::Tls12 || suite.tls13().is_some())
            .map(SupportedCipherSuite::suite)
            .collect();
        let is_named = |suite: &CipherSuite| {
            names.is_none_or(|names| names.split(',').any(|name| name.trim() == iana_name(suite)))
        };
        let selected: Vec<CipherSuite> = recent.iter().copied().filter(is_named).collect();
        if selected.is_empty() {
            let supported: Vec<String> = recent.iter().map(iana_name).collect();
            return Err(format!(
                "the list contains no supported cipher suite; use any of {}",
                supported.join(", ")
            ));
        }
        Ok(CipherSuites(selected))
    }

    /// Returns the cryptography provider with only these suites.
    pub(super) fn provider(&self) -> CryptoProvider {
        let mut provider = crate::crypto_provider();
        provider.cipher_suites.retain(|suite| self.0.contains(&suite.suite()));
        provider
    }
}

fn iana_name(suite: &CipherSuite) -> String {
    suite.as_str().unwrap_or_default().replace("TLS13_", "TLS_")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_named_suites_of_allowed_versions_are_enabled() {
        let names =
            "TLS_RSA_WITH_AES_128_CBC_SHA, TLS_AES_256_GCM_SHA384,TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256";
        let enabled = |version| CipherSuites::select(version, Some(names)).expect("a supported suite").0;
        assert_eq!(enabled(TlsVersion::Tls12).len(), 2);
        assert_eq!(enabled(TlsVersion::Tls13), [CipherSuite::TLS13_AES_256_GCM_SHA384]);
        let error = CipherSuites::select(TlsVersion::Tls12, Some("RC4")).expect_err("no supported suite");
        assert!(error.contains("TLS_AES_128_GCM_SHA256"), "{error}");
    }
}
