//! Tracks how far this cluster lags behind each linked cluster, which is a remote cluster that it imports
//! services from. Only the leader tracks the lag, in memory, because storing it in the Raft log would cost a
//! write per second.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quorate_consensus::peers::messages::{PeerRequest, PeerResponse};
use quorate_consensus::peers::routes::{Route, Topic};
use quorate_core::id::MemberId;
use tokio::time::Instant;

use super::Links;

/// For each remote cluster that this cluster imports services from, the time up to which its changes have
/// been imported. Keyed by the name of the link to that cluster.
#[derive(Debug, Default)]
pub(super) struct LinkLags(Mutex<BTreeMap<String, Instant>>);

impl LinkLags {
    /// Records that this cluster has imported all changes that the remote cluster named `link` had published
    /// by `moment`.
    pub fn reached(&self, link: &str, moment: Instant) {
        self.0.lock().insert(link.to_owned(), moment);
    }

    /// Removes all links except `links`.
    pub fn keep(&self, links: &[&str]) {
        let mut moments = self.0.lock();
        moments.retain(|link, _| links.contains(&link.as_str()));
    }

    /// Returns how far the import from each remote cluster currently lags behind, in milliseconds.
    pub fn now(&self) -> BTreeMap<String, u64> {
        let moments = self.0.lock();
        let lag = |moment: &Instant| u64::try_from(moment.elapsed().as_millis()).unwrap_or(u64::MAX);
        moments.iter().map(|(link, moment)| (link.clone(), lag(moment))).collect()
    }
}

impl Links {
    /// Asks the leader how far the data imported from each linked cluster lags behind. Returns the lags in
    /// milliseconds by link name, or an empty map if the leader does not respond.
    pub async fn fetch_lags(&self) -> BTreeMap<String, u64> {
        let replica = self.coordinator().replica();
        let Some(MemberId(leader)) = replica.leadership().borrow().leader else { return BTreeMap::new() };
        if leader == self.coordinator().member().0 {
            return self.lags.now();
        }
        match replica.peers().query(leader, &PeerRequest::LinkLags).await {
            Ok(PeerResponse::LinkLags(lags)) => lags,
            _ => BTreeMap::new(),
        }
    }

    /// Reports the lags to the other members, until the route is dropped.
    pub(super) fn serve_lags(&self) -> Route {
        let lags = self.lags.clone();
        self.coordinator()
            .replica()
            .serve(Topic::Links, move |_, _| std::future::ready(Ok(PeerResponse::LinkLags(lags.now()))))
    }
}
