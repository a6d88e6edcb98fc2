//! The proptest configuration. The default case counts keep the core's tests under a minute in total;
//! `PROPTEST_CASES` overrides them.

use proptest::test_runner::Config;

/// Returns a configuration that runs `cases` cases, unless `PROPTEST_CASES` is set.
pub fn config(cases: u32) -> Config {
    let cases = match std::env::var_os("PROPTEST_CASES") {
        Some(_) => Config::default().cases,
        None => cases,
    };
    Config { cases, failure_persistence: None, ..Config::default() }
}
