//! Generated code for Quorate's own protobuf packages. `proto/generate` writes it, so lints and rustfmt are
//! disabled here.

#![allow(clippy::all, clippy::unwrap_used, missing_docs, rustdoc::all)]

pub mod quorate {
    pub mod peer {
        #[rustfmt::skip]
        pub mod v1;
    }
    #[rustfmt::skip]
    pub mod v1;
}
