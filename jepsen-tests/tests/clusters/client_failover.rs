//! The CLI and the SDK survive frozen endpoints, outages and pauses.

use std::fs::File;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use jepsen_tests::cluster::{Binaries, Cluster, NetworkConditions, Options};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;
use quorate::Client;
use quorate::registry::{Entry, Mode};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::spawn_local;
use tokio::time::sleep;

use crate::support::{Process, until};

/// The longest that a test waits for a condition.
const TIMEOUT: Duration = Duration::from_secs(60);
/// A shell command whose child process ignores SIGTERM and writes its process id to the file `pid`.
const STUBBORN: &str = "sh -c 'trap \"\" TERM; echo $$ >pid; while :; do sleep 1; done' & wait";

/// A `quorate` process with its own working directory. It is killed on drop.
struct Cli {
    process: Process,
    directory: TempDir,
}

impl Cli {
    fn start(endpoints: &[String], line: &str) -> Result<Cli, Failure> {
        Cli::start_with(endpoints, line, &[])
    }

    fn start_with(endpoints: &[String], line: &str, more: &[&str]) -> Result<Cli, Failure> {
        let directory = tempfile::tempdir()?;
        let child = Command::new(std::path::absolute(Binaries::find()?.quorate)?)
            .args(["--endpoints", &endpoints.join(",")])
            .args(line.split(' '))
            .args(more)
            .current_dir(directory.path())
            .stdin(Stdio::null())
            .stdout(File::create(directory.path().join("stdout"))?)
            .stderr(File::create(directory.path().join("stderr"))?)
            .spawn()?;
        Ok(Cli { process: Process(child), directory })
    }

    fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.directory.path().join(file)).unwrap_or_default()
    }

    async fn prints(&self, file: &str, text: &str) {
        let started = Instant::now();
        while !self.read(file).contains(text) {
            assert!(
                started.elapsed() < TIMEOUT,
                "the command did not print {text:?}: {}{}",
                self.read("stdout"),
                self.read("stderr")
            );
            sleep(Duration::from_millis(20)).await;
        }
    }

    async fn exit(&mut self) -> ExitStatus {
        until("the command exits", async || {
            self.process.0.try_wait().expect("the child process can be polled")
        })
        .await
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process.0), signal).expect("the child process can be signalled");
    }
}

/// Runs a command that must succeed.
async fn run(endpoints: &[String], line: &str) -> Result<Cli, Failure> {
    let mut cli = Cli::start(endpoints, line)?;
    assert!(cli.exit().await.success(), "{line}: {}", cli.read("stderr"));
    Ok(cli)
}

async fn connect(endpoints: &[String]) -> Result<Client, Failure> {
    Ok(Client::builder().endpoints(endpoints).session_timeout(Duration::from_secs(40)).connect().await?)
}

async fn instance(client: &Client, id: &str) -> Option<Entry> {
    let service = client.registry().service("web").await.expect("the cluster is up");
    service.entry(id).map(|entry| Entry::clone(entry))
}

fn json(cli: &Cli) -> serde_json::Value {
    serde_json::from_str(&cli.read("stdout")).expect("stdout is one JSON document")
}

#[test]
fn commands_streams_and_sessions_leave_a_frozen_member() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = Cluster::start(Options::members(3)).await?;
        let endpoints = cluster.endpoints();
        run(&endpoints, "create /a one").await?;
        let watch = Cli::start(&endpoints, "watch /a")?;
        let services = Cli::start(&endpoints, "service watch web")?;
        watch.prints("stderr", "watching").await;
        services.prints("stderr", "watching").await;
        let on_first = async || connect(&endpoints).await.ok().filter(|client| client.member_id().0 == 1);
        let client = until("a session is on member 1", on_first).await;

        cluster.pause(1)?;
        run(&endpoints, "set /a two").await?;
        run(&endpoints, "cluster status").await?;
        run(&endpoints, "lock /lock -- true").await?;
        run(&endpoints, "service register web a-1 --port 80 --persistent").await?;
        watch.prints("stdout", "two").await;
        services.prints("stdout", "a-1").await;
        assert_eq!(client.get("/a").await?.stat.version, 1, "the write took effect once");
        assert_ne!(client.member_id().0, 1);
        Ok(())
    })
}

#[test]
fn long_running_commands_survive_an_outage_that_outlasts_their_timeouts() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = Cluster::start(Options::members(1)).await?;
        let endpoints = cluster.endpoints();
        let start = |line: &str| Cli::start(&endpoints, &format!("--timeout 3s {line}"));
        let register = start("service register web a-1 --port 80 --ttl 4s")?;
        register.prints("stdout", "registered").await;
        let (watch, config) = (start("watch /a")?, start("config watch colour")?);
        let (services, backup) =
            (start("service watch web")?, start("backup run --to backup --every 100ms")?);
        for cli in [&watch, &config, &services] {
            cli.prints("stderr", "watching").await;
        }
        backup.prints("stdout", "snapshot").await;
        run(&endpoints, "service maintenance web a-1").await?;
        let before = instance(&connect(&endpoints).await?, "a-1").await.expect("the instance is registered");

        cluster.kill(1)?;
        // The outage lasts until the first command has timed out. The second command has a longer timeout, so
        // it is still waiting when the cluster recovers.
        let mut rejected = Cli::start(&endpoints, "--timeout 5s get /")?;
        let mut waiting = Cli::start(&endpoints, "--timeout 60s create /a back")?;
        assert_eq!(rejected.exit().await.code(), Some(5));
        cluster.restart(1).await?;

        assert!(waiting.exit().await.success(), "{}", waiting.read("stderr"));
        for cli in [&register, &watch, &config, &services, &backup] {
            cli.prints("stderr", "disconnected").await;
            cli.prints("stderr", "reconnected").await;
        }
        run(&endpoints, "config put colour green").await?;
        watch.prints("stdout", "back").await;
        config.prints("stdout", "green").await;
        register.prints("stderr", "registered again").await;
        let after =
            instance(&connect(&endpoints).await?, "a-1").await.expect("the instance is registered again");
        assert_ne!(after.owner, before.owner);
        assert_eq!(after.instance.mode, Mode::Maintenance);
        Ok(())
    })
}

#[test]
fn a_paused_registration_returns_unless_it_was_deregistered_or_its_id_is_taken() -> Result<(), Failure> {
    run_local(async {
        let cluster = Cluster::start(Options::members(1)).await?;
        let endpoints = cluster.endpoints();
        let client = connect(&endpoints).await?;
        let start =
            |id: &str| Cli::start(&endpoints, &format!("service register web {id} --port 80 --ttl 4s"));
        let all = [start("expired")?, start("removed")?, start("taken")?, start("running")?];
        for cli in &all {
            cli.prints("stdout", "registered").await;
        }
        let [expired, removed, taken, running] = &all;
        let removed_session = instance(&client, "removed").await.expect("the instance is registered").owner;
        for cli in [expired, removed, taken] {
            cli.signal(Signal::STOP);
        }
        run(&endpoints, "service maintenance web expired").await?;
        assert!(client.registry().deregister("web", "removed").await?);
        assert!(client.registry().deregister("web", "running").await?);
        for id in ["expired", "taken"] {
            until("the instance expires", async || instance(&client, id).await.is_none().then_some(())).await;
        }
        let is_over = async || {
            let sessions = client.sessions().await.ok()?;
            sessions.iter().all(|session| session.session != removed_session).then_some(())
        };
        until("the session of the removed instance expires", is_over).await;
        let mut other = Cli::start(&endpoints, "service register web taken --port 81")?;
        other.prints("stdout", "registered").await;
        let others = instance(&client, "taken").await.expect("the instance is registered").registered;
        for cli in [expired, removed, taken] {
            cli.signal(Signal::CONT);
        }

        expired.prints("stderr", "registered again").await;
        assert_eq!(
            instance(&client, "expired").await.expect("the instance is registered again").instance.mode,
            Mode::Maintenance
        );
        for (cli, id) in [(removed, "removed"), (running, "running")] {
            cli.prints("stderr", "was deregistered").await;
            assert!(instance(&client, id).await.is_none(), "{id}");
        }
        taken.prints("stderr", "another process").await;
        assert_eq!(
            instance(&client, "taken").await.expect("the other process stays registered").registered,
            others
        );
        other.signal(Signal::INT);
        assert_eq!(other.exit().await.signal(), Some(Signal::INT.as_raw()));
        taken.prints("stderr", "registered again").await;
        Ok(())
    })
}

#[cfg(target_os = "linux")]
#[test]
fn a_command_ends_before_its_lock_passes_on_when_quorate_is_killed_or_stopped() -> Result<(), Failure> {
    run_local(async {
        let cluster = Cluster::start(Options::members(1)).await?;
        let endpoints = cluster.endpoints();
        let mut pairs = Vec::new();
        for (command, signal) in
            [("lock /a", Signal::KILL), ("lock /b", Signal::STOP), ("elect /c", Signal::KILL)]
        {
            let line = format!("{command} --session-timeout 4s -- sh -c");
            let holder = Cli::start_with(&endpoints, &line, &[STUBBORN])?;
            holder.prints("pid", "\n").await;
            // The next holder's command fails if the previous holder's child process still exists and is not
            // a zombie.
            let check = format!("! grep -s '^State:.[^Z]' /proc/{}/status", holder.read("pid").trim());
            let next = Cli::start_with(&endpoints, &line, &[&check])?;
            holder.signal(signal);
            pairs.push((holder, next));
        }
        for (_, next) in &mut pairs {
            assert!(
                next.exit().await.success(),
                "both commands ran at the same time: {}{}",
                next.read("stdout"),
                next.read("stderr")
            );
        }
        let (stopped, _) = &mut pairs[1];
        stopped.signal(Signal::CONT);
        assert_eq!(stopped.exit().await.code(), Some(5));
        Ok(())
    })
}

#[test]
fn a_command_keeps_its_lock_while_the_leader_is_frozen() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = Cluster::start(Options::members(3)).await?;
        let script = "echo >started; while [ ! -e done ]; do sleep 0.1; done";
        let mut holder = Cli::start_with(&cluster.endpoints(), "lock /lock -- sh -c", &[script])?;
        holder.prints("started", "\n").await;
        let leader = cluster.leader().await?;
        cluster.pause(leader)?;
        // The contender waits for longer than the holder's session would last without heartbeats.
        let mut contender = Cli::start(&cluster.endpoints(), "lock /lock --wait 10s -- true")?;
        assert_eq!(contender.exit().await.code(), Some(4), "{}", holder.read("stderr"));
        File::create(holder.directory.path().join("done"))?;
        assert!(holder.exit().await.success(), "{}", holder.read("stderr"));
        Ok(())
    })
}

#[test]
fn snapshots_and_backups_leave_a_cut_off_member_or_report_the_age() -> Result<(), Failure> {
    run_local(async {
        let cluster = Cluster::start(Options::members(3).with_fault_injection()).await?;
        let endpoints = cluster.endpoints();
        let backup = Cli::start(&endpoints, "backup run --to backup --every 100ms")?;
        backup.prints("stdout", "snapshot").await;
        for other in [2, 3] {
            cluster.network()?.set(1, other, NetworkConditions::cut());
            cluster.network()?.set(other, 1, NetworkConditions::cut());
        }
        let zxid = connect(&endpoints[1..]).await?.create("/after", "").await?.stat.czxid.0;

        let current = json(&run(&endpoints, "-o json snapshot save file").await?);
        assert!(current["zxid"].as_u64() >= Some(zxid), "{current}");
        assert_eq!(current["possibly_stale"], false);

        let mut rejected = Cli::start(&endpoints[..1], "--timeout 1s snapshot save file")?;
        assert_eq!(rejected.exit().await.code(), Some(5));
        assert!(rejected.read("stderr").contains("--consistency session"));

        let alone =
            run(&endpoints[..1], "--timeout 1s --consistency session -o json snapshot save file").await?;
        let stale = json(&alone);
        assert!(stale["zxid"].as_u64() < Some(zxid), "{stale}");
        assert_eq!(stale["possibly_stale"], true);
        assert!(stale["age_ms"].as_u64() > Some(0), "{stale}");
        assert!(alone.read("stderr").contains("may be stale"));

        let from = backup.directory.path().join("backup").display().to_string();
        let restore = format!("backup restore --from {from} --at {zxid} --snapshot file");
        let restored = async || Cli::start(&endpoints, &restore).ok()?.exit().await.success().then_some(());
        until("the backup has the write", restored).await;
        Ok(())
    })
}

#[test]
fn a_backup_leaves_a_frozen_member() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = Cluster::start(Options::members(3)).await?;
        let endpoints = cluster.endpoints();
        // Only member 1 can accept the backup's first connection.
        cluster.kill(3)?;
        let backup =
            Cli::start(&[&endpoints[..1], &endpoints[2..]].concat(), "backup run --to backup --every 100ms")?;
        backup.prints("stdout", "snapshot").await;
        cluster.restart(3).await?;
        cluster.pause(1)?;
        let zxid = connect(&endpoints[1..]).await?.create("/after", "").await?.stat.czxid.0;

        let from = backup.directory.path().join("backup").display().to_string();
        let restore = format!("backup restore --from {from} --at {zxid} --snapshot file");
        let restored = async || Cli::start(&endpoints, &restore).ok()?.exit().await.success().then_some(());
        until("the backup has the write", restored).await;
        Ok(())
    })
}

/// Copies a stream at about 100 KB per second.
async fn throttle(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> std::io::Result<()> {
    let mut buffer = [0; 5000];
    loop {
        match from.read(&mut buffer).await? {
            0 => return to.shutdown().await,
            bytes => to.write_all(&buffer[..bytes]).await?,
        }
        sleep(Duration::from_millis(50)).await;
    }
}

#[test]
fn a_transfer_that_makes_progress_outlasts_the_timeout() -> Result<(), Failure> {
    run_local(async {
        let cluster = Cluster::start(Options::members(1)).await?;
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let slow = [listener.local_addr()?.to_string()];
        let member = cluster.member(1).client.clone();
        // The proxy tasks need no cleanup: they end with the test's runtime.
        spawn_local(async move {
            while let (Ok((client, _)), Ok(member)) =
                (listener.accept().await, TcpStream::connect(&member).await)
            {
                let ((from_client, to_client), (from_member, to_member)) =
                    (client.into_split(), member.into_split());
                spawn_local(throttle(from_client, to_member));
                spawn_local(throttle(from_member, to_client));
            }
        });
        let data: String = std::iter::repeat_with(fastrand::alphanumeric).take(600_000).collect();
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(file.path(), &data)?;
        connect(&cluster.endpoints()).await?.create("/down", data.clone()).await?;

        let upload = format!("--timeout 3s create /up @{}", file.path().display());
        let (_, download, _) = tokio::try_join!(
            run(&slow, &upload),
            run(&slow, "--timeout 3s get /down"),
            run(&slow, "--timeout 3s snapshot save file"),
        )?;
        assert!(download.read("stdout") == data, "the data differs");
        Ok(())
    })
}
