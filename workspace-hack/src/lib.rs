//! Has no code. Its manifest enables every feature that some build of this workspace needs in a shared dependency, so
//! that the debug builds of the programs, the tests and the benchmark reuse each other's artifacts.
//!
//! The aliases in `.cargo/config.toml` select this crate. Release builds do not.
