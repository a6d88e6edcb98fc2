//! The server: a member of a cluster.
//!
//! Each module imports only those to its right:
//!
//! ```text
//! main ▶ server ▶ frontends ▶ coordinator ▶ replica ▶ local_state ▶ sessions ▶ core
//! ```
//!
//! Replies do not travel back through them: they leave by the session's outbox. Any module may use
//! `beat`, `check_targets`, `config`, `environment`, `limits`, `metrics`, `security` and `tasks`.

pub mod dev;
pub mod server;

pub mod frontends;

pub mod coordinator;

pub mod replica;

pub mod local_state;

pub mod sessions;

pub mod audit;
pub mod beat;
pub mod check_targets;
pub mod config;
pub mod environment;
pub mod limits;
pub mod logging;
pub mod memory;
pub mod metrics;
pub mod recovery;
pub mod say;
pub mod security;
pub mod state_log;
pub mod supervisor;
pub mod tasks;
pub mod traces;
pub mod zoo_cfg;
