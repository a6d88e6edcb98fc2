//! Campaigns in an election, leads for ten seconds, then resigns.
//!
//! Start it several times: `cargo run -p quorate --example election [endpoint...]`

use std::time::Duration;

use quorate::recipes::Election;
use quorate::{Client, Error};

#[tokio::main(flavor = "current_thread")]
async fn main() -> quorate::Result<()> {
    let given: Vec<String> = std::env::args().skip(1).collect();
    let endpoints = if given.is_empty() { vec!["127.0.0.1:7400".into()] } else { given };
    let mut client = Client::builder().endpoints(endpoints).connect().await?;

    while let Err(error) = lead(&client).await {
        if !matches!(error, Error::SessionExpired | Error::OutcomeUnknown) {
            return Err(error);
        }
        println!("{error}; opening a new session");
        client = client.wait_for_session().await?;
    }
    client.close().await
}

async fn lead(client: &Client) -> quorate::Result<()> {
    let election = Election::new(client, "/examples/election");

    if let Some(leader) = election.leader().await? {
        println!("{:?} leads with token {}; waiting", leader.value, leader.token);
    }
    let leadership = election.campaign(format!("process {}", std::process::id())).await?;
    println!("leading with token {}", leadership.token());
    tokio::select! {
        error = leadership.lost() => return Err(error),
        () = tokio::time::sleep(Duration::from_secs(10)) => leadership.resign().await?,
    }
    Ok(())
}
