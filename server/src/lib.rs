//! `quorated`: the wiring of one member. The layers are the crates below `server/`; ARCHITECTURE.md
//! shows how they fit together.
//!
//! - [`process`], [`check`], [`dev`], [`restore`], [`recovery`], [`verify`]: the subcommands;
//! - [`server`] runs a member: it binds the [`listeners`], builds the [`member`] and starts its [`frontends`].

mod access;
pub mod check;
pub mod dev;
pub mod error;
mod frontends;
mod http;
mod listeners;
pub mod member;
mod memory;
pub mod process;
pub mod recovery;
pub mod restore;
pub mod server;
pub mod stdout;
mod systemd;
pub mod verify;
