//! Tests of the SDK and its tools that need a real member.

mod kubernetes;
mod token_renewal;

use std::fmt::Debug;
use std::time::{Duration, Instant};

/// Polls until the result equals `expected`.
async fn eventually<T: PartialEq<E> + Debug, E: Debug>(mut poll: impl AsyncFnMut() -> T, expected: E) {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let found = poll().await;
        if found == expected {
            return;
        }
        assert!(Instant::now() < deadline, "expected {expected:?}, got {found:?}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
