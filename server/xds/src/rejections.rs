//! Sends clusters and secrets again that Envoy has rejected.
//!
//! Envoy reads its certificate files when it gets these, and rejects them if the files are missing or half renewed. It
//! never asks again, and keeps a cluster's previous version. That version then gets only the endpoints that it may call.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_runtime::backoff::Backoff;
use tokio::time::Instant;

use super::resources::Kind;

const RETRY: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(10));

/// The resources that one client has not accepted yet.
#[derive(Debug, Default)]
pub struct Rejections {
    /// The nonce of each unanswered resource's last response.
    unanswered: BTreeMap<(Kind, String), u64>,
    rejected: BTreeSet<(Kind, String)>,
    /// The secrets that were sent again an odd number of times.
    respelled: BTreeSet<String>,
    retry_at: Option<Instant>,
    backoff: Option<Backoff>,
}

impl Rejections {
    /// Records that a resource is sent in the response `nonce`.
    pub fn sent(&mut self, kind: Kind, name: String, nonce: u64) {
        self.unanswered.insert((kind, name), nonce);
    }

    /// Records the answer to the response `nonce`. It also applies to earlier ones, which a client may skip.
    pub fn answered(&mut self, kind: Kind, nonce: u64, is_accepted: bool, now: Instant) {
        for (key, _) in self.unanswered.extract_if(.., |key, sent| key.0 == kind && *sent <= nonce) {
            if is_accepted {
                self.rejected.remove(&key);
            } else {
                self.rejected.insert(key);
                self.retry_at.get_or_insert_with(|| now + self.backoff.get_or_insert(RETRY).next_delay());
            }
        }
        if self.rejected.is_empty() && self.unanswered.is_empty() {
            self.backoff = None;
        }
    }

    /// Returns whether a resource of this type is still rejected.
    pub fn has(&self, kind: Kind) -> bool {
        self.rejected.iter().any(|key| key.0 == kind)
    }

    /// Returns whether the client has rejected the latest version of `cluster`.
    pub fn has_cluster(&self, cluster: &str) -> bool {
        self.rejected.contains(&(Kind::Cluster, cluster.into()))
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
        let due = std::mem::take(&mut self.rejected);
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
