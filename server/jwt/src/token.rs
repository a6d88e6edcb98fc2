//! Checks one token, and turns its claims into identities.

use std::collections::BTreeSet;
use std::sync::Arc;

use jsonwebtoken::dangerous::insecure_decode_claims;
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{AlgorithmFamily, Header, Validation, decode, decode_header};
use quorate_core::access::acl::{ID_BYTES_MAX, Identity};
use quorate_core::access::jwt::{GROUP, Proof, SUBJECT, check_size};
use quorate_core::error::Error;
use quorate_core::id::Timestamp;
use quorate_core::text::human::duration;
use quorate_core::text::is_control;
use serde_json::Value;

use crate::issuer::Issuer;
use crate::keys::Key;
use crate::rejected;
use crate::settings::IssuerSettings;

/// A token with more groups is rejected, because each write stores its caller's identities in the log.
const GROUPS_MAX: usize = 48;
/// How far the issuer's clock may be ahead. Tokens are used as soon as they are issued.
const CLOCK_SKEW_MS: i64 = 60_000;

/// A token that is well-formed and within its lifetime. Its signature has not been verified.
pub(crate) struct Token<'a> {
    text: &'a [u8],
    header: Header,
    /// The claim `iss`, which selects the keys to try.
    pub issuer: String,
    expiry: Timestamp,
}

impl<'a> Token<'a> {
    /// Makes the checks that need no key, so that a token which fails them causes no fetch.
    pub fn parse(text: &'a [u8], now: Timestamp) -> Result<Token<'a>, Error> {
        check_size(text)?;
        let claims: Value = insecure_decode_claims(text).map_err(|_| rejected("its claims are malformed"))?;
        let header = decode_header(text).ok().filter(|header| header.alg.family() != AlgorithmFamily::Hmac);
        let header = header.ok_or_else(|| {
            rejected("its header must name the algorithm (alg) RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384 or EdDSA")
        })?;
        let issuer = claims["iss"].as_str().ok_or_else(|| rejected("it names no issuer (iss)"))?.into();
        let expiry = time(&claims, "exp")?.ok_or_else(|| rejected("it has no expiry (exp)"))?;
        check_expiry(expiry, now)?;
        if let Some(start) = time(&claims, "nbf")?.filter(|start| start.0 > now.0 + CLOCK_SKEW_MS) {
            return Err(rejected(&format!(
                "it is not valid (nbf) for another {}",
                duration(start.0.abs_diff(now.0))
            )));
        }
        Ok(Token { text, header, issuer, expiry })
    }

    /// Returns the identities that the token proves, or `None` if its key may be one that is not known yet.
    pub fn verify(&self, candidates: &[Arc<Issuer>]) -> Result<Option<Vec<Identity>>, Error> {
        let mut rejection = None;
        for issuer in candidates {
            for key in issuer.keys().iter().filter(|key| key.fits(&self.header)) {
                match self.verify_with(key, &issuer.settings) {
                    Ok(Some(identities)) => return Ok(Some(identities)),
                    Ok(None) => {}
                    // Another entry may trust the same key with another audience.
                    Err(error) => rejection = Some(error),
                }
            }
        }
        rejection.map_or(Ok(None), Err)
    }

    fn verify_with(&self, key: &Key, settings: &IssuerSettings) -> Result<Option<Vec<Identity>>, Error> {
        let mut validation = Validation::new(self.header.alg);
        validation.set_required_spec_claims(&["iss", "aud", "sub"]);
        validation.set_audience(&[&settings.audience]);
        // `parse` has checked the lifetime by the cluster's clock. The library would use this machine's.
        validation.validate_exp = false;
        let claims =
            match decode::<Value>(self.text, &key.public, &validation).map_err(|error| error.into_kind()) {
                Ok(verified) => verified.claims,
                Err(ErrorKind::InvalidSignature) => return Ok(None),
                Err(ErrorKind::InvalidAudience) => {
                    return Err(rejected(&format!(
                        "its audience (aud) does not include {:?}",
                        settings.audience
                    )));
                }
                Err(ErrorKind::MissingRequiredClaim(claim)) => {
                    return Err(rejected(&format!("it has no valid claim {claim}")));
                }
                Err(_) => {
                    return Err(rejected("it is malformed, or has a critical header that is not supported"));
                }
            };
        let subject = identity(SUBJECT, settings, &claims["sub"]).ok_or_else(|| {
            rejected(&format!(
                "its subject (sub) is empty, has * or a control character, or exceeds {ID_BYTES_MAX} bytes"
            ))
        })?;
        let proof = Proof { issuer: &settings.name, key: &key.fingerprint, expiry: self.expiry };
        let mut identities = vec![subject];
        identities.extend(groups(settings, &claims)?);
        identities.push(proof.to_identity(time(&claims, "iat")?.unwrap_or(self.expiry)));
        Ok(Some(identities))
    }
}

/// Returns whether a token names this issuer or its audience, whether or not it is valid.
pub(crate) fn is_meant_for(text: &[u8], settings: &IssuerSettings) -> bool {
    let claims: Value = insecure_decode_claims(text).unwrap_or_default();
    claims["iss"] == settings.issuer
        || list(&claims["aud"]).iter().any(|audience| *audience == settings.audience)
}

pub(crate) fn check_expiry(expiry: Timestamp, now: Timestamp) -> Result<(), Error> {
    if now < expiry {
        return Ok(());
    }
    Err(rejected(&format!("it expired (exp) {} ago", duration(now.0.abs_diff(expiry.0)))))
}

/// Shortens and escapes untrusted text for a message.
pub(crate) fn quote(text: &str) -> String {
    format!("{:?}", format!("{text:.200}"))
}

fn time(claims: &Value, name: &str) -> Result<Option<Timestamp>, Error> {
    let Some(value) = claims.get(name) else { return Ok(None) };
    let seconds = value.as_f64().ok_or_else(|| rejected(&format!("its claim {name} is not a number")))?;
    Ok(Some(Timestamp((seconds * 1000.0) as i64)))
}

/// Returns the values of a claim that may be a list or a single value.
fn list(claim: &Value) -> &[Value] {
    claim.as_array().map_or(std::slice::from_ref(claim), Vec::as_slice)
}

fn groups(settings: &IssuerSettings, claims: &Value) -> Result<BTreeSet<Identity>, Error> {
    let names = settings.groups_claim.as_ref().map(|claim| list(&claims[claim])).unwrap_or_default();
    // Groups only add rights, so it is safe to leave out one that no role can name.
    let groups = BTreeSet::from_iter(names.iter().filter_map(|name| identity(GROUP, settings, name)));
    if groups.len() > GROUPS_MAX {
        return Err(rejected(&format!(
            "it has {} groups, but at most {GROUPS_MAX} are allowed",
            groups.len()
        )));
    }
    Ok(groups)
}

fn identity(scheme: &str, settings: &IssuerSettings, name: &Value) -> Option<Identity> {
    // The ACL scheme `auth` copies the caller's id, where a `*` would become a prefix.
    let name =
        name.as_str().filter(|name| !name.is_empty() && !name.contains('*') && !name.contains(is_control))?;
    let id = format!("{}:{name}", settings.name);
    (id.len() <= ID_BYTES_MAX).then(|| Identity { scheme: scheme.into(), id })
}
