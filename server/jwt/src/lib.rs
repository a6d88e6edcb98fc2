//! Verifies the JSON Web Tokens of the issuers that a member trusts, as RFC 8725 recommends.
//!
//! - `settings` reads the file that names the issuers.
//! - `issuer` keeps one issuer's keys up to date, which `fetch` gets, `keys` parses and `cache` stores.
//! - `token` checks a token, and turns it into [identities](quorate_core::access::jwt).
//! - `signatures` selects the cryptography for a key and an algorithm.
//!
//! No error and no log line contains a token.

mod cache;
mod fetch;
mod issuer;
mod keys;
mod settings;
mod signatures;
#[cfg(test)]
mod tests;
mod token;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use quorate_core::access::acl::Identity;
use quorate_core::access::jwt::Proof;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::Timestamp;
use quorate_runtime::tasks::TaskGuard;
use quorate_runtime::threads::blocking_io;
use tokio::time::{Instant, sleep, timeout_at};

use self::cache::Cache;
use self::issuer::{FETCH_INTERVAL, Issuer};
pub use self::settings::IssuersFile;
use self::settings::{ANY_ISSUER, IssuerSettings};
use self::token::Token;
pub use self::token::claimed_issuer;

/// How long a login waits for an unknown key. It is less than the shortest session timeout by default.
const KEY_TIMEOUT: Duration = Duration::from_secs(3);

/// The issuers that this member trusts. There are none until [`Issuers::start`] is called.
#[derive(Debug, Default)]
pub struct Issuers {
    /// Each issuer, with the task that updates its keys.
    trusted: RwLock<Vec<(Arc<Issuer>, TaskGuard)>>,
    /// Why the file could not be reloaded.
    problem: RwLock<Option<String>>,
}

impl Issuers {
    /// Trusts the issuers in `file`, and returns the task that reloads it. Fetched keys are cached in `data_dir`.
    pub fn start(self: &Arc<Self>, file: IssuersFile, data_dir: &Path) -> TaskGuard {
        self.trust(file.issuers, data_dir);
        TaskGuard::spawn("JWT issuers", self.clone().reload(file.path, data_dir.into()))
    }

    /// Returns whether no issuer is trusted.
    pub fn is_empty(&self) -> bool {
        self.trusted.read().is_empty()
    }

    /// Returns whether a token names a trusted issuer or audience, and so is not one for a proxy.
    pub fn is_addressed_by(&self, text: &[u8]) -> bool {
        self.trusted.read().iter().any(|(issuer, _)| token::is_meant_for(text, &issuer.settings))
    }

    /// Returns the identities that a token proves. If its key is unknown, waits for the issuer's current keys.
    ///
    /// # Errors
    /// `AuthFailed`, naming the failed check. `Unavailable` if the key is unknown and the issuer does not respond.
    pub async fn verify(&self, text: &[u8], now: Timestamp) -> Result<Vec<Identity>, Error> {
        let began = Instant::now();
        let token = Token::parse(text, now)?;
        let candidates = self.candidates(&token)?;
        if let Some(identities) = token.verify(&candidates)? {
            return Ok(identities);
        }
        candidates.iter().for_each(|issuer| issuer.request_fetch());
        let mut are_current = true;
        for issuer in &candidates {
            are_current &= timeout_at(began + KEY_TIMEOUT, issuer.fetched_since(began)).await == Ok(true);
        }
        token.verify(&candidates)?.ok_or_else(|| match are_current {
            true => rejected("no trusted key of its issuer verifies its signature"),
            false => key_unavailable(),
        })
    }

    /// Like [`Issuers::verify`], but fails with `Unavailable` instead of waiting for keys.
    pub fn verify_now(&self, text: &[u8], now: Timestamp) -> Result<Vec<Identity>, Error> {
        let token = Token::parse(text, now)?;
        let candidates = self.candidates(&token)?;
        token.verify(&candidates)?.ok_or_else(|| {
            candidates.iter().for_each(|issuer| issuer.request_fetch());
            key_unavailable()
        })
    }

    /// Checks that the JWTs behind these identities are still valid.
    ///
    /// # Errors
    /// `AuthFailed` if one has expired, or its issuer or key is no longer trusted.
    pub fn check(&self, identities: &[Identity], now: Timestamp) -> Result<(), Error> {
        for proof in identities.iter().filter_map(Proof::of) {
            token::check_expiry(proof.expiry, now)?;
            if !self.trusted.read().iter().any(|(issuer, _)| issuer.has_key_of(proof)) {
                return Err(rejected("its issuer or its key is no longer trusted"));
            }
        }
        Ok(())
    }

    /// Describes the rules by which tokens are accepted, which should be the same on all members.
    pub fn rules(&self) -> String {
        let trusted = self.trusted.read();
        let settings = trusted.iter().map(|(issuer, _)| &issuer.settings);
        format!(
            "{:?}",
            Vec::from_iter(settings.map(|own| (&own.name, &own.issuer, &own.audience, &own.groups_claim)))
        )
    }

    /// Describes what keeps the issuers or their keys from being updated.
    pub fn problems(&self) -> Vec<String> {
        let mut problems = Vec::from_iter(self.problem.read().clone());
        problems.extend(self.trusted.read().iter().filter_map(|(issuer, _)| issuer.problem()));
        problems
    }

    /// Returns the issuers that the token claims to be from. Kubernetes clusters often share one `iss`, and then
    /// only the key distinguishes them.
    fn candidates(&self, token: &Token<'_>) -> Result<Vec<Arc<Issuer>>, Error> {
        let trusted = self.trusted.read();
        let matching = trusted
            .iter()
            .filter(|(issuer, _)| [ANY_ISSUER, &token.issuer].contains(&issuer.settings.issuer.as_str()));
        let candidates = Vec::from_iter(matching.map(|(issuer, _)| issuer.clone()));
        if candidates.is_empty() {
            let claimed = token::quote(&token.issuer);
            return Err(rejected(&format!(
                "its issuer (iss) {claimed} is not in this member's jwt_issuers_file"
            )));
        }
        Ok(candidates)
    }

    async fn reload(self: Arc<Self>, path: PathBuf, data_dir: PathBuf) {
        loop {
            sleep(FETCH_INTERVAL).await;
            let path = path.clone();
            let (issuers, problem) = match blocking_io(move || settings::read(&path)).await {
                Ok((issuers, problem)) => (Some(issuers), problem),
                Err(problem) => (None, Some(problem)),
            };
            // One bad entry must not keep the removal of another from taking effect.
            if let Some(issuers) = issuers {
                self.trust(issuers, &data_dir);
            }
            let problem = problem.map(|problem| format!("cannot reload jwt_issuers_file: {problem}"));
            set_problem(&mut self.problem.write(), problem);
        }
    }

    /// Replaces the issuers. Those whose settings are unchanged keep their keys.
    fn trust(&self, mut wanted: Vec<IssuerSettings>, data_dir: &Path) {
        let mut trusted = self.trusted.write();
        trusted.retain(|(issuer, _)| wanted.contains(&issuer.settings));
        wanted.retain(|settings| !trusted.iter().any(|(issuer, _)| issuer.settings == *settings));
        for settings in wanted {
            tracing::info!(name = settings.name, issuer = settings.issuer, "trusting a JWT issuer");
            let cache = Cache::new(data_dir, &settings);
            let issuer = Arc::new(Issuer::new(settings));
            trusted.push((issuer.clone(), TaskGuard::spawn("JWT keys", issuer.update_keys(cache))));
        }
        // If two entries accept a token, all members must choose the same one.
        trusted.sort_by(|(one, _), (other, _)| one.settings.name.cmp(&other.settings.name));
    }
}

/// Verifies a token of any issuer against `key_set`, without I/O. Tests and the fuzz target use it.
///
/// # Errors
/// `AuthFailed`, naming the failed check.
pub fn verify_with_keys(
    text: &[u8],
    key_set: &[u8],
    audience: &str,
    now: Timestamp,
) -> Result<Vec<Identity>, Error> {
    let issuer = Issuer::new(IssuerSettings {
        name: "any".into(),
        issuer: ANY_ISSUER.into(),
        audience: audience.into(),
        groups_claim: Some("groups".into()),
        ..IssuerSettings::default()
    });
    issuer.load_keys(key_set);
    Token::parse(text, now)?
        .verify(&[Arc::new(issuer)])?
        .ok_or_else(|| rejected("no key verifies its signature"))
}

/// Stores `problem`, and logs it if it is new.
fn set_problem(known: &mut Option<String>, problem: Option<String>) {
    if let Some(text) = problem.as_ref().filter(|_| *known != problem) {
        tracing::warn!("{text}");
    }
    *known = problem;
}

fn rejected(reason: &str) -> Error {
    Error::new(ErrorKind::AuthFailed, format!("the JWT is rejected: {reason}"))
}

/// The token may be valid, so the error is one after which clients retry and keep their sessions.
fn key_unavailable() -> Error {
    let detail = "no known key verifies the JWT's signature, and this member could not fetch its issuer's current keys yet";
    Error::new(ErrorKind::Unavailable, detail)
}
