//! Tests of the history checkers and the HTML report.

mod during_fault;
mod report;
mod single;
mod story;
mod transactions;
