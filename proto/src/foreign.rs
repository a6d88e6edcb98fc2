//! Generated code for the subsets of third-party APIs that Quorate implements. `proto/generate` writes it, so
//! lints and rustfmt are disabled here.

#![allow(clippy::all, clippy::unwrap_used, missing_docs, rustdoc::all)]

#[rustfmt::skip]
pub mod externalscaler;

pub mod envoy {
    pub mod service {
        pub mod discovery {
            #[rustfmt::skip]
            pub mod v3;
        }
    }
}
