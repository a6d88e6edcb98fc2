//! Keeps the pods of Kubernetes Services in the registry, as one [source](quorate_core::registry::source).
//!
//! ```text
//!   api_server ── events ──▶ view ──▶ instances ──▶ the syncer
//! ```
//!
//! - `api_server` watches Kubernetes, and reports the [`objects`] that change.
//! - `view` holds those objects, and `instances` derives from them what a service should contain.
//! - `source` presents all this to the syncer.
//!
//! Nothing is written to Kubernetes.

#[cfg(feature = "kubernetes")]
mod api_server;
mod instances;
pub mod objects;
mod source;
mod view;

#[cfg(feature = "kubernetes")]
pub use self::api_server::connect;
pub use self::source::run;

/// What to sync, and under which name.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// The settings that all kinds of sources have.
    pub common: crate::Options,
    /// A label selector for Services; empty for all.
    pub selector: String,
    /// Whether a Service must opt in with its annotation.
    pub is_opt_in: bool,
}

/// Fails, because this build has no client for Kubernetes.
#[cfg(not(feature = "kubernetes"))]
pub async fn connect(_options: &Options) -> Result<objects::Kubernetes, String> {
    Err("this build cannot connect to Kubernetes; build quorate with the feature `kubernetes`, as `cargo build` does".into())
}
