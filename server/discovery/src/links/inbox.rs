//! Joins the messages from a linked cluster into the newest state that has yet to be stored.
//!
//! The importer keeps reading while it writes, so a slow disk makes its writes larger instead of building a queue.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use prost::Message;
use quorate_proto::v1;
use tokio::time::Instant;

use super::stream::StreamError;

/// Reading pauses once this many bytes have arrived during one write.
const BATCH_BYTES_MAX: usize = 8 << 20;
/// A stream ends if its unfinished updates exceed this many bytes.
const UNFINISHED_BYTES_MAX: usize = 256 << 20;
/// The clocks of two clusters are assumed to drift apart by at most one part in this many.
const DRIFT: u32 = 1000;

/// A service's namespace and name.
type Key = (String, String);

#[derive(Debug)]
pub(super) struct Inbox {
    /// The latest message without its updates, and the local time up to which all changes have arrived.
    latest: Option<(v1::FollowResponse, Instant)>,
    bytes: usize,
    services: Updates<Key, v1::ExportedService>,
    values: Updates<String, v1::ExportedValue>,
    /// The `sent_ms` of the latest message, and the estimate of that moment on the local clock.
    clock: (u64, Instant),
}

#[derive(Debug, Default)]
struct Updates<K, M> {
    /// The chunks received so far, with their total size.
    unfinished: BTreeMap<K, (Vec<M>, usize)>,
    finished: BTreeMap<K, M>,
    removed: BTreeSet<K>,
}

impl Inbox {
    /// Creates the inbox of a stream that has just opened.
    pub fn new() -> Inbox {
        let (services, values) = Default::default();
        Inbox { latest: None, bytes: 0, services, values, clock: (0, Instant::now()) }
    }

    pub fn is_full(&self) -> bool {
        self.bytes >= BATCH_BYTES_MAX
    }

    pub fn push(&mut self, mut message: v1::FollowResponse) -> Result<(), StreamError> {
        self.bytes += message.encoded_len();
        message.removed.drain(..).for_each(|name| self.services.remove((name.namespace, name.service)));
        message.removed_values.drain(..).for_each(|name| self.values.remove(name));
        for chunk in message.services.drain(..) {
            let name = chunk.service.clone().unwrap_or_default();
            let key = (name.namespace, name.service);
            let joined = self.services.add(&key, chunk.continued, chunk).reduce(|mut all, chunk| {
                all.instances.extend(chunk.instances);
                all.removed_ids.extend(chunk.removed_ids);
                all
            });
            if let Some(mut update) = joined {
                if let Some(earlier) = self.services.finished.remove(&key) {
                    merge(earlier, &mut update);
                }
                self.services.finish(key, update);
            }
        }
        for chunk in message.values.drain(..) {
            let key = chunk.value.clone().unwrap_or_default().name;
            let joined = self.values.add(&key, chunk.continued, chunk).reduce(|mut all, chunk| {
                all.revisions.extend(chunk.revisions);
                all
            });
            if let Some(update) = joined {
                self.values.finish(key, update);
            }
        }
        if self.services.unfinished_bytes() + self.values.unfinished_bytes() > UNFINISHED_BYTES_MAX {
            let limit = UNFINISHED_BYTES_MAX >> 20;
            return Err(StreamError::Rejected(format!(
                "an update from the linked cluster exceeds {limit} MiB"
            )));
        }
        message.complete |= self.latest.as_ref().is_some_and(|(earlier, _)| earlier.complete);
        let sent = message.sent_ms.map_or_else(Instant::now, |sent_ms| self.local_time(sent_ms));
        let current_at = sent.checked_sub(Duration::from_millis(message.backlog_ms)).unwrap_or(sent);
        self.latest = Some((message, current_at));
        Ok(())
    }

    /// Returns the finished updates as one message, and the time up to which they make the imports current.
    pub fn take(&mut self) -> Option<(v1::FollowResponse, Instant)> {
        let (mut message, current_at) = self.latest.take()?;
        let name = |(namespace, service)| v1::ServiceVersion { namespace, service, ..Default::default() };
        message.services = std::mem::take(&mut self.services.finished).into_values().collect();
        message.removed = std::mem::take(&mut self.services.removed).into_iter().map(name).collect();
        message.values = std::mem::take(&mut self.values.finished).into_values().collect();
        message.removed_values = std::mem::take(&mut self.values.removed).into_iter().collect();
        self.bytes = 0;
        Some((message, current_at))
    }

    /// Converts the exporter's time to local time. The fastest message sets the offset, so the time that others
    /// spend in buffers shows as lag, and the wall clocks do not matter.
    fn local_time(&mut self, sent_ms: u64) -> Instant {
        let (before_ms, before) = self.clock;
        let passed = Duration::from_millis(sent_ms.saturating_sub(before_ms));
        self.clock = (sent_ms, before + (passed + passed / DRIFT).min(before.elapsed()));
        self.clock.1
    }
}

impl<K: Ord + Clone, M: Message> Updates<K, M> {
    /// Adds a chunk. If it is the last of its update, returns all chunks of that update.
    fn add(&mut self, key: &K, is_continued: bool, chunk: M) -> std::vec::IntoIter<M> {
        let (chunks, bytes) = self.unfinished.entry(key.clone()).or_default();
        *bytes += size_of::<M>() + chunk.encoded_len();
        chunks.push(chunk);
        let finished = if is_continued { None } else { self.unfinished.remove(key) };
        finished.unwrap_or_default().0.into_iter()
    }

    fn finish(&mut self, key: K, update: M) {
        self.removed.remove(&key);
        self.finished.insert(key, update);
    }

    fn remove(&mut self, key: K) {
        self.unfinished.remove(&key);
        self.finished.remove(&key);
        self.removed.insert(key);
    }

    fn unfinished_bytes(&self) -> usize {
        self.unfinished.values().map(|(_, bytes)| bytes).sum()
    }
}

/// Makes `later` include the effect of `earlier`. An update's removals are applied before its instances.
fn merge(mut earlier: v1::ExportedService, later: &mut v1::ExportedService) {
    if !later.incremental || earlier.unchanged {
        return;
    }
    let replaced: BTreeSet<&String> =
        later.instances.iter().map(|one| &one.id).chain(&later.removed_ids).collect();
    earlier.instances.retain(|instance| !replaced.contains(&instance.id));
    later.instances.append(&mut earlier.instances);
    later.incremental = earlier.incremental;
    match earlier.incremental {
        true => later.removed_ids.append(&mut earlier.removed_ids),
        false => later.removed_ids.clear(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_lag_includes_the_exporters_backlog_and_the_time_in_transit() {
        let mut inbox = Inbox::new();
        tokio::time::advance(Duration::from_millis(9500)).await;
        let message = v1::FollowResponse { sent_ms: Some(5000), backlog_ms: 3000, ..Default::default() };
        inbox.push(message).expect("the message is within the limit");
        assert_eq!(inbox.take().expect("a message has arrived").1.elapsed().as_secs(), 7);
    }
}
