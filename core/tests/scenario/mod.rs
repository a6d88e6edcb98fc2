//! The script interpreter: runs scenario scripts against one state, its watches and a set of clients.
//!
//! [`script`] parses script files, [`words`] tokenizes a command line, and [`operations`] turns the tokens
//! into an operation. [`world`] runs commands in the same order as a member (apply, then events, then the
//! reply), and [`show`] formats the results.

pub mod client;
pub mod leader;
pub mod operations;
pub mod reads;
pub mod script;
pub mod show;
pub mod words;
pub mod world;
