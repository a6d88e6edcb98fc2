//! What a member keeps for each connected session.
//!
//! - [`inbox`]: the session's requests in the order sent, limited by count and bytes;
//! - [`in_flight`]: its numbered writes until they have applied here;
//! - [`outbox`]: one limited queue for its replies and events.
//!
//! coordinator/ empties the inboxes, and local_state/ fills the outboxes.

pub mod in_flight;
pub mod inbox;
pub mod outbox;
