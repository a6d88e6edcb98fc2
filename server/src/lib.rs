//! `quorated`: configuration and wiring of one member. The layers are the crates below `server/`; ARCHITECTURE.md
//! shows how they fit together.
//!
//! - [`config`], [`zoo_cfg`]: settings from flags, the environment and files;
//! - [`process`], [`dev`], [`restore`], [`recovery`], [`verify`]: the subcommands;
//! - [`in_place`] imports ZooKeeper's files at the first start from a zoo.cfg;
//! - [`server`] runs a member: it binds the [`listeners`], builds the [`member`] and starts its [`frontends`].

mod access;
pub mod config;
pub mod dev;
pub mod error;
mod frontends;
mod http;
pub mod in_place;
mod keytab;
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
pub mod zoo_cfg;
