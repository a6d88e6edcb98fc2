//! The state machine of Quorate: what each command does to the tree, the sessions and the watches.
//!
//! This crate has no clock, randomness, sockets, disk or async code. Time, random bytes and identities are
//! arguments, and effects are return values. Members that apply the same commands in the same order have
//! byte-identical states.

pub mod access;
pub mod acl;
mod acl_table;
pub mod batch;
pub mod bulk;
pub mod change;
mod change_log;
pub mod cluster;
pub mod cluster_version;
mod codec;
pub mod command;
pub mod error;
pub mod health;
pub mod human;
pub mod id;
pub mod injected_bugs;
pub mod path;
pub mod pem;
pub mod record;
pub mod record_file;
pub mod registry;
pub mod reply;
pub mod request;
mod request_table;
pub mod reserve;
pub mod ring;
pub mod roles;
mod sessions;
pub mod settings;
pub mod snapshot_summary;
pub mod state;
pub mod tenants;
pub mod text;
mod tree;
pub mod watches;
pub mod znode;

pub use codec::DecodeError;
