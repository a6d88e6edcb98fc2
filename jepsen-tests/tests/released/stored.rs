//! Starts the current build on each release's data directories and snapshot files, and checks that it behaves
//! as the release did.

use std::collections::HashMap;
use std::process::Command;

use jepsen_tests::cluster::{Binaries, Cluster, Options};
use jepsen_tests::run::RunError;
use jepsen_tests::run_local;

use super::exceptions::assert_compatible;
use super::recording::replay;
use super::{RELEASES, released};

fn succeed(command: &mut Command) {
    let output = command.output().expect("the command starts");
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// For each earlier release, starts the current server on a data directory that `fill` has prepared. Then
/// replays CLI commands that were recorded with that release, and asserts that the output is compatible.
/// `topic` is the name of the recording.
fn check(topic: &str, fill: impl Fn(&str, &Cluster)) -> Result<(), RunError> {
    for release in RELEASES {
        run_local::<_, RunError>(async {
            let mut cluster = Cluster::prepare(Options::members(1))?;
            fill(release, &cluster);
            cluster.restart(1).await?;
            let quorate = Binaries::find()?.quorate;
            let incompatibilities =
                replay(release, topic, &quorate, &cluster.member(1).client, &HashMap::new());
            assert_eq!(cluster.panics(), [""; 0]);
            assert_compatible(release, topic, &incompatibilities);
            Ok(())
        })?;
    }
    Ok(())
}

fn unpack(release: &str, member: &str, cluster: &Cluster) {
    let data = &cluster.member(1).data_dir;
    std::fs::create_dir_all(data).expect("the data directory can be created");
    let archive = released(release, "members.tar.gz");
    succeed(
        Command::new("tar")
            .arg("-xzf")
            .arg(archive)
            .arg("-C")
            .arg(data)
            .args(["--strip-components=1", member]),
    );
}

#[test]
fn the_data_of_a_stopped_released_member_is_usable() -> Result<(), RunError> {
    check("stopped", |release, cluster| unpack(release, "stopped", cluster))
}

#[test]
fn the_data_of_a_killed_released_member_is_usable() -> Result<(), RunError> {
    check("killed", |release, cluster| unpack(release, "killed", cluster))
}

#[test]
fn a_released_snapshot_restores_completely() -> Result<(), RunError> {
    check("restored", |release, cluster| {
        let mut restore = Command::new(Binaries::find().expect("the binaries are built").quorated);
        restore.args(["restore", "--member-id", "1", "--snapshot"]).arg(released(release, "snapshot"));
        succeed(restore.arg("--data-dir").arg(&cluster.member(1).data_dir));
    })
}
