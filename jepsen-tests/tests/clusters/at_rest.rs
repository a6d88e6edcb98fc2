//! At rest, a member's memory follows its live data, and it leaves its checkpoint alone.

use std::fs;
use std::time::SystemTime;

use jepsen_tests::cluster::admin::{metric, status};
use jepsen_tests::cluster::{Cluster, Options};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;
use quorate::Client;

use crate::cli::output;
use crate::refused_starts::sled_file;
use crate::repair::{corrupt, file};
use crate::support::wait_until;

const NODES: usize = 5_000;
const VALUE_BYTES: usize = 10_000;

/// Returns a number from one of the kernel's files about member 1's process.
fn process_field(cluster: &Cluster, file: &str, name: &str) -> usize {
    let pid = cluster.member(1).pid().expect("the member runs");
    let text = fs::read_to_string(format!("/proc/{pid}/{file}")).expect("procfs is mounted");
    let value =
        text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok());
    value.expect("the field exists")
}

#[derive(Clone, Copy)]
enum Change {
    Create,
    Overwrite,
    Delete,
}

async fn write(cluster: &Cluster, change: Change, is_selected: fn(&usize) -> bool) {
    let client =
        Client::builder().endpoints([cluster.member(1).client.clone()]).connect().await.expect("a session");
    let paths: Vec<String> = (0..NODES).filter(is_selected).map(|node| format!("/{node}")).collect();
    for paths in paths.chunks(50) {
        let transaction = paths.iter().fold(client.transaction(), |transaction, path| match change {
            Change::Create => transaction.create(path, vec![1; VALUE_BYTES]),
            Change::Overwrite => transaction.set(path, vec![2; VALUE_BYTES]),
            Change::Delete => transaction.delete(path),
        });
        transaction.send().await.expect("the write succeeds");
    }
}

#[test]
#[ignore = "slow"]
fn memory_follows_the_data_after_a_restart_overwrites_and_scattered_deletions() -> Result<(), Failure> {
    /// What a member takes besides its values, with a full cache of log entries.
    const OVERHEAD: usize = 32 << 20;
    run_local(async {
        let mut cluster = Cluster::start(Options::members(1).flag("--checkpoint-seconds", 1)).await?;
        write(&cluster, Change::Create, |_| true).await;
        output(&cluster, &["snapshot", "save", &cluster.base_dir().join("saved").to_string_lossy()]).await;
        cluster.kill(1)?;
        cluster.restart(1).await?;
        for (change, nodes) in [(Change::Overwrite, NODES), (Change::Delete, NODES / 10)] {
            write(&cluster, change, |node| node % 10 != 0).await;
            let is_small =
                async || process_field(&cluster, "status", "RssAnon:") << 10 < nodes * VALUE_BYTES + OVERHEAD;
            wait_until(&format!("the memory fits {nodes} values"), is_small).await;
        }
        Ok(())
    })
}

#[test]
fn an_idle_member_verifies_its_checkpoint_without_writing_to_it() -> Result<(), Failure> {
    run_local(async {
        let cluster = Cluster::start(Options::members(1).flag("--checkpoint-seconds", 1)).await?;
        output(&cluster, &["create", "/data"]).await;
        let applied = async || status(&cluster.member(1).client).await.expect("a status").applied_index;
        let data = file(&cluster, 1, "");
        let database = sled_file(&data, "db")?;
        let modified = || database.metadata().and_then(|file| file.modified()).expect("the file exists");
        let read_bytes = || process_field(&cluster, "io", "rchar:") as u64;
        let mut last_write = (SystemTime::UNIX_EPOCH, 0);
        wait_until("the database is read four times without a write", async || {
            let before = applied().await;
            output(&cluster, &["cluster", "digest"]).await;
            assert!(applied().await > before, "comparing digests appends an entry, as in an idle cluster");
            if modified() != last_write.0 {
                last_write = (modified(), read_bytes());
            }
            let length = database.metadata().expect("the file exists").len().max(4 << 20);
            read_bytes() - last_write.1 > 4 * length
        })
        .await;

        let http = &cluster.member(1).http;
        let checkpoint_time = async || metric(http, "quorate_checkpoint_timestamp_seconds").await;
        let before = checkpoint_time().await;
        wait_until("the checkpoint counts as recent", async || checkpoint_time().await > before).await;
        corrupt(&sled_file(&data, "conf")?)?;
        wait_until("damage is repaired", async || metric(http, "quorate_repairs_total").await == Some(1))
            .await;
        Ok(())
    })
}
