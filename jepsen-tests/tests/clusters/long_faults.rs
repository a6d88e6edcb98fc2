//! Long partial failures, checked while they last.
