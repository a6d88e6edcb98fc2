//! The commands. Each module defines a command's arguments, its `run` function and its JSON output.

pub mod acl;
pub mod audit;
pub mod auth;
pub mod backup;
pub mod bench;
pub mod cluster;
pub mod completions;
pub mod config;
pub mod create;
pub mod delete;
pub mod du;
pub mod edit;
pub mod elect;
pub mod find;
pub mod get;
pub mod history;
pub mod kubernetes;
pub mod link;
pub mod lock;
pub mod locks;
pub mod ls;
pub mod migrate;
pub mod mirror;
pub mod policy;
pub mod quota;
#[cfg(test)]
mod reference_tests;
pub mod ring;
pub mod rm;
pub mod role;
pub mod service;
pub mod session;
pub mod set;
pub mod snapshot;
pub mod sources;
pub mod stat;
pub mod sync;
pub mod team;
pub mod tls;
pub mod token;
pub mod top;
pub mod transaction_file;
pub mod tree;
pub mod txn;
pub mod user;
pub mod watch;
pub mod watchers;
pub mod xds;
pub mod zookeeper;

/// The maximum number of attempts for a change that conflicts with concurrent writers.
const ATTEMPTS_MAX: usize = 8;
