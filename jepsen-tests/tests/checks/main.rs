//! What judges a history, and the report that it writes.

mod during_fault;
mod report;
mod single;
mod story;
mod transactions;
