//! Runs the scenario scripts in scripts/: acceptance tests of the semantics, readable without knowing Rust.
//!
//! Each file holds one scenario: a comment that cites the headings of docs/reference/semantics.md that it covers (`#
//! docs/reference/semantics.md: Sequential names`), then blocks of commands, `---` and their expected output.
//! scripts/README.md explains the commands. Every script runs twice: once normally, and once with the state
//! serialized and reloaded after every command, which must not change the output. Both runs are repeated at
//! the newest cluster version, because a script starts at version 1, as a log does.
//!
//! `UPDATE_SCRIPTS=1 cargo test -p quorate-core --test scripts` rewrites the expected output. Check the diff
//! against docs/reference/semantics.md before you keep it: that page is the specification.

mod scenario;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use scenario::script::Script;
use scenario::world::{Restarts, World};

/// The guarantees in docs/reference/semantics.md that have no scenario script, because the core crate alone cannot test
/// them. Each pair is the guarantee's heading and the test file that covers it.
const TESTED_ELSEWHERE: [(&str, &str); 8] = [
    ("Durability", "jepsen-tests/tests/clusters/failover.rs"),
    ("Consistency of reads", "jepsen-tests/tests/clusters/run.rs"),
    ("Unknown outcomes", "client/tests/sdk/session.rs"),
    ("Semaphores", "tests/e2e/libraries/recipes_test.py"),
    ("Work queues", "tests/e2e/libraries/recipes_test.py"),
    ("Identities", "server/tests/members/zookeeper_protocol.rs"),
    ("ZooKeeper clients notice before their session expires", "jepsen-tests/tests/clusters/stale_member.rs"),
    ("Slow and broken links between members", "jepsen-tests/tests/clusters/stalled_links.rs"),
];

/// Returns the third-level headings of docs/reference/semantics.md, each of which names one guarantee.
fn headings() -> BTreeSet<String> {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/semantics.md");
    let text = std::fs::read_to_string(page).expect("docs/reference/semantics.md is in the repository");
    text.lines().filter_map(|line| line.strip_prefix("### ")).map(str::to_owned).collect()
}

fn files() -> Vec<PathBuf> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts");
    let entries = std::fs::read_dir(&directory).expect("open the scripts directory");
    let mut files: Vec<PathBuf> = entries
        .map(|entry| entry.expect("read the scripts directory").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "script"))
        .collect();
    files.sort();
    assert!(!files.is_empty(), "no scripts in {}", directory.display());
    files
}

fn load(file: &Path) -> Script {
    let text = std::fs::read_to_string(file).expect("read the script");
    Script::parse(&text).unwrap_or_else(|error| panic!("{}: {error}", file.display()))
}

#[test]
fn scripts_produce_their_expected_output() {
    let update = std::env::var_os("UPDATE_SCRIPTS").is_some();
    let mut failures = Vec::new();
    for file in files() {
        let script = load(&file);
        let played = script.play(&mut World::new(Restarts::Never));
        if update {
            // Replace the file atomically, because other tests may be reading it concurrently.
            let fresh = file.with_extension("fresh");
            std::fs::write(&fresh, played.text()).expect("write the updated script");
            std::fs::rename(&fresh, &file).expect("replace the script");
        } else if let Some(difference) = script.difference(&played) {
            failures.push(format!("{}:{difference}", file.display()));
        }
    }
    assert!(
        failures.is_empty(),
        "{} scripts did not produce their expected output\n\n{}",
        failures.len(),
        failures.join("\n\n")
    );
}

#[test]
fn scripts_produce_the_same_output_at_the_newest_cluster_version() {
    let mut failures = Vec::new();
    // That script's output is the version itself.
    for file in files().into_iter().filter(|file| !file.ends_with("cluster_version.script")) {
        let script = load(&file).at_newest_version();
        for restarts in [Restarts::Never, Restarts::AfterEveryCommand] {
            if let Some(difference) = script.difference(&script.play(&mut World::new(restarts))) {
                failures.push(format!("{}:{difference}", file.display()));
                break;
            }
        }
    }
    assert!(failures.is_empty(), "{} scripts differ\n\n{}", failures.len(), failures.join("\n\n"));
}

#[test]
fn a_restart_after_every_command_changes_nothing() {
    for file in files() {
        let script = load(&file);
        let played = script.play(&mut World::new(Restarts::AfterEveryCommand));
        let steady = script.play(&mut World::new(Restarts::Never));
        if let Some(difference) = steady.difference(&played) {
            panic!(
                "{}: the output differs when the state is reloaded after every command:{difference}",
                file.display()
            );
        }
    }
}

#[test]
fn every_heading_of_the_semantics_has_a_test() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut covered: BTreeSet<String> = files().iter().flat_map(|file| load(file).headings()).collect();
    for (heading, test) in TESTED_ELSEWHERE {
        assert!(
            root.join(test).exists(),
            "{test}, which should cover the heading {heading:?}, does not exist"
        );
        covered.insert(heading.to_owned());
    }
    let missing: Vec<_> = headings().difference(&covered).cloned().collect();
    assert!(missing.is_empty(), "no script cites these headings of docs/reference/semantics.md: {missing:?}");
    let unknown: Vec<_> = covered.difference(&headings()).cloned().collect();
    assert!(unknown.is_empty(), "docs/reference/semantics.md has no such headings: {unknown:?}");
}
