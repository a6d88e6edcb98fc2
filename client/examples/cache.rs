//! Keeps a copy of a subtree in memory, and prints its changes.
//!
//! `cargo run -p quorate --example cache [endpoint...]`

use futures_util::StreamExt;
use quorate::Client;
use quorate::recipes::TreeCache;

#[tokio::main(flavor = "current_thread")]
async fn main() -> quorate::Result<()> {
    let given: Vec<String> = std::env::args().skip(1).collect();
    let endpoints = if given.is_empty() { vec!["127.0.0.1:7400".into()] } else { given };
    let client = Client::builder().endpoints(endpoints).connect().await?;

    let settings = TreeCache::keep_current(&client, "/examples/settings").await?;
    let mut updates = settings.updates();
    while let Some(update) = updates.next().await {
        for change in update?.changes {
            println!("{} is now {:?}", change.path, change.new.map(|node| node.data));
        }
    }
    Ok(())
}
