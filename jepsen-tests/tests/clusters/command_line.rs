//! The CLI as scripts use it: input files in various encodings, machine-readable output, and restarts after a
//! kill.

use std::io::Write;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use jepsen_tests::cluster::{Binaries, Cluster, Options};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;
use quorate::Client;

use crate::relay::relay;
use crate::repair::file;
use crate::support::wait_until;

/// The timeout for every wait in these tests.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Encodes a text as a particular editor would save it.
type Save = fn(&str) -> Vec<u8>;
/// The maximum number of nodes that one transaction deletes.
const ATOMIC_DELETE_MAX: usize = 100_000;

fn command(cluster: &Cluster, arguments: &[&str]) -> Result<Command, Failure> {
    let mut command = Command::new(Binaries::find()?.quorate);
    command.args(["--endpoints", &cluster.endpoints().join(",")]).args(arguments);
    Ok(command)
}

fn quorate(cluster: &Cluster, arguments: &[&str], input: &[u8]) -> Result<Output, Failure> {
    let mut command = command(cluster, arguments)?;
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    // Ignore write errors: the command may exit before it has read its input.
    let _ = child.stdin.take().map(|mut stdin| stdin.write_all(input));
    Ok(child.wait_with_output()?)
}

#[test]
fn bytes_and_files_pass_unchanged() -> Result<(), Failure> {
    run_local(async {
        let cluster = Cluster::start(Options::members(1)).await?;
        let client = Client::builder().endpoints(cluster.endpoints()).connect().await?;
        let bytes: Vec<u8> = (0..=255).chain(*b"\n\n").collect();
        client.create("/bytes", bytes.clone()).await?;
        assert_eq!(quorate(&cluster, &["get", "/bytes"], b"")?.stdout, bytes);

        let text = "# two nodes\ncreate /NAME ä\ncreate /NAME/below\n";
        let saved: [(&str, Save); 5] = [
            ("plain", |text| text.into()),
            ("marked", |text| format!("\u{feff}{text}").into()),
            ("windows", |text| text.replace('\n', "\r\n").into()),
            ("old-mac", |text| text.replace('\n', "\r").into()),
            ("utf-16", |text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()),
        ];
        for (name, save) in saved {
            let text = text.replace("NAME", name);
            let done = quorate(&cluster, &["txn", "-"], &save(&text))?;
            assert!(done.status.success(), "{name}: {}", String::from_utf8_lossy(&done.stderr));
            let node = client.get(&format!("/{name}")).await?;
            assert_eq!(node.data.as_deref(), Some("ä".as_bytes()), "{name}");
            client.get(&format!("/{name}/below")).await?;
            let shell = quorate(&cluster, &["shell"], &save(&format!("delete -r /{name}\n")))?;
            assert!(shell.status.success(), "{name}: {}", String::from_utf8_lossy(&shell.stderr));
            assert!(client.exists(&format!("/{name}")).await?.is_none(), "{name}");
        }
        let empty = quorate(&cluster, &["txn", "-"], b"# nothing\n")?;
        assert_eq!(empty.status.code(), Some(2), "{}", String::from_utf8_lossy(&empty.stderr));
        let wrong = quorate(&cluster, &["-o", "json", "get"], b"")?;
        let printed: serde_json::Value =
            serde_json::from_slice(&wrong.stderr).expect("usage errors are printed as JSON");
        assert_eq!(printed["error"]["kind"], "usage");
        Ok(())
    })
}

#[test]
#[ignore = "slow"]
fn a_subtree_too_large_for_one_transaction_is_deleted_in_batches() -> Result<(), Failure> {
    run_local(async {
        let cluster = Cluster::start(Options::members(1)).await?;
        let client = Client::builder().endpoints(cluster.endpoints()).connect().await?;
        client.create("/big", "").await?;
        client.create("/big/deep", "").await?;
        for part in 0..=ATOMIC_DELETE_MAX / 10_000 {
            let mut transaction = client.transaction();
            for number in 0..10_000 {
                transaction = transaction.create(&format!("/big/deep/{part}-{number}"), "");
            }
            transaction.await?;
        }
        let limited = quorate(&cluster, &["delete", "-r", "--limit", "1000", "/big"], b"")?;
        assert_eq!(limited.status.code(), Some(1), "{}", String::from_utf8_lossy(&limited.stderr));
        let deleted = quorate(&cluster, &["delete", "-r", "/big"], b"")?;
        assert!(deleted.status.success(), "{}", String::from_utf8_lossy(&deleted.stderr));
        assert!(client.exists("/big").await?.is_none());
        Ok(())
    })
}

#[test]
fn a_restarted_instance_waits_for_its_old_registration_to_expire() -> Result<(), Failure> {
    run_local(async {
        let cluster = Cluster::start(Options::members(1)).await?;
        let client = Client::builder().endpoints(cluster.endpoints()).connect().await?;
        let register = ["service", "register", "orders", "a", "--port", "80", "--ttl", "4s"];
        let registered = async |than: u64| {
            let started = Instant::now();
            loop {
                let service = client.registry().service("orders").await?;
                match service.entry("a").map(|entry| entry.registered.0).filter(|zxid| *zxid > than) {
                    Some(zxid) => return Ok::<u64, Failure>(zxid),
                    None => assert!(started.elapsed() < TIMEOUT, "the instance was not registered"),
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        let mut first = command(&cluster, &register)?.stdout(Stdio::null()).spawn()?;
        let before = registered(0).await?;
        first.kill()?;
        first.wait()?;
        let mut second = command(&cluster, &register)?.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        let again = registered(before).await;
        second.kill()?;
        second.wait()?;
        again.map(drop)
    })
}

#[test]
fn a_snapshot_may_start_later_than_the_request_timeout() -> Result<(), Failure> {
    run_local(async {
        let cluster = Cluster::start(Options::members(1)).await?;
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        let slow = listener.local_addr()?.to_string();
        let relaying = relay(listener, cluster.member(1).client.clone(), Duration::from_secs(2));
        let directory = tempfile::tempdir()?;
        let file = directory.path().join("snapshot").display().to_string();
        let run = |arguments: Vec<String>| {
            let slow = slow.clone();
            tokio::task::spawn_blocking(move || {
                let mut command = Command::new(Binaries::find()?.quorate);
                command.args(["--endpoints", &slow, "--timeout", "1s"]).args(arguments);
                Ok::<Output, Failure>(command.output()?)
            })
        };
        let ended = |error: tokio::task::JoinError| Failure::Broken(error.to_string());
        let read = run(vec!["get".into(), "/".into()]).await.map_err(ended)??;
        assert_eq!(read.status.code(), Some(5), "{read:?}");
        let saved = run(vec!["snapshot".into(), "save".into(), file]).await.map_err(ended)??;
        assert!(saved.status.success(), "{saved:?}");
        relaying.abort();
        Ok(())
    })
}

#[test]
fn concurrent_changes_of_a_policy_all_apply() -> Result<(), Failure> {
    run_local(async {
        let cluster = Cluster::start(Options::members(1)).await?;
        let policy = |options: &[&str]| {
            command(&cluster, &[&["-o", "json", "service", "policy", "orders"], options].concat())
        };
        let settings = [
            ("eject-after", "ejected_after_failures"),
            ("ejected-max", "ejected_permille_max"),
            ("panic-threshold", "panic_permille"),
        ];
        for value in 101..121 {
            // In every other round, the changes race to create the policy.
            if value % 2 == 0 {
                assert!(policy(&["--remove"])?.output()?.status.success());
            }
            let mut running = Vec::new();
            for (option, _) in settings {
                running.push(policy(&[&format!("--{option}={value}")])?.stdout(Stdio::null()).spawn()?);
            }
            for mut change in running {
                assert!(change.wait()?.success());
            }
            let shown: serde_json::Value =
                serde_json::from_slice(&policy(&[])?.output()?.stdout).expect("JSON");
            assert_eq!(settings.map(|(_, field)| shown[field].as_u64()), [Some(value); 3]);
        }
        Ok(())
    })
}

#[test]
fn hints_point_at_the_log_while_a_first_start_waits() -> Result<(), Failure> {
    run_local(async {
        let mut cluster = Cluster::prepare(Options::members(3))?;
        cluster.launch(1)?;
        let program = Binaries::find()?.quorate;
        let status_error = |endpoint: &str| {
            let arguments = ["--endpoints", endpoint, "--timeout", "1s", "cluster", "status"];
            let output = Command::new(&program).args(arguments).output().expect("the CLI runs");
            String::from_utf8_lossy(&output.stderr).into_owned()
        };
        let mut error = String::new();
        wait_until("the member waits for its peers", async || {
            error = status_error(&cluster.member(1).client);
            error.contains("waiting for member 2")
        })
        .await;
        assert!(error.contains("their logs") && !error.contains("cluster status"), "{error}");
        let error = status_error(&format!("unix:{}", file(&cluster, 1, "admin.sock").display()));
        assert!(error.contains("has finished starting"), "{error}");
        Ok(())
    })
}

#[test]
fn the_error_for_a_compressed_snapshot_names_the_cause() -> Result<(), Failure> {
    run_local(async {
        let cluster = Cluster::start(Options::members(1)).await?;
        let snapshot = cluster.base_dir().join("snapshot").display().to_string();
        assert!(quorate(&cluster, &["snapshot", "save", &snapshot], b"")?.status.success());
        assert!(Command::new("gzip").arg(&snapshot).status()?.success());
        let output = quorate(&cluster, &["snapshot", "inspect", &format!("{snapshot}.gz")], b"")?;
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains("decompress it"), "{error}");
        Ok(())
    })
}

#[test]
fn restoring_a_directory_as_a_snapshot_points_at_backup_restore() -> Result<(), Failure> {
    let backup = tempfile::tempdir()?;
    let data_dir = tempfile::tempdir()?;
    let mut restore = Command::new(Binaries::find()?.quorated);
    restore.args(["restore", "--member-id", "1", "--data-dir"]).arg(data_dir.path());
    let output = restore.arg("--snapshot").arg(backup.path()).output()?;
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains("quorate backup restore"), "{error}");
    assert!(!error.contains("the new cluster"), "nothing was restored: {error}");
    Ok(())
}
