//! Deterministic simulation: a whole cluster of the real server in one thread, with simulated time, network
//! and disks, from one seed.
//!
//! ```text
//!   seed ─▶ setup, clients, faults, delays, hash maps, elections: everything that is chosen
//!
//!   clients ─ link ─▶ coordinator ─▶ replica ─▶ local_state ─▶ core      the server's own code
//!                          ▲            │ frames     │ disk
//!                          └─ network ──┘            └ files and checkpoints that crash
//!
//!   inspector (every apply), clients (every answer) ─▶ invariants;  history ─▶ checkers;  trace ─▶ hash
//! ```
//!
//! - [`runner`]: many seeds, each in a process of its own; [`one`]: one seed, in this process;
//! - [`life`], [`host`], [`disk`], [`clock`]: machines; [`network`], [`socket`], [`transport`], [`link`]: connections;
//! - [`client`], [`watcher`], [`workload`], [`linked_cluster`]: traffic; [`chaos`]: faults;
//! - [`invariants`], [`verdicts`]: rules that must hold; [`trace`]: everything that happened, as one hash;
//! - [`breaks`]: bugs on purpose, to check the simulation itself.
//!
//! Time is tokio's paused clock: it jumps to the next timer when nothing can run. [`simulated_entropy`] gives
//! all random bytes of the process. HTTP/2, sled itself and threads are not simulated: the rest of this crate
//! tests real processes.

pub mod breaks;
pub mod chaos;
pub mod client;
pub mod clock;
pub mod disk;
pub mod host;
pub mod invariants;
pub mod life;
pub mod link;
pub mod linked_cluster;
pub mod main;
pub mod network;
pub mod one;
pub mod runner;
pub mod socket;
pub mod trace;
pub mod transport;
pub mod verdicts;
pub mod watcher;
pub mod workload;
