//! Deterministic simulation: runs a whole cluster of the real server in one thread, with simulated time,
//! network and disks. One seed determines every random choice: the configuration, client operations, faults,
//! delays, hash map order and election timeouts.
//!
//! Simulated clients call the server's own session, Raft and storage code. Invariants are checked on every
//! applied log entry and every response, and checkers verify the history of operations at the end.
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
//! - [`runner`]: runs many seeds, each in its own process; [`one`]: runs one seed in this process;
//! - [`incarnation`], [`host`], [`disk`], [`disk_latency`], [`clock`]: simulated processes and machines;
//! - [`network`], [`socket`], [`link`], [`link_faults`], [`uplink`], [`slow_snapshots`]: simulated connections;
//! - [`client`], [`watcher`], [`workload`], [`linked_cluster`]: traffic;
//! - [`chaos`], [`member_faults`], [`operator`]: faults, and commands that coincide with them;
//! - [`invariants`], [`violations`]: safety checks; [`trace`]: a hash of all events, for comparing two runs;
//! - [`environment`]: steady delays of network and disks; [`liveness`]: checks that writes commit under them;
//! - [`permanent`]: checks that a quorum commits while all other faults stay, from a random [`moment`] on;
//! - [`damaged`]: checks that members repair the [`corruption`] of their files, or stop;
//! - [`passing`]: checks that members resume after files were absent, unreadable or from an earlier [`disk_copy`];
//! - [`starvation`]: checks that members which are short of CPU time keep their clients;
//! - [`degradation`], [`unknown_outcome`]: checks of slow links and failed writes; [`diagnosis`]: their reports;
//! - [`injected_bugs`]: deliberate server bugs, which the simulation must detect;
//! - [`comparison`]: runs each seed with and without each automatic action.
//!
//! Time is tokio's paused clock, which advances to the next timer when no task can run. [`simulated_entropy`]
//! supplies all random bytes of the process. HTTP/2, sled and threads are not simulated: the rest of this
//! crate covers them with real processes.

pub mod chaos;
pub mod client;
pub mod clock;
pub mod comparison;
pub mod corruption;
pub mod damaged;
pub mod degradation;
pub mod diagnosis;
pub mod disk;
pub mod disk_copy;
pub mod disk_latency;
mod early_acks;
pub mod environment;
pub mod host;
pub mod incarnation;
pub mod injected_bugs;
pub mod invariants;
pub mod link;
pub mod link_faults;
pub mod linked_cluster;
pub mod liveness;
pub mod main;
pub mod member_faults;
pub mod moment;
pub mod network;
pub mod one;
pub mod operator;
pub mod passing;
pub mod permanent;
pub mod runner;
pub mod slow_snapshots;
pub mod socket;
pub mod starvation;
pub mod trace;
pub mod unknown_outcome;
pub mod uplink;
pub mod violations;
pub mod watcher;
pub mod workload;
