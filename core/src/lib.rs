//! The state machine of Quorate: what each command does to the tree, the sessions and the watches.
//!
//! This crate has no clock, randomness, sockets, disk or async code. Time, random bytes and identities are
//! arguments, and effects are return values. Members that apply the same commands in the same order have
//! byte-identical states.
//!
//! [`state`] applies [`operations`] to the [`tree`], the sessions and the [`watches`], under the rules of
//! [`access`] and of the [`cluster`]'s version, and stores the result as [`record`]s. The [`registry`] and the
//! [`ring`], like the [`kv`] store, interpret nodes of the tree. The [`codec`] has every released encoding.

pub mod access;
pub mod automatic_actions;
pub mod cluster;
pub mod codec;
pub mod error;
pub mod health;
pub mod id;
pub mod injected_bugs;
pub mod kv;
pub mod operations;
pub mod registry;
pub mod ring;
mod sessions;
pub mod state;
pub mod text;
pub mod tree;
pub mod watches;

pub use codec::primitives::DecodeError;
pub use codec::record;
