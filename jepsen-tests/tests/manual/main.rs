//! Tests the manual: runs the commands in README.md and below docs/ as a reader would.
//!
//! - [`page`] extracts the fenced code blocks of a page;
//! - [`session`] runs a page's `sh` blocks in order, in one shell, against a fresh cluster;
//! - [`calls`] checks that `quorate` and `quorated` accept the commands in `console` blocks;
//! - [`configuration`] compares docs/reference/configuration.md with the server's settings.
//!
//! CONTRIBUTING.md explains the language tags of code blocks to authors.

mod calls;
mod configuration;
mod page;
mod session;

use jepsen_tests::cluster::Binaries;
use parking_lot::Mutex;

use page::{Block, Page, Use};
use session::Setting;

/// The pages that need more than Quorate's programs. Each has its own test.
const PRODUCTION: &str = "docs/operate/production.md";
const SHARDS: &str = "docs/start/tutorials/shards.md";
const ENVOY: &str = "docs/start/tutorials/envoy.md";

#[test]
fn commands_in_the_manual_run() {
    let binaries = Binaries::find().expect("the binaries are built");
    let pages = page::all().into_iter().filter(|page| ![PRODUCTION, SHARDS, ENVOY].contains(&&*page.name));
    let pages = Mutex::new(pages);
    let next = || pages.lock().next();
    let run = || -> Vec<String> {
        std::iter::from_fn(next)
            .filter_map(|page| session::run(&page, Setting::DevCluster, &binaries).err())
            .collect()
    };
    // Use two threads, so that one page's cluster starts while another page runs.
    let failures = std::thread::scope(|scope| {
        let threads = [scope.spawn(run), scope.spawn(run)];
        threads.map(|thread| thread.join().expect("the thread does not panic")).concat()
    });
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

#[test]
#[ignore = "needs network namespaces"]
fn the_production_guide_runs_in_namespaces() {
    check(&page_named(PRODUCTION), Setting::Machines);
}

#[test]
#[ignore = "needs network namespaces"]
fn the_on_call_commands_report_what_happens_in_namespaces() {
    let mut page = page_named(PRODUCTION);
    let set_up = page.blocks.iter().position(|block| block.text.contains("quorate team create"));
    page.blocks.truncate(set_up.expect("the guide creates a team") + 1);
    let text = concat!("python3 '", env!("CARGO_MANIFEST_DIR"), "/tests/manual/on_call.py'\n").into();
    page.blocks.push(Block { language: "sh".into(), line: 0, text, is_adjacent: false });
    check(&page, Setting::Machines);
}

#[test]
#[ignore = "needs the Python package, which tests/e2e/client_suites installs"]
fn the_tutorial_with_python_runs() {
    check(&page_named(SHARDS), Setting::DevCluster);
}

#[test]
#[ignore = "needs Envoy, which tests/third_party/xds installs"]
fn the_tutorial_with_envoy_runs() {
    check(&page_named(ENVOY), Setting::DevCluster);
}

fn check(page: &Page, setting: Setting) {
    let binaries = Binaries::find().expect("the binaries are built");
    session::run(page, setting, &binaries).unwrap_or_else(|failure| panic!("{failure}"));
}

#[test]
fn the_index_lists_every_page() {
    let index = page_named("docs/SUMMARY.md").text;
    let names = page::all().into_iter().filter_map(|page| Some(page.name.strip_prefix("docs/")?.to_owned()));
    let missing: Vec<_> =
        names.filter(|name| name != "SUMMARY.md" && !index.contains(&format!("({name})"))).collect();
    assert!(missing.is_empty(), "{missing:?}");
}

#[test]
fn commands_for_other_machines_exist() {
    let binaries = Binaries::find().expect("the binaries are built");
    let mut unknown = Vec::new();
    for page in page::all() {
        for block in page.blocks.iter().filter(|block| block.usage() == Use::Check) {
            let rejected = calls::of(&block.text).into_iter().filter_map(|call| call.usage_error(&binaries));
            unknown
                .extend(rejected.map(|usage_error| format!("{}:{}: {usage_error}", page.name, block.line)));
        }
    }
    assert!(unknown.is_empty(), "{}", unknown.join("\n"));
}

#[test]
fn readme_benchmarks_match_the_performance_page() {
    let (readme, measured) = (page_named("README.md"), page_named("docs/reference/performance.md"));
    let (_, speed) = readme.text.split_once("**Speed**").expect("the README has a Speed section");
    let is_row = |line: &&str| line.starts_with('|');
    let rows = speed.lines().skip_while(|line| !is_row(line)).take_while(is_row);
    let numbers = rows.flat_map(|row| row.split('|').skip(2)).map(str::trim);
    for number in numbers.filter(|number| number.starts_with(|c: char| c.is_ascii_digit())) {
        assert!(measured.text.contains(number), "{number} is not in {}", measured.name);
    }
}

/// Returns the page with the given name, for tests that depend on the contents of one page.
fn page_named(name: &str) -> Page {
    page::all().into_iter().find(|page| page.name == name).unwrap_or_else(|| panic!("{name} is missing"))
}
