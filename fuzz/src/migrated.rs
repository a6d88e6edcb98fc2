//! Fuzz targets for the ZooKeeper formats that a migration to Quorate parses: snapshots, transaction logs,
//! and the replication stream that a ZooKeeper leader sends.

use bytes::{BufMut, BytesMut};
use quorate_migrate::parsers;
use quorate_proto::zookeeper::jute::{put_buffer, put_string};

const PLAIN: &[u8] = include_bytes!("../../tools/migrate/fixtures/3.9/snapshot.c");
const GZIP: &[u8] = include_bytes!("../../tools/migrate/fixtures/3.9-gz/snapshot.0.gz");
const SNAPPY: &[u8] = include_bytes!("../../tools/migrate/fixtures/3.8-snappy/snapshot.0.snappy");
const LOGS: [&[u8]; 2] = [
    include_bytes!("../../tools/migrate/fixtures/3.9/log.26"),
    include_bytes!("../../tools/migrate/fixtures/3.9/log.34"),
];
/// The size of the file header of a ZooKeeper snapshot or transaction log.
const HEADER_BYTES: usize = 16;
const TRAILER_BYTES: usize = 67;

pub fn snapshot(data: &[u8]) {
    parsers::is_snapshot(data);
}

pub fn snapshots() -> Vec<Vec<u8>> {
    [PLAIN, GZIP, SNAPPY].map(Vec::from).into()
}

pub fn log(data: &[u8]) {
    parsers::is_log(data);
}

/// Returns the seed inputs for fuzzing ZooKeeper's transaction log parser: a log with one transaction, and
/// bare transactions. The bare ones have no checksum, so mutated copies still reach the transaction parser.
pub fn logs() -> Vec<Vec<u8>> {
    let first_record_end = HEADER_BYTES + 12 + transactions()[0].len() + 1;
    transactions().into_iter().chain([&LOGS[0][..first_record_end]]).map(Vec::from).collect()
}

pub fn leader(data: &[u8]) {
    parsers::is_leader_stream(data);
}

/// Returns the seed inputs for fuzzing the parser of a ZooKeeper leader's replication stream: the packets
/// that synchronize an observer, followed by a ping and a transaction.
pub fn leader_streams() -> Vec<Vec<u8>> {
    let mut out = BytesMut::new();
    put_packet(&mut out, 17, 0, &[0, 1, 0, 0]);
    put_packet(&mut out, 15, 0x25, &[]);
    out.put_slice(&PLAIN[HEADER_BYTES..PLAIN.len() - TRAILER_BYTES]);
    put_string(&mut out, "BenWasHere");
    put_packet(&mut out, 2, 0x26, transactions()[0]);
    put_packet(&mut out, 4, 0x26, &[]);
    put_packet(&mut out, 10, 0, b"server.1=zk1:2888:3888:participant;0.0.0.0:2181\nversion=0");
    put_packet(&mut out, 12, 0, &[]);
    put_packet(&mut out, 5, 0, &[]);
    put_packet(&mut out, 8, 0x27, transactions()[1]);
    vec![out.into()]
}

fn put_packet(out: &mut BytesMut, code: i32, zxid: u64, data: &[u8]) {
    out.put_i32(code);
    out.put_u64(zxid);
    put_buffer(out, Some(data));
    out.put_i32(-1);
}

fn transactions() -> Vec<&'static [u8]> {
    let mut bodies = Vec::new();
    for log in LOGS {
        let mut rest = &log[HEADER_BYTES..];
        while let length @ 1.. = u32::from_be_bytes([rest[8], rest[9], rest[10], rest[11]]) as usize {
            bodies.push(&rest[12..12 + length]);
            rest = &rest[12 + length + 1..];
        }
    }
    bodies
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seeds_are_well_formed() {
        assert!(snapshots().iter().all(|seed| parsers::is_snapshot(seed)));
        assert!(logs().iter().all(|seed| parsers::is_log(seed)));
        assert!(leader_streams().iter().all(|seed| parsers::is_leader_stream(seed)));
    }
}
