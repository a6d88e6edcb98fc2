//! Tracks how far this cluster lags behind each linked cluster, which is a remote cluster that it imports
//! services from. Only the leader tracks the lag, in memory, because storing it in the Raft log would cost a
//! write per second.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use quorate_core::id::MemberId;
use tokio::time::Instant;

use crate::Replica;
use crate::messages::{PeerRequest, PeerResponse};

/// For each remote cluster that this cluster imports services from, the time up to which its changes have
/// been imported. Keyed by the name of the link to that cluster.
#[derive(Debug, Default)]
pub struct LinkLags(Mutex<BTreeMap<String, Instant>>);

impl LinkLags {
    /// Records that this cluster has imported all changes that the remote cluster named `link` had published
    /// by `moment`.
    pub fn reached(&self, link: &str, moment: Instant) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(link.to_owned(), moment);
    }

    /// Removes all links except `links`.
    pub fn keep(&self, links: &[&str]) {
        let mut moments = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        moments.retain(|link, _| links.contains(&link.as_str()));
    }

    /// Returns how far the import from each remote cluster currently lags behind, in milliseconds.
    pub fn now(&self) -> BTreeMap<String, u64> {
        let moments = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let lag = |moment: &Instant| u64::try_from(moment.elapsed().as_millis()).unwrap_or(u64::MAX);
        moments.iter().map(|(link, moment)| (link.clone(), lag(moment))).collect()
    }
}

impl Replica {
    /// Returns the tracker of how far the imports of services from remote clusters lag behind. Only the
    /// leader updates it.
    pub fn link_lags(&self) -> &LinkLags {
        &self.inner.link_lags
    }

    /// Asks the leader how far the import of services from each remote cluster lags behind, in milliseconds.
    /// Returns an empty map on failure.
    pub async fn fetch_link_lags(&self) -> BTreeMap<String, u64> {
        let Some(MemberId(leader)) = self.inner.leadership.borrow().leader else { return BTreeMap::new() };
        if leader == self.inner.member.0 {
            return self.inner.link_lags.now();
        }
        match self.inner.query_member(leader, &PeerRequest::LinkLags).await {
            Ok(PeerResponse::LinkLags(lags)) => lags,
            _ => BTreeMap::new(),
        }
    }
}
