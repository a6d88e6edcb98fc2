//! A shared pointer that hides its contents from the compiler's `Send` and `Sync` checks.
//!
//! The compiler cannot cache its proof that openraft's types are `Send`, and repeats it for every future that can
//! reach them, in every crate above this one. A trait object ends the proof, at the cost of one virtual call per
//! access. docs/decisions/0025-server-crates.md gives the effect on the build time.

use std::borrow::Borrow;
use std::ops::Deref;
use std::sync::Arc;

/// Works like `Arc<T>`.
pub(crate) struct Opaque<T>(Arc<dyn Borrow<T> + Send + Sync>);

impl<T: Send + Sync + 'static> Opaque<T> {
    pub(crate) fn new(value: T) -> Opaque<T> {
        Opaque(Arc::new(value))
    }
}

impl<T> Clone for Opaque<T> {
    fn clone(&self) -> Opaque<T> {
        Opaque(self.0.clone())
    }
}

impl<T> Deref for Opaque<T> {
    type Target = T;

    fn deref(&self) -> &T {
        (*self.0).borrow()
    }
}
