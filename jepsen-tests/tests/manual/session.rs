//! Runs the `sh` blocks of a manual page as a reader would: in order, in one shell, against a cluster started
//! by `quorated dev`, or beside three empty machines. It compares their output where the page shows it.
//!
//! The blocks run unchanged, except that the manual's ports are replaced with free ones. All processes of a
//! page share one process group, which is killed when the page ends. If the test process dies first, a
//! watchdog process kills the group: it waits for EOF on a pipe that only the test process holds open.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use jepsen_tests::cluster::{Binaries, PortBlock};
use tempfile::TempDir;

use crate::page::Page;

/// The time limit for running one page.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The interval for polling whether a page has finished.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Maps the ports in the manual to free ports. Each test reserves a block of 128 free ports. Each entry here
/// holds a range of the manual's ports, and the offset in the block at which their replacements start.
///
/// The first range is for `quorated dev` and other members that the manual starts, the second for the
/// ZooKeeper protocol, and the third for Consul's API.
const PORTS: [(std::ops::Range<u16>, u16); 3] = [(7400..7520, 0), (2181..2189, 120), (8500..8501, 86)];

/// Kills the process group when the test closes the shell's standard input, and traces commands on descriptor 4.
const PROLOGUE: &str = "exec 3<&0 </dev/null\n(read -r _ <&3; kill -KILL 0) &\nexec 3<&- 4>&2";

/// Where a page's commands run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setting {
    /// On loopback, beside `quorated dev`.
    DevCluster,
    /// In network namespaces, beside the machines of machines.sh.
    Machines,
}

impl Setting {
    /// Returns a script that prepares the setting, and then runs the page. `$1` is the first free port.
    fn script(self) -> &'static str {
        match self {
            Setting::DevCluster => {
                r#"
quorated dev --port "$1" --zookeeper-port "$(($1 + 120))" --consul-port "$(($1 + 86))" --data-dir ../data >../cluster.log 2>&1 &
until quorate --timeout 5s cluster digest >/dev/null 2>&1; do
  sleep 0.1
  kill -0 $! 2>/dev/null || { cat ../cluster.log; exit 1; }
done
exec bash -e -o pipefail ../page.sh"#
            }
            Setting::Machines => concat!(
                "exec unshare --user --map-root-user --net --mount '",
                env!("CARGO_MANIFEST_DIR"),
                "/tests/manual/machines.sh' bash -e -o pipefail ../page.sh"
            ),
        }
    }
}

/// Runs a page's blocks. On failure, returns the block's location and the last lines of output.
pub fn run(page: &Page, setting: Setting, binaries: &Binaries) -> Result<(), String> {
    let steps = page.steps();
    if steps.is_empty() {
        return Ok(());
    }
    let ports = PortBlock::take().expect("a block of ports is free");
    let localize = |text: &str| match setting {
        Setting::DevCluster => with_ports(text, ports.first()),
        Setting::Machines => text.to_owned(),
    };
    let directory = tempfile::Builder::new()
        .prefix("quorate-manual-")
        .tempdir()
        .expect("a temporary directory can be created");
    let mut script = String::from("BASH_XTRACEFD=4; set -x\n");
    for (block, _) in &steps {
        let (line, commands, top) = (block.line, localize(&block.text), directory.path().display());
        script += &format!("echo {line} >'{top}/at'\n{{\n{commands}}} >'{top}/printed-{line}' 2>&1\n");
    }
    fs::write(directory.path().join("page.sh"), script).expect("the script is writable");
    let mut terminal = Terminal::open(directory, setting, ports.first(), binaries);
    let ended = terminal.wait();
    let read = |name: &str| fs::read_to_string(terminal.directory.path().join(name)).unwrap_or_default();
    if !ended.is_some_and(|status| status.success()) {
        let how = ended.map_or_else(|| format!("timed out after {TIMEOUT:?}"), |status| status.to_string());
        let line = read("at").trim_end().to_owned();
        let (trace, printed) = (tail(&read("output")), tail(&read(&format!("printed-{line}"))));
        return Err(format!("{}:{line}: {how}\n{trace}\n{printed}", page.name));
    }
    let differences = steps.iter().filter_map(|(block, expected)| {
        let (expected, printed) = (localize((*expected)?), read(&format!("printed-{}", block.line)));
        (!matches(&expected, &printed))
            .then(|| format!("{}:{}: expected\n{expected}but got\n{printed}", page.name, block.line))
    });
    differences.reduce(|all, next| all + "\n" + &next).map_or(Ok(()), Err)
}

fn tail(text: &str) -> String {
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(15)..].join("\n")
}

/// Returns whether `printed` is the `expected` text, in which `…` stands for anything. White space does not count,
/// because the widths of columns vary, and `get` ends a value with a line break only on a terminal.
fn matches(expected: &str, printed: &str) -> bool {
    let [expected, printed] = [expected, printed].map(|text| text.split_whitespace().collect::<String>());
    let Some((first, later)) = expected.split_once('…') else { return expected == printed };
    let (middle, last) = later.rsplit_once('…').unwrap_or(("", later));
    let between = printed.strip_prefix(first).and_then(|rest| rest.strip_suffix(last));
    between.is_some_and(|between| {
        middle.split('…').try_fold(between, |rest, part| Some(rest.split_once(part)?.1)).is_some()
    })
}

/// A shell and all processes that it has started. They are killed on drop.
struct Terminal {
    shell: Child,
    directory: TempDir,
}

impl Terminal {
    fn open(directory: TempDir, setting: Setting, port: u16, binaries: &Binaries) -> Terminal {
        let path = |name: &str| directory.path().join(name);
        for name in ["bin", "work"] {
            fs::create_dir(path(name)).expect("the directory can be created");
        }
        for (program, name) in [(&binaries.quorated, "quorated"), (&binaries.quorate, "quorate")] {
            let program = fs::canonicalize(program).expect("the binary exists");
            std::os::unix::fs::symlink(program, path("bin").join(name)).expect("the symlink can be created");
        }
        let search = std::env::var("PATH").unwrap_or_default();
        let endpoints = [0, 10, 20].map(|offset| format!("127.0.0.1:{}", port + offset)).join(",");
        let output = File::create(path("output")).expect("the output file can be created");
        let mut command = Command::new("bash");
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("QUORATE")) {
            command.env_remove(name);
        }
        command
            .args(["-c", &format!("{PROLOGUE}\n{}", setting.script()), "terminal", &port.to_string()])
            .env("PATH", format!("{}:{search}", path("bin").display()))
            .env("QUORATE_ENDPOINTS", endpoints)
            .current_dir(path("work"))
            .stdin(Stdio::piped())
            .stdout(output.try_clone().expect("the file handle can be cloned"))
            .stderr(output)
            .process_group(0);
        Terminal { shell: command.spawn().expect("bash runs"), directory }
    }

    /// Waits for the shell to exit. Returns `None` on timeout.
    fn wait(&mut self) -> Option<ExitStatus> {
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            // Poll with `try_wait`. `wait` would close the shell's stdin, which makes the guard process kill
            // the whole process group.
            if let Some(status) = self.shell.try_wait().expect("the shell can be polled") {
                return Some(status);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        None
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        drop(self.shell.stdin.take());
        // The shell may have exited already. Also wait for the cluster's processes, so that their ports are
        // free.
        let _ = self.shell.wait();
        let deadline = Instant::now() + TIMEOUT;
        while is_in_use(self.directory.path()) && Instant::now() < deadline {
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Returns true if any process has its working directory inside `directory`.
fn is_in_use(directory: &Path) -> bool {
    let processes = fs::read_dir("/proc").expect("/proc is readable").flatten();
    processes
        .filter_map(|process| fs::read_link(process.path().join("cwd")).ok())
        .any(|cwd| cwd.starts_with(directory))
}

/// Replaces the manual's ports in `text` with ports from the block that starts at `first`.
fn with_ports(text: &str, first: u16) -> String {
    let mut moved = String::new();
    let mut rest = text;
    while let Some(start) = rest.find(|c: char| c.is_ascii_digit()) {
        let digits = rest[start..].bytes().take_while(u8::is_ascii_digit).count();
        let (before, number) = (&rest[..start], &rest[start..start + digits]);
        moved.push_str(before);
        let port = number.parse::<u16>().ok();
        let mapped = port.and_then(|port| {
            let (ports, offset) = PORTS.iter().find(|(ports, _)| ports.contains(&port))?;
            Some(first + offset + port - ports.start)
        });
        match mapped {
            Some(mapped) => moved.push_str(&mapped.to_string()),
            None => moved.push_str(number),
        }
        rest = &rest[start + digits..];
    }
    moved + rest
}

#[test]
fn only_the_manuals_ports_are_moved() {
    assert_eq!(with_ports("a 127.0.0.1:7430, 2181 17400 é", 11000), "a 127.0.0.1:11030, 11120 17400 é");
}

#[test]
fn output_is_compared_apart_from_its_gaps() {
    assert!(matches("a  b\n…\nd … f\n", "a b\nc\nd e f"));
    for printed in ["a b", "a b c f", "x a b d f", "a b d f g"] {
        assert!(!matches("a b … d … f", printed), "{printed}");
    }
    assert!(!matches("a", "a b"));
}
