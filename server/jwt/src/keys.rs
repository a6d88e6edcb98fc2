//! Parses an issuer's public keys, from a JWK set or from PEM.

use jsonwebtoken::jwk::{Jwk, KeyAlgorithm, PublicKeyUse};
use jsonwebtoken::{AlgorithmFamily, DecodingKey, DecodingKeyKind, Header};
use quorate_core::access::accounts::fingerprint;
use quorate_core::text::human::hex;
use rustls::pki_types::SubjectPublicKeyInfoDer;
use rustls::pki_types::pem::PemObject;
use serde_json::Value;
use x509_parser::oid_registry::{OID_KEY_TYPE_EC_PUBLIC_KEY, OID_PKCS1_RSAENCRYPTION, OID_SIG_ED25519};
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo};

use crate::settings::IssuerSettings;

/// A key that verifies signatures.
#[derive(Debug)]
pub(crate) struct Key {
    pub id: Option<String>,
    /// The only algorithm that the key may be used with, if the issuer names one.
    algorithm: Option<KeyAlgorithm>,
    pub public: DecodingKey,
    /// Identifies the key together with the rules for its tokens, so that changing either ends their logins.
    pub fingerprint: String,
}

impl Key {
    fn new(public: DecodingKey, settings: &IssuerSettings) -> Key {
        let (DecodingKeyKind::SecretOrDer(bytes) | DecodingKeyKind::RsaModulusExponent { n: bytes, .. }) =
            public.kind();
        let rules = format!("{:?}", (&settings.issuer, &settings.audience, &settings.groups_claim));
        let fingerprint = hex(&fingerprint(&[rules.as_bytes(), bytes])[..8]);
        Key { id: None, algorithm: None, public, fingerprint }
    }

    /// Returns whether a token with this header may have been signed with this key.
    pub fn fits(&self, header: &Header) -> bool {
        (self.id.is_none() || header.kid.is_none() || self.id == header.kid)
            && self.public.family() == header.alg.family()
            && self.algorithm.is_none_or(|algorithm| algorithm == header.alg.into())
    }
}

/// Returns the keys in `document`. As RFC 7517 asks, those of other types and for other uses are skipped.
pub(crate) fn parse(document: &[u8], settings: &IssuerSettings) -> Result<Vec<Key>, String> {
    let set: Value = serde_json::from_slice(document).unwrap_or_default();
    let keys: Vec<Key> = match set["keys"].as_array() {
        // An empty set withdraws all keys.
        Some(keys) if keys.is_empty() => return Ok(Vec::new()),
        Some(keys) => keys.iter().filter_map(|key| from_jwk(key, settings)).collect(),
        None => {
            let blocks = SubjectPublicKeyInfoDer::pem_slice_iter(document).flatten();
            blocks.filter_map(|der| Some(Key::new(from_der(&der)?, settings))).collect()
        }
    };
    if keys.is_empty() {
        return Err(
            "found no RSA, ECDSA or Ed25519 key; expected a JWK set, or PUBLIC KEY blocks in PEM".into()
        );
    }
    Ok(keys)
}

fn from_jwk(json: &Value, settings: &IssuerSettings) -> Option<Key> {
    let jwk: Jwk = serde_json::from_value(json.clone()).ok()?;
    let public = DecodingKey::from_jwk(&jwk).ok()?;
    if public.family() == AlgorithmFamily::Hmac || jwk.common.public_key_use == Some(PublicKeyUse::Encryption)
    {
        return None;
    }
    Some(Key { id: jwk.common.key_id, algorithm: jwk.common.key_algorithm, ..Key::new(public, settings) })
}

fn from_der(der: &[u8]) -> Option<DecodingKey> {
    let (_, info) = SubjectPublicKeyInfo::from_der(der).ok()?;
    let bytes = &info.subject_public_key.data;
    match &info.algorithm.algorithm {
        kind if *kind == OID_PKCS1_RSAENCRYPTION => Some(DecodingKey::from_rsa_der(bytes)),
        kind if *kind == OID_KEY_TYPE_EC_PUBLIC_KEY => Some(DecodingKey::from_ec_der(bytes)),
        kind if *kind == OID_SIG_ED25519 => Some(DecodingKey::from_ed_der(bytes)),
        _ => None,
    }
}
