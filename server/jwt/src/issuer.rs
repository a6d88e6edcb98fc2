//! Keeps the keys of one issuer up to date. A failed fetch leaves the known keys in use.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::access::jwt::Proof;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until, timeout};

use crate::cache::Cache;
use crate::keys::{self, Key};
use crate::settings::IssuerSettings;
use crate::{fetch, set_problem};

/// The shortest time between two fetches, however many tokens have unknown keys. Files are read this often.
pub(crate) const FETCH_INTERVAL: Duration = Duration::from_secs(2);
/// How long a key that the issuer has withdrawn can stay in use.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// How long a fetch may take, including discovery.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct Issuer {
    pub settings: IssuerSettings,
    fetched: watch::Sender<Fetched>,
    requested: Notify,
}

#[derive(Debug, Default)]
struct Fetched {
    keys: Arc<[Key]>,
    /// When the last completed attempt began.
    began: Option<Instant>,
    /// Why that attempt failed.
    problem: Option<String>,
}

impl Issuer {
    pub fn new(settings: IssuerSettings) -> Issuer {
        Issuer { settings, fetched: watch::Sender::default(), requested: Notify::new() }
    }

    pub fn keys(&self) -> Arc<[Key]> {
        self.fetched.borrow().keys.clone()
    }

    /// Uses the keys of an earlier fetch, unless `document` is malformed.
    pub fn load_keys(&self, document: &[u8]) {
        if let Ok(keys) = keys::parse(document, &self.settings) {
            self.fetched.send_modify(|fetched| fetched.keys = keys.into());
        }
    }

    pub fn has_key_of(&self, proof: Proof<'_>) -> bool {
        self.settings.name == proof.issuer && self.keys().iter().any(|key| key.fingerprint == proof.key)
    }

    pub fn problem(&self) -> Option<String> {
        let fetched = self.fetched.borrow();
        if fetched.problem.is_none() && fetched.began.is_some() && fetched.keys.is_empty() {
            return Some(format!(
                "the JWT issuer {} has no signing key, so all its tokens are rejected",
                self.settings.name
            ));
        }
        fetched.problem.clone()
    }

    pub fn request_fetch(&self) {
        self.requested.notify_one();
    }

    /// Waits for a fetch that begins after `time`, and returns whether it has succeeded. An earlier one may have
    /// missed a new key.
    pub async fn fetched_since(&self, time: Instant) -> bool {
        let mut updates = self.fetched.subscribe();
        updates
            .wait_for(|fetched| fetched.began >= Some(time))
            .await
            .is_ok_and(|fetched| fetched.problem.is_none())
    }

    async fn fetch(&self, cache: Option<&mut Cache>) -> Result<Vec<Key>, String> {
        let response = timeout(FETCH_TIMEOUT, fetch::key_set(&self.settings)).await;
        let document =
            response.map_err(|_| format!("no response within {} s", FETCH_TIMEOUT.as_secs()))??;
        let keys = keys::parse(&document, &self.settings)?;
        if let Some(cache) = cache {
            cache.store(&document).await;
        }
        Ok(keys)
    }

    pub async fn update_keys(self: Arc<Self>, mut cache: Option<Cache>) {
        if let Some(cache) = &mut cache
            && let Some(document) = cache.load().await
        {
            self.load_keys(document);
        }
        loop {
            let began = Instant::now();
            let outcome = self.fetch(cache.as_mut()).await;
            let may_rest = outcome.is_ok() && self.settings.keys_file.is_none();
            self.fetched.send_modify(|fetched| {
                fetched.began = Some(began);
                let name = &self.settings.name;
                let describe =
                    |problem| format!("cannot update the keys of the JWT issuer {name}: {problem}");
                set_problem(&mut fetched.problem, outcome.as_ref().err().map(describe));
                if let Ok(keys) = outcome {
                    fetched.keys = keys.into();
                }
            });
            if may_rest {
                // The request and the timeout both call for a fetch.
                let _ = timeout(REFRESH_INTERVAL, self.requested.notified()).await;
            }
            sleep_until(began + FETCH_INTERVAL).await;
        }
    }
}
