//! What the commands of `quorate` share in dealing with a terminal or a script. It knows no command.
//!
//! - [`output`] prints tables or JSON, and [`failure`] turns errors into messages and exit codes;
//! - [`child`] runs a user's command as a [`job`]. Its [`fence`] ends the command before the session can expire, and
//!   the [`supervisor`] does so even if this process is suspended;
//! - [`reporter`] shows the progress of long work, and [`outage`] its interruptions;
//! - [`words`] splits a line as a shell does, and [`values`] parses what users type.

mod binary;
pub mod child;
pub mod failure;
pub mod fence;
pub mod job;
pub mod outage;
pub mod output;
pub mod reporter;
pub mod supervisor;
pub mod values;
pub mod words;
