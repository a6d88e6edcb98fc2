//! The programs in client/examples that use only generated stubs, while members fail.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use futures_util::future::join_all;
use jepsen_tests::cluster::{Cluster, Options};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;
use quorate::Client;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::{Instant, timeout};

/// Longer than the programs' TTL.
const FAULT: Duration = Duration::from_secs(11);
const TIMEOUT: Duration = Duration::from_secs(60);

struct Program {
    id: String,
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    /// The fields of its last line, except for the validity.
    held: BTreeMap<String, String>,
    valid_until: Instant,
}

impl Program {
    fn start(path: &Path, port: usize, members: &[String]) -> std::io::Result<Program> {
        let id = path.file_name().expect("a name").to_string_lossy().into_owned();
        let mut command = Command::new(path);
        command.arg(&id).arg(port.to_string()).args(members).stdout(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn()?;
        let lines = BufReader::new(child.stdout.take().expect("piped")).lines();
        Ok(Program { id, child, lines, held: BTreeMap::new(), valid_until: Instant::now() })
    }

    /// Reads the output for `length`. Returns whether the program has held the same things without a lapse.
    async fn keeps_all(&mut self, length: Duration) -> bool {
        let end = Instant::now() + length;
        let mut has_kept = true;
        while Instant::now() < end {
            let line = timeout(TIMEOUT, self.lines.next_line()).await.expect("a renewal").expect("text");
            let line = line.expect("the program runs");
            let fields = line.split(' ').filter_map(|field| field.split_once('='));
            let mut held: BTreeMap<String, String> =
                fields.map(|(name, value)| (name.into(), value.into())).collect();
            let valid_ms = held.remove("valid_ms").expect("a validity").parse().unwrap_or(0);
            has_kept &= held == self.held && Instant::now() < self.valid_until;
            self.held = held;
            self.valid_until = Instant::now() + Duration::from_millis(valid_ms);
        }
        has_kept
    }
}

async fn keep_all(programs: &mut [Program], length: Duration) -> bool {
    !join_all(programs.iter_mut().map(|program| program.keeps_all(length))).await.contains(&false)
}

/// Waits until the programs share all shards and the lock, and agree on a key's holder.
async fn settle(programs: &mut [Program]) {
    let settling = async {
        loop {
            let is_calm = keep_all(programs, Duration::from_secs(1)).await;
            let field = |name| programs.iter().map(move |program| &program.held[name]);
            let shards: Vec<u32> = field("shards").map(|count| count.parse().expect("a number")).collect();
            let is_routed = programs.iter().any(|holder| field("customer-42").all(|id| *id == holder.id));
            let is_shared = shards.iter().sum::<u32>() == 64 && !shards.contains(&0);
            if is_calm && is_routed && is_shared && field("lock").filter(|token| *token != "0").count() == 1 {
                break;
            }
        }
    };
    timeout(TIMEOUT, settling).await.expect("the programs settle");
}

#[test]
#[ignore = "slow; needs QUORATE_STUBS, a directory that tests/third_party/grpc_stubs/build.sh has filled"]
fn programs_with_stubs_lose_nothing_while_members_fail() -> Result<(), Failure> {
    run_local(async {
        let directory = std::env::var("QUORATE_STUBS").expect("QUORATE_STUBS is set");
        let mut cluster = Cluster::start(Options::members(3).with_fault_injection()).await?;
        let first = cluster.leader().await?;
        // Each fault hits the member to which the previous one has sent the programs.
        let order = [first, first % 3 + 1, (first + 1) % 3 + 1];
        let members = order.map(|id| cluster.member(id).client.clone());
        let mut programs = Vec::new();
        for file in std::fs::read_dir(Path::new(&directory).join("bin"))? {
            programs.push(Program::start(&file?.path(), 9000 + programs.len(), &members)?);
        }
        settle(&mut programs).await;

        cluster.pause(order[0])?;
        assert!(keep_all(&mut programs, FAULT).await, "a member is frozen");
        cluster.resume(order[0])?;
        cluster.cut_off(order[1])?;
        assert!(keep_all(&mut programs, FAULT).await, "a member is cut off");
        cluster.heal()?;
        cluster.wait_all_ready().await?;
        cluster.kill(order[2])?;
        assert!(keep_all(&mut programs, FAULT).await, "a member is killed");

        // An outage that outlasts the leases.
        cluster.kill(order[0])?;
        tokio::time::sleep(FAULT).await;
        cluster.restart(order[0]).await?;
        let registry = Client::builder().endpoints(cluster.endpoints()).connect().await?.registry();
        while !programs.is_empty() {
            settle(&mut programs).await;
            let mut leaving = programs.remove(0);
            assert!(registry.deregister("orders", &leaving.id).await?);
            assert!(timeout(TIMEOUT, leaving.child.wait()).await.expect("it ends")?.success());
        }
        Ok(())
    })
}
