//! An in-process member, on which the SDK's tests and documentation examples run.

mod calls;
mod member;

use std::time::Duration;

pub use member::*;
use quorate::{Client, Result};

/// An example that takes longer than this is considered to hang.
const EXAMPLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs an example with a session on a new member, and panics if it fails.
pub fn with_client(example: impl AsyncFnOnce(Client) -> Result<()>) {
    with_endpoint(async |endpoint| example(Client::builder().endpoints([endpoint]).connect().await?).await);
}

/// Runs an example with the address of a new member, and panics if it fails.
pub fn with_endpoint(example: impl AsyncFnOnce(String) -> Result<()>) {
    block_on(Box::pin(async {
        let fake = Fake::start().await;
        example(fake.address.clone()).await
    }));
}

/// Not generic, so that the runtime is compiled once and not for each example.
fn block_on(example: std::pin::Pin<Box<dyn Future<Output = Result<()>> + '_>>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let ended = runtime.block_on(async { tokio::time::timeout(EXAMPLE_TIMEOUT, example).await });
    ended.expect("the example ends").expect("the example succeeds");
}
