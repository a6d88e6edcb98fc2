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

pub mod config;
pub mod recovery;
pub mod stdout;
pub mod systemd;
pub mod zoo_cfg;
