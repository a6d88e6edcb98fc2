//! Every released encoding of the state machine's types. Their bytes and digests must not change.
//!
//! - [`batch`] and `command`: the payload of a log entry;
//! - [`record`]: the stored state, and the files that carry it; [`state_header`]: their metadata;
//! - [`released`]: the result of a write as it is stored, and as the SDK exports it;
//! - `reply`: encodes cached replies;
//! - [`reason`], `cause`: what an error says beyond its kind; `error_texts`: the wording of older cluster versions;
//! - `registry`: the records of instances and policies; `instance_state`: an instance's state within its record;
//! - `attributes`: an instance's tags, checks and alias, stored as metadata;
//! - `primitives`: integers and byte strings.
//!
//! No other module packs data into a field that was meant for something else.

pub(crate) mod attributes;
pub mod batch;
mod cause;
mod command;
pub(crate) mod error_texts;
pub(crate) mod instance_state;
pub(crate) mod primitives;
pub mod reason;
pub mod record;
pub(crate) mod registry;
pub mod released;
pub(crate) mod reply;
pub mod state_header;
