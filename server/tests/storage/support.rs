//! Helpers for the storage tests: log entries, random numbers, and a minimal executor.

use std::future::Future;
use std::io;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use openraft::storage::{IOFlushed, RaftLogReader, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use openraft::vote::RaftLeaderIdExt;
use quorate_storage::log_store::LogStore;
use quorate_storage::types::{Entry, EntryPayload, LeaderId, LogId, Payload, TypeConfig};

pub fn id(term: u64, index: u64) -> LogId {
    LogId::new(LeaderId::new_committed(term, 1), index)
}

/// Creates an entry whose payload is derived from its term and index.
pub fn entry(term: u64, index: u64, length: usize) -> Entry {
    let byte = |position: usize| (index as usize * 31 + term as usize * 7 + position) as u8 | 1;
    let payload: Vec<u8> = (0..length).map(byte).collect();
    Entry { log_id: id(term, index), payload: EntryPayload::Normal(Payload(Bytes::from(payload))) }
}

/// Polls a future once and returns its result. Panics if the future is pending, so use it only with stores
/// that do their I/O on the calling thread.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut future = std::pin::pin!(future);
    match future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(value) => value,
        Poll::Pending => panic!("an inline store does not wait"),
    }
}

/// Like [`appended`], but synchronous. The log must be configured to write on the calling thread, not on a
/// background thread.
pub fn append(log: &mut LogStore, entries: impl IntoIterator<Item = Entry>) -> io::Result<()> {
    block_on(appended(log, entries))
}

/// Appends entries and waits until they are durable.
pub async fn appended(log: &mut LogStore, entries: impl IntoIterator<Item = Entry>) -> io::Result<()> {
    let entries: Vec<Entry> = entries.into_iter().collect();
    let (sender, receiver) = TypeConfig::oneshot();
    log.append(entries, IOFlushed::signal(sender)).await?;
    receiver.await.expect("the callback is called")
}

pub fn read_all(log: &mut LogStore) -> Vec<Entry> {
    block_on(log.reader().try_get_log_entries(..)).expect("readable")
}

/// A deterministic pseudo-random number generator.
pub struct Rng(pub u64);

impl Rng {
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        (self.0 >> 33) % bound.max(1)
    }
}
