//! The CLI output and the log of a cluster that has lost its quorum.

use std::process::Command;

use jepsen_tests::cluster::{Binaries, Cluster, Options};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;

/// The CLI's exit code when the cluster is unavailable.
const UNAVAILABLE: i32 = 5;

#[test]
fn each_command_promptly_reports_the_missing_quorum() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = Cluster::start(Options::members(3)).await?;
        let leader = cluster.leader().await?;
        let left = cluster.ids().into_iter().find(|id| *id != leader).expect("the cluster has a follower");
        let others: Vec<u64> = cluster.ids().into_iter().filter(|id| *id != left).collect();
        for member in &others {
            cluster.kill(*member)?;
        }
        let endpoint = cluster.member(left).client.clone();
        let quorate = |arguments: &[&str]| -> Result<(Option<i32>, String), Failure> {
            let mut command = Command::new(Binaries::find()?.quorate);
            let output =
                command.args(["--timeout", "6s", "--endpoints", &endpoint]).args(arguments).output()?;
            let printed = [output.stdout, output.stderr].concat();
            Ok((output.status.code(), String::from_utf8_lossy(&printed).into_owned()))
        };
        for command in [["cluster", "remove"].as_slice(), &["cluster", "transfer"], &["cluster", "digest"]] {
            let member = others[0].to_string();
            let arguments = match command {
                [_, "digest"] => command.to_vec(),
                _ => [command, &[&member]].concat(),
            };
            let (code, printed) = quorate(&arguments)?;
            assert_eq!(code, Some(UNAVAILABLE), "{arguments:?}: {printed}");
            assert!(printed.contains("no quorum"), "{arguments:?}: {printed}");
        }
        let (code, printed) = quorate(&["cluster", "status"])?;
        assert_eq!(code, Some(0), "{printed}");
        assert!(printed.contains("none: 1 of 3 voters are reachable"), "{printed}");
        assert!(!printed.contains("leads"), "the status must not report a leader: {printed}");
        // From here, a firewall that resets connections to a running leader looks the same.
        let (code, printed) = quorate(&["cluster", "can-stop", &leader.to_string()])?;
        assert!(code == Some(1) && printed.contains("no quorum"), "{printed}");
        // The loss of quorum is logged once, not on every retry.
        let log = std::fs::read_to_string(&cluster.member(left).log)?;
        let (_, since_start) = log.split_once("member started").expect("the member logged its start");
        let warnings: Vec<&str> = since_start.lines().filter(|line| line.contains(" WARN ")).collect();
        assert!(matches!(warnings[..], [only] if only.contains("no quorum")), "{warnings:#?}");
        Ok(())
    })
}

#[test]
fn a_member_that_restarts_alone_rejects_a_token_that_expired_while_it_was_down() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = Cluster::start(Options { faults: true, ..Options::members(3) }).await?;
        let socket = format!("unix:{}/admin.sock", cluster.member(1).data_dir.display());
        let create = |ttl| -> Result<String, Failure> {
            let arguments = ["--endpoints", &socket, "token", "create", ttl, "--ttl", ttl];
            let created = Command::new(Binaries::find()?.quorate).args(arguments).output()?;
            assert!(created.status.success(), "{created:?}");
            Ok(String::from_utf8_lossy(&created.stdout).trim().into())
        };
        let (expired, valid) = (create("1h")?, create("3h")?);
        // Later entries record that these are committed. Replaying them after a crash sets cluster time back.
        create("4h")?;
        create("5h")?;
        for id in cluster.ids() {
            cluster.kill(id)?;
        }
        cluster.faults(1)?.jump(2 * 3600)?;
        cluster.launch(1)?;
        let accepted = cluster.quorate(&["--timeout", "60s", "--auth", &valid, "cluster", "status"]).await?;
        assert!(accepted.status.success(), "{accepted:?}");
        // Without a quorum, a member reports every token that it cannot accept as an outage.
        let rejected = cluster.quorate(&["--auth", &expired, "cluster", "status"]).await?;
        assert_eq!(rejected.status.code(), Some(UNAVAILABLE), "{rejected:?}");
        Ok(())
    })
}
