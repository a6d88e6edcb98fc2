//! How far a leader is behind each linked cluster. Only it knows: said through the log, this would cost a write each second.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use tokio::time::Instant;

/// See the file's comment.
#[derive(Debug, Default)]
pub struct LinkLags(Mutex<BTreeMap<String, Instant>>);

impl LinkLags {
    /// What a linked cluster exported at this moment stands here.
    pub fn reached(&self, link: &str, moment: Instant) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(link.to_owned(), moment);
    }

    /// Forgets all other links.
    pub fn keep(&self, links: &[&str]) {
        let mut moments = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        moments.retain(|link, _| links.contains(&link.as_str()));
    }

    /// By link, in milliseconds.
    pub fn now(&self) -> BTreeMap<String, u64> {
        let moments = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let lag = |moment: &Instant| u64::try_from(moment.elapsed().as_millis()).unwrap_or(u64::MAX);
        moments.iter().map(|(link, moment)| (link.clone(), lag(moment))).collect()
    }
}
