//! An instance of the `shards` workload that build-sdk.sh compiles with a released SDK.
//!
//! Its arguments are an id, a generation, a port and the members. Each line of its output has two times, in
//! microseconds of the wall clock, and the token that it had in between for each shard, or 0.

use std::time::{Duration, UNIX_EPOCH};

use quorate::Client;
use quorate::registry::{Instance, ShardEvent};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let [_, id, generation, port, members @ ..] = &std::env::args().collect::<Vec<_>>()[..] else {
        return Err("expected an id, a generation, a port and the members".into());
    };
    let client = Client::builder().endpoints(members).session_timeout(Duration::from_secs(4)).connect().await?;
    let instance = Instance { generation: generation.parse()?, ..Instance::new(id, "127.0.0.1", port.parse()?) };
    let me = client.registry().keep_registered("store", instance).await?;
    let shards = me.shards(32).await?;
    loop {
        match tokio::time::timeout(Duration::from_millis(5), shards.next()).await {
            Ok(Some(Ok(ShardEvent::Revoked(lease)))) => lease.release(),
            Ok(None) => return Ok(()),
            _ => {}
        }
        let before = UNIX_EPOCH.elapsed()?.as_micros();
        let token = |shard| shards.lease(shard).map_or(0, |lease| lease.token().0);
        let tokens: Vec<u64> = (0..shards.count()).map(token).collect();
        println!("[{before}, {}, {tokens:?}]", UNIX_EPOCH.elapsed()?.as_micros());
    }
}
