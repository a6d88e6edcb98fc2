//! The benchmark's error and result types. Any error aborts the current run.

/// An error that prevented a measurement.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The result of a fallible benchmark operation.
pub type Outcome<T> = Result<T, Failure>;
