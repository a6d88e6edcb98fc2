//! What the state machine takes and returns.
//!
//! A log entry is a [`batch`] of [`command`]s, of which the [`bulk`] write is one kind. Reads and watches are
//! [`request`]s. Both get a [`reply`]. [`reserve`] decides which commands a leader accepts when it is low on
//! disk space or memory. Like the other checks, it reads an operation's [`description`], which lists its [`step`]s.
//! [`contenders`] reads the queue of a lock, and [`work_queue`] names the nodes of a work queue.

pub mod bulk;
pub mod command;
pub mod contenders;
pub mod description;
pub mod reply;
pub mod request;
pub mod reserve;
pub mod step;
pub mod work_queue;

pub use crate::codec::batch;
