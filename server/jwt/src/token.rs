//! Checks one token, and turns its claims into identities.

use std::collections::BTreeSet;
use std::sync::Arc;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use quorate_core::access::acl::{ID_BYTES_MAX, Identity};
use quorate_core::access::jwt::{GROUP, Proof, SUBJECT, check_size};
use quorate_core::error::{Error, ErrorCause};
use quorate_core::id::Timestamp;
use quorate_core::text::human::duration;
use quorate_core::text::is_control;
use serde::Deserialize;
use serde_json::Value;

use crate::issuer::Issuer;
use crate::keys::Key;
use crate::rejected;
use crate::settings::IssuerSettings;
use crate::signatures::Algorithm;

/// How far the issuer's clock may be ahead. Tokens are used as soon as they are issued.
const CLOCK_SKEW_MS: i64 = 60_000;

#[derive(Deserialize)]
pub(crate) struct Header {
    pub alg: Algorithm,
    pub kid: Option<String>,
    /// Extensions that a recipient must understand. None is supported.
    crit: Option<Value>,
}

/// A token that is well-formed and within its lifetime. Its signature has not been verified.
pub(crate) struct Token<'a> {
    /// The encoded header and claims, which the signature covers.
    message: &'a [u8],
    signature: Vec<u8>,
    header: Header,
    claims: Value,
    /// The claim `iss`, which selects the keys to try. It is empty if there is none, as in SPIRE's tokens.
    pub issuer: String,
    expiry: Timestamp,
}

impl<'a> Token<'a> {
    /// Makes the checks that need no key, so that a token which fails them causes no fetch.
    pub fn parse(text: &'a [u8], now: Timestamp) -> Result<Token<'a>, Error> {
        check_size(text)?;
        let claims = claims_of(text).ok_or_else(|| rejected("its claims are malformed"))?;
        let signature = part(text, 2).ok_or_else(|| rejected("its signature is malformed"))?;
        let message = &text[..text.iter().rposition(|byte| *byte == b'.').unwrap_or(0)];
        let header: Option<Header> = part(text, 0).and_then(|json| serde_json::from_slice(&json).ok());
        let header = header.ok_or_else(|| {
            rejected("its header must name the algorithm (alg) RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384, ES512 or EdDSA")
        })?;
        if header.crit.is_some() {
            return Err(rejected("it has a critical header that is not supported"));
        }
        let issuer = match claims.get("iss") {
            None => String::new(),
            Some(Value::String(issuer)) => issuer.clone(),
            Some(_) => return Err(rejected("its claim iss is not a string")),
        };
        let expiry = time(&claims, "exp")?.ok_or_else(|| rejected("it has no expiry (exp)"))?;
        check_expiry(expiry, now)?;
        if let Some(start) = time(&claims, "nbf")?.filter(|start| start.0 > now.0 + CLOCK_SKEW_MS) {
            return Err(rejected(&format!(
                "it is not valid (nbf) for another {}",
                duration(start.0.abs_diff(now.0))
            )));
        }
        Ok(Token { message, signature, header, claims, issuer, expiry })
    }

    /// Returns the identities that the token proves, or `None` if its key may be one that is not known yet.
    pub fn verify(&self, candidates: &[Arc<Issuer>]) -> Result<Option<Vec<Identity>>, Error> {
        // An entry for another audience may get a new key first. Its rejection must not keep the right one from fetching.
        let is_addressed = |issuer: &Arc<Issuer>| has_audience(&self.claims, &issuer.settings);
        let is_any_addressed = candidates.iter().any(is_addressed);
        let mut rejection = None;
        for issuer in candidates.iter().filter(|issuer| is_addressed(issuer) || !is_any_addressed) {
            for key in issuer.keys().iter().filter(|key| key.fits(&self.header)) {
                match self.verify_with(key, &issuer.settings) {
                    Ok(Some(identities)) => return Ok(Some(identities)),
                    Ok(None) => {}
                    // Another entry may trust the same key with other settings.
                    Err(error) => rejection = Some(error),
                }
            }
        }
        rejection.map_or(Ok(None), Err)
    }

    fn verify_with(&self, key: &Key, settings: &IssuerSettings) -> Result<Option<Vec<Identity>>, Error> {
        if !key.public.verifies(self.header.alg, self.message, &self.signature) {
            return Ok(None);
        }
        let claims = &self.claims;
        if let Some(missing) = ["aud", "sub"].into_iter().find(|name| claims[name].is_null()) {
            return Err(rejected(&format!("it has no valid claim {missing}")));
        }
        if !has_audience(claims, settings) {
            return Err(rejected(&format!("its audience (aud) does not include {:?}", settings.audience)));
        }
        let subject = identity(SUBJECT, settings, &claims["sub"]).ok_or_else(|| {
            rejected(&format!(
                "its subject (sub) is empty, has * or a control character, or exceeds {ID_BYTES_MAX} bytes"
            ))
        })?;
        let proof = Proof { issuer: &settings.name, key: &key.fingerprint, expiry: self.expiry };
        let mut identities = vec![subject];
        identities.extend(groups(settings, claims));
        identities.push(proof.to_identity(time(claims, "iat")?.unwrap_or(self.expiry)));
        Ok(Some(identities))
    }
}

/// Returns whether a token names this issuer or its audience, whether or not it is valid.
pub(crate) fn is_meant_for(text: &[u8], settings: &IssuerSettings) -> bool {
    claims_of(text).is_some_and(|claims| claims["iss"] == settings.issuer || has_audience(&claims, settings))
}

/// Returns the issuer that a token claims to be from, quoted for a log.
pub fn claimed_issuer(text: &[u8]) -> Option<String> {
    check_size(text).ok()?;
    claims_of(text)?["iss"].as_str().map(quote)
}

fn has_audience(claims: &Value, settings: &IssuerSettings) -> bool {
    list(&claims["aud"]).iter().any(|audience| *audience == settings.audience)
}

fn claims_of(text: &[u8]) -> Option<Value> {
    serde_json::from_slice(&part(text, 1)?).ok()
}

/// Decodes one of a token's three parts.
fn part(text: &[u8], index: usize) -> Option<Vec<u8>> {
    BASE64_URL_SAFE_NO_PAD.decode(text.splitn(3, |byte| *byte == b'.').nth(index)?).ok()
}

pub(crate) fn check_expiry(expiry: Timestamp, now: Timestamp) -> Result<(), Error> {
    if now < expiry {
        return Ok(());
    }
    let reason = format!("it expired (exp) {} ago", duration(now.0.abs_diff(expiry.0)));
    Err(rejected(&reason).with_cause(ErrorCause::CredentialExpired))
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

fn groups(settings: &IssuerSettings, claims: &Value) -> BTreeSet<Identity> {
    let names =
        settings.groups_claim.as_ref().and_then(|path| nested(claims, path)).map(list).unwrap_or_default();
    // Groups only add rights, so it is safe to leave out one that no role can name.
    names.iter().filter_map(|name| identity(GROUP, settings, name)).collect()
}

/// Finds a claim such as `realm_access.roles`. A name may itself have dots, as a URL does.
fn nested<'a>(claims: &'a Value, path: &str) -> Option<&'a Value> {
    let below = |(dot, _)| nested(claims.get(&path[..dot])?, &path[dot + 1..]);
    claims.get(path).or_else(|| path.match_indices('.').find_map(below))
}

fn identity(scheme: &str, settings: &IssuerSettings, name: &Value) -> Option<Identity> {
    // The ACL scheme `auth` copies the caller's id, where a `*` would become a prefix.
    let name =
        name.as_str().filter(|name| !name.is_empty() && !name.contains('*') && !name.contains(is_control))?;
    let id = format!("{}:{name}", settings.name);
    (id.len() <= ID_BYTES_MAX).then(|| Identity { scheme: scheme.into(), id })
}
