//! Tests of whole migrations, from files that ZooKeeper wrote into the real state machine.
//!
//! compat-tests/zookeeper/write_fixture.py wrote the files, and takeover_test.py there tests against a real
//! ensemble and a real cluster.

mod files;
mod support;
mod takeover;
