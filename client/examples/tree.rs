//! Reads and writes nodes: one at a time, in a transaction, and pipelined.
//!
//! `cargo run -p quorate --example tree [endpoint...]`

use quorate::{Client, CreateMode, ErrorKind};

#[tokio::main(flavor = "current_thread")]
async fn main() -> quorate::Result<()> {
    let given: Vec<String> = std::env::args().skip(1).collect();
    let endpoints = if given.is_empty() { vec!["127.0.0.1:7400".into()] } else { given };
    let client = Client::builder().endpoints(endpoints).connect().await?;
    client.delete_recursive("/examples/tree").await.ok(); // clean up after an earlier run
    client.ensure_path("/examples/tree").await?;

    client.create("/examples/tree/limit", "10").await?;
    let node = client.get("/examples/tree/limit").await?;
    println!("{:?} at version {}", node.data, node.stat.version);

    // Fails with BadVersion if another client has modified the node since it was read.
    client.set("/examples/tree/limit", "20").version(node.stat.version).await?;

    match client.create("/examples/tree/limit", "30").await {
        Err(error) if error.kind() == ErrorKind::NodeExists => println!("the node exists"),
        other => println!("created {}", other?.path),
    }

    let job = client.create("/examples/tree/job-", "").mode(CreateMode::PersistentSequential).await?;
    println!("created {}", job.path);

    let committed = client
        .transaction()
        .check("/examples/tree/limit", 1)
        .set(&job.path, "running")
        .create("/examples/tree/log", "job started")
        .await?;
    println!("committed atomically at zxid {}", committed.zxid);

    let writes: Vec<_> =
        (0..1000).map(|number| client.set("/examples/tree/limit", number.to_string()).send()).collect();
    for write in writes {
        write.await?;
    }
    println!("version {}", client.get("/examples/tree/limit").await?.stat.version);
    client.close().await
}
