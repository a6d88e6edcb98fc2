//! Entry points for the fuzz targets. Each parses arbitrary bytes and applies the result to a tree.

use std::io;
use std::net::Ipv4Addr;

use crate::ensemble::Ensemble;
use crate::files::log::{LogEntry, LogReader};
use crate::files::snapshot::{Compression, read_file};
use crate::observer::protocol::Connection;
use crate::transaction::Transaction;
use crate::tree::Tree;

/// Returns whether `bytes` are a snapshot file, with or without compression.
pub fn is_snapshot(bytes: &[u8]) -> bool {
    let compressions = [Compression::None, Compression::Gzip, Compression::Snappy];
    compressions.into_iter().any(|compression| read_file(bytes, compression, 0, &|_| {}).is_ok())
}

/// Returns whether `bytes` are a valid transaction log or a single encoded transaction. Single transactions
/// are accepted so that a fuzzer can reach the transaction decoder without having to guess a log's checksums.
pub fn is_log(bytes: &[u8]) -> bool {
    let mut tree = Tree::initial();
    let mut apply = |Transaction { zxid, time, changes, .. }| {
        changes.into_iter().for_each(|change| tree.apply(change, zxid, time));
    };
    let Ok(mut reader) = LogReader::new(bytes) else { return Transaction::decode(bytes).map(apply).is_ok() };
    loop {
        match reader.read() {
            Ok(LogEntry::Transaction(transaction)) => apply(transaction),
            end => return end.is_ok(),
        }
    }
}

/// Returns whether `bytes` start with what a leader sends to synchronize an observer.
pub fn is_leader_stream(bytes: &[u8]) -> bool {
    let Ok(mut connection) = Connection::open(bytes, io::sink()) else { return false };
    let Ok((mut replica, configuration)) = connection.synchronize(&|_| {}) else { return false };
    while connection.next_transaction().is_ok_and(|(transaction, _)| replica.apply(transaction).is_ok()) {}
    Ensemble::parse(&configuration, Ipv4Addr::LOCALHOST.into()).is_some()
}
