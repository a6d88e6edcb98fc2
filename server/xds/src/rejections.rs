//! Sends clusters and secrets again that Envoy has rejected.
//!
//! Envoy reads its certificate files when it gets these, and rejects them if the files are missing or half renewed. It
//! never asks again, and keeps a cluster's previous version. If that version does not verify the service's identity, it
//! is withdrawn until the new one is accepted.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_core::registry::ServiceIdentity;
use quorate_runtime::backoff::Backoff;
use tokio::time::Instant;

use super::resources::Kind;

const RETRY: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(10));

/// The resources that one client has not accepted yet.
#[derive(Debug)]
pub struct Rejections {
    /// The nonce of each unanswered resource's last response, and the identity that a cluster verifies.
    unanswered: BTreeMap<(Kind, String), (u64, Option<ServiceIdentity>)>,
    /// The identity that each accepted cluster verifies.
    verified: BTreeMap<String, ServiceIdentity>,
    /// The rejected resources, and whether each must be withdrawn.
    rejected: BTreeMap<(Kind, String), bool>,
    /// The secrets that were sent again an odd number of times.
    respelled: BTreeSet<String>,
    retry_at: Option<Instant>,
    backoff: Backoff,
}

impl Default for Rejections {
    fn default() -> Rejections {
        let (unanswered, verified, rejected, respelled) = Default::default();
        Rejections { unanswered, verified, rejected, respelled, retry_at: None, backoff: RETRY }
    }
}

impl Rejections {
    /// Records that a resource is sent in the response `nonce`.
    pub fn sent(&mut self, kind: Kind, name: String, nonce: u64, identity: Option<ServiceIdentity>) {
        self.unanswered.insert((kind, name), (nonce, identity));
    }

    /// Records that a cluster is removed from the client.
    pub fn removed(&mut self, cluster: &str) {
        self.verified.remove(cluster);
    }

    /// Records the answer to the response `nonce`. It also applies to earlier ones, which a client may skip.
    pub fn answered(&mut self, kind: Kind, nonce: u64, is_accepted: bool, now: Instant) {
        let answered: Vec<_> =
            self.unanswered.extract_if(.., |key, sent| key.0 == kind && sent.0 <= nonce).collect();
        for (key, (_, identity)) in answered {
            if !is_accepted {
                let is_unverified = identity.is_some() && identity.as_ref() != self.verified.get(&key.1);
                self.rejected.insert(key, is_unverified);
                self.retry_at.get_or_insert_with(|| now + self.backoff.next_delay());
                continue;
            }
            self.rejected.remove(&key);
            match identity {
                Some(identity) => self.verified.insert(key.1, identity),
                None => self.verified.remove(&key.1),
            };
        }
        if self.rejected.is_empty() && self.unanswered.is_empty() {
            self.backoff.reset();
        }
    }

    /// Returns whether a resource of this type is still rejected.
    pub fn has(&self, kind: Kind) -> bool {
        self.rejected.keys().any(|key| key.0 == kind)
    }

    /// Returns the clusters that the client must not have now.
    pub fn withdrawn(&self) -> impl Iterator<Item = &String> {
        self.rejected.iter().filter(|(_, is_unverified)| **is_unverified).map(|((_, name), _)| name)
    }

    /// Returns when [`Self::take_due`] has resources to send again.
    pub fn retry_at(&self) -> Option<Instant> {
        self.retry_at
    }

    /// Returns the rejected resources, if it is time to send them again.
    pub fn take_due(&mut self, now: Instant) -> BTreeSet<(Kind, String)> {
        if self.retry_at.take_if(|due| *due <= now).is_none() {
            return BTreeSet::new();
        }
        let due: BTreeSet<_> = std::mem::take(&mut self.rejected).into_keys().collect();
        for (_, secret) in due.iter().filter(|(kind, _)| *kind == Kind::Secret) {
            if !self.respelled.remove(secret) {
                self.respelled.insert(secret.clone());
            }
        }
        due
    }

    /// Returns whether a secret must have the other spelling of its paths. Envoy ignores a secret that equals the
    /// previous one, even if it has rejected that.
    pub fn is_respelled(&self, secret: &str) -> bool {
        self.respelled.contains(secret)
    }
}
