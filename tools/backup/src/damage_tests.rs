//! A seeded property test that damages, removes, duplicates and reorders the files of a backup.
//!
//! If `backup verify` accepts the result, restoring any time that it lists as restorable must yield the state
//! that the cluster had at that time. If it rejects the result, it must name the damaged files and the time
//! ranges that can still be restored. A restore must never return a wrong state.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use bytes::Bytes;
use quorate_core::access::acl::AclEntry;
use quorate_core::id::Timestamp;
use quorate_core::operations::batch::BatchBuilder;
use quorate_core::operations::command::{Command, Create, EntryHeader, Operation, Origin};
use quorate_core::state::{Digest, State};
use quorate_core::text::human::hex;
use quorate_core::tree::znode::CreateMode;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::objects::{Archive, ClusterIds, Entries, EntriesMeta, Object};
use crate::partial_file::PartialFile;
use crate::ranges::{Range, describe, exact_time, ranges};
use crate::replay::rebuild;
use crate::restore_point::RestorePoint;
use crate::store::{Location, Store};
use crate::verify::verify;
use crate::{Silent, snapshot_file};

const SEEDS: u64 = 100;
/// The index of the last entry in each randomly generated log.
const LAST: u64 = 30;

/// A backup's files by name.
type Files = BTreeMap<String, Vec<u8>>;

struct Random {
    seed: u64,
    draws: u64,
}

impl Random {
    fn below(&mut self, bound: u64) -> u64 {
        self.draws += 1;
        xxh3_64_with_seed(&self.draws.to_le_bytes(), self.seed) % bound
    }

    fn name_in(&mut self, files: &Files) -> String {
        files.keys().nth(self.below(files.len() as u64) as usize).expect("the index is in range").clone()
    }
}

/// A cluster's state after one log entry.
struct Point {
    /// The entry's encoded commands, or `None` if it has no commands.
    payload: Option<Bytes>,
    zxid: u64,
    time_ms: i64,
    digest: Digest,
}

/// A cluster's log, and the backup that was taken of it.
struct History {
    ids: ClusterIds,
    points: BTreeMap<u64, Point>,
    files: Files,
}

impl History {
    /// Generates a random log and its backup from `seed`. Two histories with the same seed but different
    /// `entropy` have the same cluster id and file names, but different file contents.
    fn new(seed: u64, entropy: u8, scratch: &Path) -> History {
        let mut random = Random { seed, draws: 0 };
        let (mut state, mut points, mut files) = (State::new(), BTreeMap::new(), Files::new());
        let mut time = Timestamp(1_800_000_000_000);
        for index in 1..=LAST {
            time.0 += 1 + random.below(700) as i64;
            let operation = match index {
                1 => Some(Operation::Upgrade { cluster_version: 3, release: String::new(), cluster: 7 }),
                _ if random.below(8) == 0 => None,
                _ => {
                    let (path, acl) = (format!("/{}", random.below(20)), AclEntry::open());
                    Some(Operation::Create(Create { path, data: None, acl, mode: CreateMode::Persistent }))
                }
            };
            let payload = operation.map(|operation| {
                let header = EntryHeader { time, entropy: [entropy; 16] };
                let command = Command { origin: Origin::Internal, identities: [].into(), operation };
                state.apply(&header, &command);
                let mut batch = BatchBuilder::new(header);
                batch.push(&command.encoded());
                batch.finish()
            });
            let (zxid, time_ms) = (state.zxid().0, state.time().0);
            points.insert(index, Point { payload, zxid, time_ms, digest: state.digest() });
            if index == 3 || index > 3 && random.below(10) == 0 {
                let partial = PartialFile::create(&scratch.join("snapshot")).expect("created");
                snapshot_file::write(&state, index, &partial.file).expect("written");
                let name = Object::Snapshot { index, zxid, time_ms }.name();
                files.insert(name, std::fs::read(partial.path()).expect("readable"));
            }
        }
        let ids = ClusterIds::of_record(state.cluster()).expect("the cluster was upgraded");
        let mut history = History { ids, points, files };
        let mut first = 2;
        while first <= LAST {
            let last = LAST.min(first + random.below(5));
            history.add_segment(first, last, random.below(3) > 0);
            first = last + 1;
        }
        history
    }

    /// Archives the entries `first..=last`, and returns the file's name.
    fn add_segment(&mut self, first: u64, last: u64, has_digest: bool) -> String {
        let end = &self.points[&last];
        let digest = has_digest.then(|| hex(&end.digest.0.to_be_bytes()));
        let meta = EntriesMeta { cluster: self.ids.clone(), first, last, digest };
        let commands = self
            .points
            .range(first..=last)
            .filter_map(|(index, point)| Some((*index, point.payload.clone()?)));
        let name = Object::Entries { first, last, time_ms: end.time_ms }.name();
        self.files.entry(name.clone()).or_insert(Entries { meta, commands: commands.collect() }.encode());
        name
    }

    /// Applies one random fault to the backup `files`, such as a flipped bit or a missing file.
    ///
    /// `twin` is the backup of another cluster with the same cluster id. One kind of fault replaces a file
    /// with the file of the same name from `twin`.
    fn inject(&mut self, files: &mut Files, twin: &Files, random: &mut Random) {
        let (name, other) = (random.name_in(files), random.name_in(files));
        let mut bytes = files[&name].clone();
        let offset = random.below(bytes.len().max(1) as u64) as usize;
        let (name, bytes) = match random.below(8) {
            0 if !bytes.is_empty() => {
                bytes[offset] ^= 1 << random.below(8);
                (name, bytes)
            }
            1 => (name, bytes[..offset].to_vec()),
            // Two files trade names.
            2 => (name, files.insert(other, bytes).expect("the file exists")),
            // A copy replaces another file.
            3 => (other, bytes),
            // A copy claims a later position in the log.
            4 => match Object::parse(&name).expect("a backup file") {
                Object::Snapshot { index, zxid, time_ms } => {
                    (Object::Snapshot { index: index + 2, zxid, time_ms }.name(), bytes)
                }
                Object::Entries { first, last, time_ms } => {
                    (Object::Entries { first: first + 2, last: last + 2, time_ms }.name(), bytes)
                }
            },
            // Some entries are archived twice, as after a failover.
            5 => {
                let first = 2 + random.below(LAST - 1);
                let name = self.add_segment(first, LAST.min(first + random.below(8)), true);
                (name.clone(), self.files[&name].clone())
            }
            6 if twin.contains_key(&name) => (name.clone(), twin[&name].clone()),
            _ => {
                files.remove(&name);
                return;
            }
        };
        files.insert(name, bytes);
    }

    async fn store(&self, files: &Files, directory: &Path) -> Store {
        let archive = Archive { format: Archive::FORMAT, cluster: self.ids.clone() };
        let archive = (&Archive::NAME.to_owned(), &serde_json::to_vec(&archive).expect("plain data encodes"));
        for (name, bytes) in files.iter().chain([archive]) {
            std::fs::write(directory.join(name), bytes).expect("written");
        }
        Store::open(Location::Directory(directory.into()), Default::default())
            .await
            .expect("the backup opens")
    }

    /// Restores the backup to each log entry, by zxid and by time. Checks that the restore succeeds for every
    /// entry within `ranges`, and that no restore returns a wrong state.
    async fn check_restores(&self, store: &Store, ranges: &[Range], seed: u64) {
        let restore = async |point| rebuild(store, point, &Silent).await.map(|(replay, _)| replay.state);
        for (index, point) in &self.points {
            let is_listed = ranges.iter().any(|range| (range.first..=range.last).contains(index));
            for at in [RestorePoint::Zxid(point.zxid), RestorePoint::Time(point.time_ms)] {
                match restore(at).await {
                    Ok(state) => assert_eq!(state.digest(), point.digest, "seed {seed}, {at}"),
                    Err(failure) => assert!(!is_listed, "seed {seed}, {at}: {failure}"),
                }
            }
        }
    }
}

/// Checks that `backup restore --at` accepts the start and end time of each range as `backup list` prints
/// them, both with and without milliseconds.
async fn check_printed_times(store: &Store, ranges: &[Range], seed: u64) {
    for time in ranges.iter().flat_map(|range| [range.from_ms, range.to_ms]).map(exact_time) {
        for text in [&time[..], &time[..time.len() - ".000".len()]] {
            let restored = rebuild(store, text.parse().expect(text), &Silent).await;
            restored.unwrap_or_else(|failure| panic!("seed {seed}, {text}: {failure}"));
        }
    }
}

#[tokio::test]
async fn verify_checks_the_listed_ranges_or_names_what_is_damaged() {
    let (mut passed, mut failed) = (0, 0);
    for seed in 0..SEEDS {
        let directory = tempfile::tempdir().expect("a directory");
        let directory = directory.path();
        let (mut history, twin) = (History::new(seed, 1, directory), History::new(seed, 2, directory));
        let (mut files, mut random) = (history.files.clone(), Random { seed: !seed, draws: 0 });
        for _ in 0..seed % 4 {
            history.inject(&mut files, &twin.files, &mut random);
        }
        let bad: BTreeSet<String> =
            files.keys().filter(|name| history.files.get(*name) != files.get(*name)).cloned().collect();
        let store = history.store(&files, directory).await;
        let listed = ranges(&store.list().await.expect("listed"));
        let Ok(verified) = verify(&store, &Silent).await else {
            assert_eq!(listed, [], "seed {seed}: only a backup without a snapshot has no result");
            continue;
        };
        let named: BTreeSet<String> = verified.damage.iter().map(|damage| damage.object.name()).collect();
        assert_eq!(named, bad, "seed {seed}");
        history.check_restores(&store, &verified.ranges, seed).await;
        let newest = rebuild(&store, RestorePoint::Newest, &Silent).await;
        match verified.verdict() {
            Ok(()) => {
                passed += 1;
                check_printed_times(&store, &listed, seed).await;
                assert!(bad.is_empty() && verified.ranges == listed, "seed {seed}");
                let last = files.keys().filter_map(|name| Some(Object::parse(name)?.last())).max();
                let (replay, warnings) = newest.unwrap_or_else(|failure| panic!("seed {seed}: {failure}"));
                assert_eq!((Some(replay.index), warnings), (last, Vec::new()), "seed {seed}");
                assert_eq!(replay.state.digest(), history.points[&replay.index].digest, "seed {seed}");
            }
            Err(failure) => {
                failed += 1;
                let text = failure.to_string();
                assert!(bad.iter().all(|name| text.contains(name)), "seed {seed}: {text}");
                assert!(text.ends_with(&describe(&verified.ranges)), "seed {seed}: {text}");
                if bad.is_empty() {
                    assert!(text.contains("are missing between") && newest.is_err(), "seed {seed}: {text}");
                }
            }
        }
    }
    assert!(passed > SEEDS / 4 && failed > SEEDS / 4, "{passed} passed and {failed} failed");
}

#[tokio::test]
async fn a_restore_uses_an_older_snapshot_only_if_that_loses_nothing() {
    let directory = tempfile::tempdir().expect("a directory");
    let directory = directory.path();
    let snapshots =
        |files: &Files| files.keys().filter(|name| name.starts_with("snapshot")).cloned().collect::<Vec<_>>();
    let mut histories = (0..).map(|seed| History::new(seed, 1, directory));
    let history = histories.find(|history| snapshots(&history.files).len() == 2).expect("some seed has two");
    let (mut files, newest) = (history.files.clone(), snapshots(&history.files).remove(1));
    files.insert(newest.clone(), b"overwritten".to_vec());
    let store = history.store(&files, directory).await;
    let restore = async || rebuild(&store, RestorePoint::Newest, &Silent).await.expect("restored");

    let (replay, warnings) = restore().await;
    assert_eq!(replay.state.digest(), history.points[&LAST].digest);
    assert!(warnings[0].contains(&newest) && warnings[1].starts_with("still restorable"), "{warnings:?}");

    for name in files.keys().filter(|name| name.starts_with("entries")) {
        std::fs::remove_file(directory.join(name)).expect("removed");
    }
    let failure = rebuild(&store, RestorePoint::Newest, &Silent).await.expect_err("the latest point is lost");
    assert!(failure.to_string().contains("still restorable"), "{failure}");
}

#[tokio::test]
async fn a_damaged_file_of_the_same_name_does_not_count_as_stored() {
    let directory = tempfile::tempdir().expect("a directory");
    let history = History::new(0, 1, directory.path());
    let store = history.store(&history.files, directory.path()).await;
    for (name, bytes) in &history.files {
        let (object, path) = (Object::parse(name).expect("a backup file"), directory.path().join(name));
        if object.is_snapshot() {
            std::fs::write(&path, "damaged").expect("written");
            let mut partial = store.begin().expect("created");
            partial.append(bytes).expect("written");
            store.finish(partial, &object).await.expect("stored");
            assert_eq!(std::fs::read(path).expect("readable"), *bytes);
        } else {
            let mut entries = Entries::read(std::fs::File::open(&path)).expect("intact");
            entries.meta.digest = None;
            store.put_segment(&object, &entries).await.expect("the same entries are stored");
            std::fs::write(path, "damaged").expect("written");
            store.put_segment(&object, &entries).await.expect_err("the entries are not stored");
        }
    }
}
