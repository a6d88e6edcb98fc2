//! What the commands of `quorate` share in dealing with a terminal or a script. It knows no command.
//!
//! - [`output`] prints tables or JSON, and [`failure`] turns errors into messages and exit codes;
//! - [`child`] runs a user's command as a [`job`]. Its [`fence`] ends the command before the session can expire, and
//!   the [`supervisor`] does so even if this process is suspended;
//! - [`words`] splits a line as a shell does.

pub mod child;
pub mod failure;
pub mod fence;
pub mod job;
pub mod output;
pub mod supervisor;
pub mod words;
