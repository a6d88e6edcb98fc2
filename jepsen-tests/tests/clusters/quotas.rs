//! Tests that a watch or a service registration that is denied for lack of permission does not count against
//! any quota.

use std::process::Command;

use jepsen_tests::cluster::{Binaries, Cluster, Options};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;
use quorate::{Client, ErrorKind};

use crate::cli::{expect, printed};

/// Runs commands as the superuser, on the first member's admin socket.
fn administer(cluster: &Cluster, commands: &[&str]) -> Result<(), Failure> {
    let socket = format!("unix:{}", cluster.member(1).data_dir.join("admin.sock").display());
    for command in commands {
        let mut admin = Command::new(Binaries::find()?.quorate);
        let output = admin.args(["--endpoints", &socket]).args(command.split(' ')).output()?;
        assert!(output.status.success(), "{command}: {}", printed(&output));
    }
    Ok(())
}

#[test]
fn denied_watches_and_registrations_are_not_charged() -> Result<(), Failure> {
    run_local(async {
        let cluster = Cluster::start(Options::members(1)).await?;
        administer(
            &cluster,
            &[
                "create --parents /shop/inner",
                "role grant shop digest:ann:secret",
                "role allow shop cdrw /shop",
                "role allow shop cdrw /quorate/registry",
                "quota set /shop --watches 2",
                "quota set /shop/inner --watches 5",
            ],
        )?;
        let connect = || Client::builder().endpoints(cluster.endpoints());
        let (stranger, owner) =
            (connect().connect().await?, connect().auth("digest", "ann:secret").connect().await?);
        assert_eq!(stranger.watch("/shop/a").await.err().map(|error| error.kind()), Some(ErrorKind::NoAuth));
        assert_eq!(
            stranger.exists("/shop/b").and_watch().await.err().map(|error| error.kind()),
            Some(ErrorKind::NoAuth)
        );
        let _watches = (owner.watch("/shop/inner/a").await?, owner.watch("/shop/inner/b").await?);
        let third = owner.watch("/shop/inner/c").await.err().map(|error| error.kind());
        assert_eq!(third, Some(ErrorKind::QuotaExceeded), "a deeper quota does not lift its parent's");

        let register = "service register web one --address 10.0.0.1 --port 80 --persistent";
        // An instance may register 20 times in ten seconds. If these counted, the owner would be throttled.
        for _ in 0..20 {
            expect(&cluster, 6, register).await;
        }
        expect(&cluster, 0, &format!("--auth digest:ann:secret --timeout 2s {register}")).await;
        Ok(())
    })
}
