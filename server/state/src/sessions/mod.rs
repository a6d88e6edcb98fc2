//! The queues that a member keeps for each connected session.
//!
//! - [`inbox`]: the session's requests in the order sent, limited by count and bytes;
//! - [`in_flight`]: its numbered writes until this member has applied them;
//! - [`outbox`]: one bounded queue for its replies and events;
//! - `shared_events`: the events that several outboxes hold in common.
//!
//! `quorate_coordination` drains the inboxes, and [`crate::local_state`] fills the outboxes.

pub mod in_flight;
pub mod inbox;
pub mod outbox;
pub(crate) mod shared_events;
