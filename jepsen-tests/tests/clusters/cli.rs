//! Runs `quorate` against the running members of a cluster.

use std::process::Output;
use std::time::{Duration, Instant};

use jepsen_tests::cluster::Cluster;
use jepsen_tests::scenarios::Failure;
use serde_json::Value;
use tokio::time::sleep;

use crate::support::TIMEOUT;

/// Returns a command's standard output, followed by its standard error.
pub fn printed(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

/// Returns all that a command prints, whether or not it succeeds.
pub async fn output(cluster: &Cluster, arguments: &[&str]) -> String {
    printed(&cluster.quorate(arguments).await.expect("the CLI runs"))
}

/// Returns all that a command prints, which must exit with `code`.
pub async fn expect(cluster: &Cluster, code: i32, line: &str) -> String {
    let output = cluster.quorate(&Vec::from_iter(line.split(' '))).await.expect("the CLI runs");
    assert_eq!(output.status.code(), Some(code), "{line}: {}", printed(&output));
    printed(&output)
}

/// Repeats a command until its output contains `words`.
pub async fn until_printed(cluster: &Cluster, line: &str, words: &str) {
    let began = Instant::now();
    loop {
        let text = output(cluster, &Vec::from_iter(line.split(' '))).await;
        if text.contains(words) {
            return;
        }
        assert!(began.elapsed() < TIMEOUT, "{line}: {text}");
        sleep(Duration::from_millis(100)).await;
    }
}

/// Runs a CLI command and returns its JSON output, or its JSON error if it fails.
pub async fn run_json(cluster: &Cluster, arguments: &str) -> Result<Value, Failure> {
    let words: Vec<&str> = ["-o", "json"].into_iter().chain(arguments.split(' ')).collect();
    let output = cluster.quorate(&words).await?;
    let printed = if output.status.success() { output.stdout } else { output.stderr };
    serde_json::from_slice(&printed).map_err(|error| {
        Failure::Broken(format!("{arguments}: {error}: {}", String::from_utf8_lossy(&printed)))
    })
}

/// Repeats a CLI command until its output satisfies the predicate.
pub async fn wait(
    cluster: &Cluster,
    arguments: &str,
    is_expected: impl Fn(&Value) -> bool,
) -> Result<Value, Failure> {
    let began = Instant::now();
    loop {
        let response = run_json(cluster, arguments).await?;
        if is_expected(&response) {
            return Ok(response);
        }
        if began.elapsed() > TIMEOUT {
            return Err(Failure::Broken(format!("{arguments}: {response}")));
        }
        sleep(Duration::from_millis(100)).await;
    }
}
