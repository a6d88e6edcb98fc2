//! Parses an issuer's public keys, from a JWK set or from PEM.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use quorate_core::access::accounts::fingerprint;
use quorate_core::text::human::hex;
use rustls::pki_types::SubjectPublicKeyInfoDer;
use rustls::pki_types::pem::PemObject;
use serde::Deserialize;
use serde_json::Value;
use x509_parser::oid_registry::OID_SIG_ED25519;
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo};
use x509_parser::public_key::PublicKey as ParsedKey;

use crate::settings::IssuerSettings;
use crate::signatures::{Algorithm, PublicKey, without_leading_zeros};
use crate::token::Header;

/// A key that verifies signatures.
#[derive(Debug)]
pub(crate) struct Key {
    pub id: Option<String>,
    /// The only algorithm that the key may be used with, if the issuer names one.
    algorithm: Option<Algorithm>,
    pub public: PublicKey,
    /// Identifies the key together with the rules for its tokens, so that changing either ends their logins.
    pub fingerprint: String,
}

impl Key {
    fn new(public: PublicKey, settings: &IssuerSettings) -> Key {
        let (PublicKey::Rsa { n: bytes, .. } | PublicKey::Ecdsa(bytes) | PublicKey::Ed25519(bytes)) = &public;
        let rules = format!("{:?}", (&settings.issuer, &settings.audience, &settings.groups_claim));
        let fingerprint = hex(&fingerprint(&[rules.as_bytes(), bytes])[..8]);
        Key { id: None, algorithm: None, public, fingerprint }
    }

    /// Returns whether a token with this header may have been signed with this key.
    pub fn fits(&self, header: &Header) -> bool {
        (self.id.is_none() || header.kid.is_none() || self.id == header.kid)
            && self.algorithm.is_none_or(|algorithm| algorithm == header.alg)
    }
}

/// Returns the keys in `document`. As RFC 7517 asks, those of other types and for other uses are skipped.
pub(crate) fn parse(document: &[u8], settings: &IssuerSettings) -> Result<Vec<Key>, String> {
    let set: Value = serde_json::from_slice(document).unwrap_or_default();
    let keys: Vec<Key> = match set["keys"].as_array() {
        // A set without a signing key withdraws all keys.
        Some(keys) => return Ok(keys.iter().filter_map(|key| from_jwk(key, settings)).collect()),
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

fn from_jwk(jwk: &Value, settings: &IssuerSettings) -> Option<Key> {
    // A SPIFFE bundle marks its keys for tokens with `jwt-svid`, and also has the keys of its CAs.
    let is_for_tokens = jwk["use"].is_null() || matches!(jwk["use"].as_str(), Some("sig" | "jwt-svid"));
    let may_verify = jwk["key_ops"].is_null() || jwk["key_ops"].as_array()?.contains(&"verify".into());
    if !is_for_tokens || !may_verify {
        return None;
    }
    let public = match (jwk["kty"].as_str()?, jwk["crv"].as_str()) {
        ("RSA", _) => PublicKey::Rsa { n: decode(&jwk["n"])?, e: decode(&jwk["e"])? },
        ("EC", Some("P-256")) => point(jwk, 32)?,
        ("EC", Some("P-384")) => point(jwk, 48)?,
        ("EC", Some("P-521")) => point(jwk, 66)?,
        ("OKP", Some("Ed25519")) => PublicKey::Ed25519(decode(&jwk["x"])?),
        _ => return None,
    };
    let algorithm = Option::deserialize(&jwk["alg"]).ok()?;
    Some(Key { id: jwk["kid"].as_str().map(Into::into), algorithm, ..Key::new(public, settings) })
}

/// Encodes a key's point with `size` bytes for each coordinate. Some issuers drop leading zeros, or add one.
fn point(jwk: &Value, size: usize) -> Option<PublicKey> {
    const UNCOMPRESSED: u8 = 4;
    let mut point = vec![UNCOMPRESSED];
    for coordinate in [decode(&jwk["x"])?, decode(&jwk["y"])?] {
        let digits = without_leading_zeros(&coordinate);
        point.extend(std::iter::repeat_n(0, size.checked_sub(digits.len())?));
        point.extend(digits);
    }
    Some(PublicKey::Ecdsa(point))
}

/// Decodes a key's parameter. Some issuers pad it, or use the standard alphabet of base64.
fn decode(parameter: &Value) -> Option<Vec<u8>> {
    let text = parameter.as_str()?.trim_end_matches('=').replace('+', "-").replace('/', "_");
    BASE64_URL_SAFE_NO_PAD.decode(text).ok()
}

fn from_der(der: &[u8]) -> Option<PublicKey> {
    let (_, info) = SubjectPublicKeyInfo::from_der(der).ok()?;
    match info.parsed().ok()? {
        ParsedKey::RSA(key) => Some(PublicKey::Rsa { n: key.modulus.into(), e: key.exponent.into() }),
        ParsedKey::EC(point) => Some(PublicKey::Ecdsa(point.data().into())),
        _ if info.algorithm.algorithm == OID_SIG_ED25519 => {
            Some(PublicKey::Ed25519(info.subject_public_key.data.to_vec()))
        }
        _ => None,
    }
}
