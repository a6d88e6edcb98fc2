//! Keeps a copy of a subtree in memory, and prints it whenever it changes.
//!
//! `cargo run -p quorate --example cache [endpoint...]`

use quorate::Client;
use quorate::recipes::TreeCache;

#[tokio::main(flavor = "current_thread")]
async fn main() -> quorate::Result<()> {
    let given: Vec<String> = std::env::args().skip(1).collect();
    let endpoints = if given.is_empty() { vec!["127.0.0.1:7400".into()] } else { given };
    let client = Client::builder().endpoints(endpoints).connect().await?;

    let mut settings = TreeCache::start(&client, "/examples/settings").await?;
    loop {
        // Reading the cache needs no network access.
        for (path, node) in settings.snapshot() {
            println!("{path} = {:?}", node.data);
        }
        let zxid = settings.changed().await?;
        println!("updated to zxid {zxid}");
    }
}
