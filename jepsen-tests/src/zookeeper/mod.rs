//! A small client of ZooKeeper's protocol, and real ensembles for calibration.
//!
//! - [`Client`]: sends one request at a time and never retries. As for every ZooKeeper client, a lost
//!   connection means an unknown outcome;
//! - [`ensemble`]: starts ZooKeeper servers from Debian's package;
//! - [`calibrate`]: checks that the harness detects ZooKeeper's known anomalies.

pub mod calibrate;
mod client;
pub mod ensemble;

pub use client::Client;
