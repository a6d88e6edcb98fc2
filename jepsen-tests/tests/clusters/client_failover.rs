//! The CLI and the SDK survive frozen endpoints, outages and pauses.
