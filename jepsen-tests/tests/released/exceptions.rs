//! Intentional incompatibilities. released/exceptions.txt lists each on one line, with its reason.

use std::collections::BTreeSet;

use super::{RELEASES, directory};

/// The areas in which compatibility with earlier releases is tested. Each entry in exceptions.txt names one
/// of them.
const TOPICS: [&str; 10] = [
    "api",
    "commands",
    "configuration",
    "metrics",
    "stopped",
    "killed",
    "restored",
    "fresh",
    "programs",
    "members",
];

/// A difference between an earlier release and the current build that breaks compatibility. `name` identifies
/// it in exceptions.txt, so it must be the same in every test run. `found` describes the difference.
#[derive(Debug)]
pub struct Incompatibility {
    pub name: String,
    pub found: String,
}

/// Reads the exceptions as pairs of name and reason.
fn exceptions() -> Vec<(String, String)> {
    let text =
        std::fs::read_to_string(directory().join("exceptions.txt")).expect("released/exceptions.txt exists");
    let lines = text.lines().filter(|line| !line.trim().is_empty() && !line.starts_with('#'));
    let split = |line: &str| {
        let (name, reason) =
            line.split_once(" -- ").unwrap_or_else(|| panic!("the exception has no reason: {line}"));
        (name.trim().to_owned(), reason.trim().to_owned())
    };
    lines.map(split).collect()
}

/// Returns the names of the incompatibilities that exceptions.txt lists for this release and topic.
fn listed(release: &str, topic: &str) -> BTreeSet<String> {
    let about = format!("{release} {topic}: ");
    exceptions().iter().filter_map(|(name, _)| name.strip_prefix(&about)).map(str::to_owned).collect()
}

/// Asserts that `incompatibilities` are exactly those that exceptions.txt allows for this release and topic.
/// Panics if one is not listed there, or if a listed one did not occur.
pub fn assert_compatible(release: &str, topic: &str, incompatibilities: &[Incompatibility]) {
    assert!(TOPICS.contains(&topic), "unknown topic {topic}");
    let about = format!("{release} {topic}: ");
    let excepted = listed(release, topic);
    let broken: BTreeSet<String> = incompatibilities.iter().map(|one| one.name.clone()).collect();
    let mut wrong: Vec<String> = incompatibilities
        .iter()
        .filter(|one| !excepted.contains(&one.name))
        .map(|one| {
            format!("incompatibility not listed in exceptions.txt: {about}{}\n    {}", one.name, one.found)
        })
        .collect();
    wrong.extend(excepted.difference(&broken).map(|name| format!("unused exception: {about}{name}")));
    assert!(wrong.is_empty(), "{} compatibility errors\n{}", wrong.len(), wrong.join("\n"));
}

#[test]
fn every_exception_has_a_known_topic_and_a_reason() {
    for (name, reason) in exceptions() {
        let (about, _) =
            name.split_once(": ").unwrap_or_else(|| panic!("the exception has no topic: {name}"));
        let (release, topic) =
            about.split_once(' ').unwrap_or_else(|| panic!("the exception has no release: {name}"));
        assert!(RELEASES.contains(&release), "unknown release: {name}");
        assert!(TOPICS.contains(&topic), "unknown topic: {name}");
        assert!(reason.split(' ').count() > 2, "{name}: the reason must have at least three words");
    }
}
