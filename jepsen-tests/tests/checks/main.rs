//! Tests of the history checkers and the HTML report.

mod during_fault;
mod history_builder;
mod report;
mod single;
mod transactions;
