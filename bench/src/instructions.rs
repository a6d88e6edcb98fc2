//! `quorate-bench instructions`: counts the user-space instructions of a single write with valgrind's callgrind.
//! Unlike a time, the count hardly depends on the machine's load.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use bytes::Bytes;
use clap::Args;

use crate::cluster::{Cluster, MEMBERS, Programs, Setup};
use crate::failure::Outcome;
use crate::progress::{progress_bar, show_step};
use crate::targets::Protocol;

/// The writes before the count starts. They make the members allocate their buffers.
const WARM_UP_WRITES: u64 = 100;

/// Options of `quorate-bench instructions`.
#[derive(Args)]
pub struct Instructions {
    /// Number of sets of 100 bytes, which one client sends to the leader one at a time.
    #[arg(long, default_value_t = 1500, value_parser = clap::value_parser!(u64).range(1..))]
    writes: u64,
    /// Use the SDK instead of a ZooKeeper client.
    #[arg(long)]
    grpc: bool,
    /// Keep each member's profile of the writes in this directory, for callgrind_annotate.
    #[arg(long)]
    profiles: Option<PathBuf>,
}

impl Instructions {
    /// Prints each member's instructions for one write, without those that it executes while idle.
    pub async fn run(self) -> Outcome<()> {
        let protocol = if self.grpc { Protocol::Quorate } else { Protocol::QuorateZookeeper };
        let bar = progress_bar(self.writes);
        show_step(&bar, "writing under callgrind");
        let setup = Setup { is_under_callgrind: true, ..Setup::default() };
        let cluster = Cluster::start_with(protocol, &Programs::find()?, setup).await?;
        let leader = cluster.leader().await?;
        let (client, value) = (cluster.connect(leader).await?, Bytes::from(vec![7; 100]));
        client.create("/single", &value).await?;
        for _ in 0..WARM_UP_WRITES {
            client.set("/single", &value).await?;
        }
        dump(&cluster, 1).await?;
        let started = Instant::now();
        for _ in 0..self.writes {
            client.set("/single", &value).await?;
            bar.inc(1);
        }
        let duration = started.elapsed();
        let busy = dump(&cluster, 2).await?;
        show_step(&bar, "counting the idle members' instructions");
        tokio::time::sleep(duration).await;
        let idle = dump(&cluster, 3).await?;
        bar.finish_and_clear();

        let mut total = 0;
        for member in 0..MEMBERS {
            let role = if member == leader { "leader" } else { "follower" };
            let count = total_of(&busy[member])?.saturating_sub(total_of(&idle[member])?) / self.writes;
            println!("{role:<10}{count:>9}");
            total += count;
            if let Some(directory) = &self.profiles {
                std::fs::create_dir_all(directory)?;
                std::fs::copy(&busy[member], directory.join(format!("{role}-{}", member + 1)))?;
            }
        }
        println!("{:<10}{total:>9} instructions for each write", "all");
        Ok(())
    }
}

/// Makes each member write its profile since the previous one, and returns the files. callgrind numbers them.
async fn dump(cluster: &Cluster, number: u32) -> Outcome<Vec<PathBuf>> {
    let pids = cluster.pids();
    let mut command = Command::new("callgrind_control");
    command.arg("--dump").args(pids.iter().map(u32::to_string));
    // The client's session needs this thread for its pings.
    let output = tokio::task::spawn_blocking(move || command.output()).await??;
    if !output.status.success() {
        return Err(format!("callgrind_control failed: {}", String::from_utf8_lossy(&output.stderr)).into());
    }
    Ok(pids.iter().map(|pid| cluster.directory().join(format!("callgrind.out.{pid}.{number}"))).collect())
}

fn total_of(profile: &Path) -> Outcome<u64> {
    let text = std::fs::read_to_string(profile).map_err(|error| format!("{}: {error}", profile.display()))?;
    let total = text.lines().find_map(|line| line.strip_prefix("summary: "));
    Ok(total.ok_or_else(|| format!("{} has no summary", profile.display()))?.trim().parse()?)
}
