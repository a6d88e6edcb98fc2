//! Checks docs/reference/configuration.md against the server: the keys, their defaults, and the errors for invalid
//! values.

use std::collections::BTreeMap;

use clap::Args;
use quorate_config::{DEFAULT_FILE, Settings};

use crate::page_named;

/// Returns the cells of each table row whose first cell is inline code.
fn rows() -> Vec<Vec<String>> {
    let page = page_named("docs/reference/configuration.md");
    let rows = page.text.lines().filter(|line| line.starts_with("| `"));
    let cells = |row: &str| row.split('|').map(|cell| cell.trim().to_owned()).collect::<Vec<_>>();
    // Drop the empty strings before the first and after the last `|`.
    rows.map(cells).map(|cells| cells[1..cells.len() - 1].to_vec()).collect()
}

/// Returns the first inline code span of a cell.
fn code(cell: &str) -> &str {
    cell.split('`').nth(1).unwrap_or_default()
}

#[test]
fn every_key_has_a_row_with_its_default() {
    let known = Settings::augment_args(clap::Command::new("serve"));
    let known: Vec<&str> = known.get_arguments().map(|argument| argument.get_id().as_str()).collect();
    // The columns are key, meaning, unit, default and limit.
    let rows = rows();
    let documented: BTreeMap<&str, &str> =
        rows.iter().filter(|row| row.len() == 5).map(|row| (code(&row[0]), row[3].as_str())).collect();
    let missing: Vec<_> = known.iter().filter(|key| !documented.contains_key(*key)).collect();
    let unknown: Vec<_> = documented.keys().filter(|key| !known.contains(key)).collect();
    assert!(missing.is_empty() && unknown.is_empty(), "missing: {missing:?}, unknown: {unknown:?}");
    for line in DEFAULT_FILE.lines().filter(|line| !line.starts_with('#')) {
        let Some((key, value)) = line.split_once(" = ") else { continue };
        assert_eq!(code(documented[key]), value.trim_matches('"'), "the default of {key}");
    }
}

#[test]
fn invalid_values_are_rejected_as_documented() {
    let directory = tempfile::tempdir().expect("a temporary directory can be created");
    let (given, default) = (directory.path().join("given.toml"), directory.path().join("default.toml"));
    std::fs::write(&default, DEFAULT_FILE).expect("the file is writable");
    let rejected: Vec<_> = rows().into_iter().filter(|row| row.len() == 2).collect();
    assert!(!rejected.is_empty(), "the page has a table of invalid values");
    for row in rejected {
        std::fs::write(&given, code(&row[0]).replace("; ", "\n")).expect("the file is writable");
        let settings = Settings::read(&given).expect("the example parses");
        let settings = settings.or(Settings::read(&default).expect("the default file parses"));
        let error = settings.into_config().map(drop).expect_err(&row[0]);
        assert_eq!(error.to_string(), code(&row[1]), "{}", row[0]);
    }
}
