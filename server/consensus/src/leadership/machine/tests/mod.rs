//! Tests of the state machine on a [`cluster`]: scripted [`scenarios`], and an exhaustive [`model`] check.

mod cluster;
mod model;
mod scenarios;
mod turns;
