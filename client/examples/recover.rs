//! Keeps an ephemeral node in the tree for as long as this process runs, even if its session expires.
//!
//! `cargo run -p quorate --example recover [endpoint...]`. Close the session with the CLI (`quorate session
//! list`, `quorate session close ID`), and the example recreates the node in a new session.

use quorate::{Client, CreateMode, Error};

#[tokio::main(flavor = "current_thread")]
async fn main() -> quorate::Result<()> {
    let given: Vec<String> = std::env::args().skip(1).collect();
    let endpoints = if given.is_empty() { vec!["127.0.0.1:7400".into()] } else { given };
    let mut client = Client::builder().endpoints(endpoints).connect().await?;

    while let Err(error) = work(&client).await {
        if !matches!(error, Error::SessionExpired | Error::OutcomeUnknown) {
            return Err(error);
        }
        println!("{error}; opening a new session");
        client = client.wait_for_session().await?;
    }
    client.close().await
}

async fn work(client: &Client) -> quorate::Result<()> {
    client.ensure_path("/examples/workers").await?;
    let node = client.create("/examples/workers/w-", "").mode(CreateMode::EphemeralSequential).await?;
    println!("created {} in session {}", node.path, client.session_id());
    Err(client.ended().await)
}
