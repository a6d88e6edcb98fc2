//! A start that is refused, or that waits for files, leaves every byte of the data directory as it was.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use jepsen_tests::cluster::{Cluster, Options};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;

use crate::fencing::copy_directory;
use crate::repair::{SEGMENT, TIMEOUT, corrupt, file, refusal, start, wait_for_status, write_until_purged};
use crate::verify::quorated;

/// Changes a data directory. The second argument is another member's directory.
type Change = fn(&Path, &Path) -> io::Result<()>;

/// Returns every file's bytes, and `None` for every directory.
pub fn contents(directory: &Path) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
    let mut all = BTreeMap::new();
    for path in fs::read_dir(directory).expect("a directory").map(|entry| entry.expect("an entry").path()) {
        if path.is_dir() {
            all.extend(contents(&path));
        }
        all.insert(path.clone(), fs::read(&path).ok());
    }
    all
}

/// Fails with the paths that differ from `before`.
pub fn assert_unchanged(directory: &Path, before: &BTreeMap<PathBuf, Option<Vec<u8>>>, case: &str) {
    let after = contents(directory);
    let changed: Vec<_> =
        before.keys().chain(after.keys()).filter(|path| before.get(*path) != after.get(*path)).collect();
    assert!(changed.is_empty(), "{case}: {changed:?}");
}

/// Stops a cluster whose member 3 needs its checkpoint, and has everything that a start cleans up after a crash.
async fn crashed_cluster() -> Result<Cluster, Failure> {
    let options = Options::members(3).flag("--checkpoint-seconds", 1).flag("--cluster-name", "first");
    let mut cluster = start(options).await?;
    write_until_purged(&cluster, 3).await;
    cluster.ids().into_iter().try_for_each(|id| cluster.kill(id))?;
    let data = &cluster.member(3).data_dir;
    let end = fs::read(data.join(SEGMENT))?.iter().rposition(|byte| *byte != 0).expect("a batch");
    fs::File::options()
        .write(true)
        .open(data.join(SEGMENT))?
        .write_all_at(b"torn", (end as u64 + 1).next_multiple_of(8))?;
    for leftover in ["checkpoint/checkpoint-0000000099", "unfinished-restore"] {
        fs::create_dir(data.join(leftover))?;
    }
    for leftover in ["snapshots/snapshot.qsnap.tmp", "checkpoint/checkpoint-run-0099.qrun"] {
        fs::write(data.join(leftover), "unfinished")?;
    }
    copy_directory(data, &cluster.base_dir().join("original"));
    Ok(cluster)
}

/// Gives member 3 its original directory with `change`, and returns the contents.
fn prepare(cluster: &Cluster, change: Change) -> io::Result<BTreeMap<PathBuf, Option<Vec<u8>>>> {
    let data = &cluster.member(3).data_dir;
    fs::remove_dir_all(data)?;
    copy_directory(&cluster.base_dir().join("original"), data);
    change(data, &cluster.member(2).data_dir)?;
    Ok(contents(data))
}

fn replace(directory: &Path, with: &Path) -> io::Result<()> {
    fs::remove_dir_all(directory).map(|()| copy_directory(with, directory))
}

/// Writes a text file of the data directory, with its checksum.
fn write_with_sum(path: PathBuf, body: &str) -> io::Result<()> {
    fs::write(path, format!("{body}sum {:08x}\n", crc32fast::hash(body.as_bytes())))
}

fn record_repairs(data: &Path, count: usize) -> io::Result<()> {
    let now = std::time::UNIX_EPOCH.elapsed().expect("after 1970").as_millis();
    fs::write(data.join("repairs"), format!("{now} damage\n").repeat(count))
}

pub fn sled_file(data: &Path, name: &str) -> io::Result<PathBuf> {
    let current = fs::read_to_string(data.join("checkpoint/CURRENT"))?;
    Ok(data.join("checkpoint").join(current.split(' ').next().expect("a name")).join(name))
}

fn without_vote(data: &Path, damaged: &Path) -> io::Result<()> {
    corrupt(&data.join("log.vote")).and_then(|()| corrupt(damaged))
}

/// Sets the format version in the first bytes of a file whose checksum follows `length` bytes.
fn write_newer_format(path: PathBuf, mut bytes: Vec<u8>, version_at: usize, length: usize) -> io::Result<()> {
    bytes[version_at] = 99;
    let sum = crc32fast::hash(&bytes[..length]);
    bytes[length..length + 4].copy_from_slice(&sum.to_le_bytes());
    fs::write(path, bytes)
}

#[test]
fn a_refused_start_changes_nothing() -> Result<(), Failure> {
    let reasons: [(&str, Change); 14] = [
        ("belongs to member 2", |data, other| replace(data, other)),
        ("founding: line", |data, _| corrupt(&data.join("founding"))),
        ("has not finished", |data, _| {
            ["founding", "log/OWNER"].iter().try_for_each(|name| fs::remove_file(data.join(name)))
        }),
        (r#""notes.txt") and lacks the file "founding", so it is not a valid data directory"#, |data, _| {
            fs::remove_dir_all(data)?;
            fs::create_dir(data).and_then(|()| fs::write(data.join("notes.txt"), "not a member's"))
        }),
        ("starts is damaged", |data, _| corrupt(&data.join("starts"))),
        ("cluster replace 3 <NEW ID>", |data, _| {
            write_with_sum(data.join("starts"), "quorate starts 1\nturned-back 9\n")
        }),
        ("has lost acknowledged writes", |data, _| fs::write(data.join("lost-writes"), "evidence")),
        ("4 times", |data, _| record_repairs(data, 4)),
        ("4 times", |data, _| record_repairs(data, 3).and_then(|()| corrupt(&data.join(SEGMENT)))),
        ("4 times", |data, _| record_repairs(data, 3).and_then(|()| corrupt(&data.join("log.vote")))),
        ("segment header is invalid", |data, _| without_vote(data, &data.join(SEGMENT))),
        ("checkpoint-0", |data, _| without_vote(data, &sled_file(data, "conf")?)),
        ("log format 99", |data, _| {
            write_newer_format(data.join(SEGMENT), fs::read(data.join(SEGMENT))?, 8, 60)
        }),
        ("has format 99", |data, _| write_newer_format(data.join("checkpoint/MANIFEST"), vec![0; 8], 0, 4)),
    ];
    run_local(async {
        let mut cluster = crashed_cluster().await?;
        let data = file(&cluster, 3, "");
        for (reason, change) in reasons {
            let before = prepare(&cluster, change)?;
            let message = refusal(&mut cluster, 3).await?;
            assert!(message.contains(reason), "{reason}: {message}");
            assert_unchanged(&data, &before, reason);
        }

        let before = prepare(&cluster, |_, _| Ok(()))?;
        let lock = fs::File::open(data.join("LOCK"))?;
        lock.lock()?;
        assert!(refusal(&mut cluster, 3).await?.contains("is in use"));
        drop(lock);
        cluster.set_flag("--cluster-name", "another");
        assert!(refusal(&mut cluster, 3).await?.contains("another cluster"));
        assert_unchanged(&data, &before, "a directory in use, or of another cluster");
        Ok(())
    })
}

#[test]
fn a_member_that_waits_for_its_files_changes_nothing() -> Result<(), Failure> {
    let faults: [(&str, Change); 9] = [
        ("log is missing", |data, _| fs::remove_dir_all(data.join("log"))),
        ("there is no checkpoint", |data, _| fs::remove_dir_all(data.join("checkpoint"))),
        ("CURRENT file is missing", |data, _| fs::remove_file(data.join("checkpoint/CURRENT"))),
        ("log.synced is missing", |data, _| {
            ["log.synced", "log.vote"].iter().try_for_each(|name| fs::remove_file(data.join(name)))
        }),
        ("founding is missing", |data, _| fs::remove_file(data.join("founding"))),
        ("starts is missing", |data, _| fs::remove_file(data.join("starts"))),
        ("another data directory", |data, other| replace(&data.join("log"), &other.join("log"))),
        ("segment header is invalid", |data, _| corrupt(&data.join(SEGMENT))),
        ("checkpoint-0", |data, _| fs::write(sled_file(data, "db")?, [7; 100_000])),
    ];
    run_local(async {
        let mut cluster = crashed_cluster().await?;
        for (fault, change) in faults {
            let before = prepare(&cluster, change)?;
            let data = file(&cluster, 3, "");
            let verified = quorated(&["verify", "--data-dir"], &data)?.output()?;
            assert_eq!(verified.status.code(), Some(3), "{fault}: {verified:?}");
            quorated(&["recover", "--dry-run", "--from"], &data)?.output()?;
            quorated(&["check", "--member-id=3", "--data-dir"], &data)?.output()?;
            cluster.launch(3)?;
            wait_for_status(&cluster, 3, fault).await;
            assert!(cluster.terminate(3, TIMEOUT).await?.success(), "{fault}");
            assert_unchanged(&data, &before, fault);
        }
        Ok(())
    })
}
