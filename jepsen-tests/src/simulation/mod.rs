//! Deterministic simulation: a whole cluster of the real server in one thread, with simulated time, network
//! and disks, from one seed.
//!
//! ```text
//!   seed ─▶ setup, clients, faults, delays, hash maps, elections: every random choice
//!
//!   clients ─ link ─▶ coordinator ─▶ replica ─▶ local_state ─▶ core      the server's own code
//!                          ▲            │ frames     │ disk
//!                          └─ network ──┘            └ files and checkpoints that crash
//!
//!   inspector (every apply), clients (every response) ─▶ invariants;  history ─▶ checkers;  trace ─▶ hash
//! ```
//!
//! - [`runner`]: many seeds, each in its own process; [`one`]: one seed, in this process;
//! - [`incarnation`], [`host`], [`disk`], [`clock`]: hosts; [`network`], [`socket`], [`transport`], [`link`]:
//!   connections;
//! - [`client`], [`watcher`], [`workload`], [`linked_cluster`]: traffic; [`chaos`]: faults;
//! - [`invariants`], [`violations`]: safety checks; [`trace`]: a hash of all events;
//! - [`injected_bugs`]: injected bugs, which test the simulation itself.
//!
//! Time is tokio's paused clock, which advances to the next timer when no task can run. [`simulated_entropy`]
//! supplies all random bytes of the process. HTTP/2, sled and threads are not simulated: the rest of this
//! crate covers them with real processes.

pub mod chaos;
pub mod client;
pub mod clock;
pub mod disk;
mod early_acks;
pub mod host;
pub mod incarnation;
pub mod injected_bugs;
pub mod invariants;
pub mod link;
pub mod linked_cluster;
pub mod main;
pub mod network;
pub mod one;
pub mod runner;
pub mod socket;
pub mod trace;
pub mod transport;
pub mod violations;
pub mod watcher;
pub mod workload;
