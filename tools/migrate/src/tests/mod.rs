//! Tests of whole migrations. They import files written by a real ZooKeeper into Quorate's state machine.
//!
//! tests/third_party/zookeeper/write_fixture.py generated the files. migrate_test.py, in the same directory,
//! tests a migration between a real ensemble and a real cluster.

mod files;
mod round_trip;
mod support;
mod takeover;
