//! Replays commands that were recorded with a release's `quorate`, and checks that the output is still the
//! same.
//!
//! The current output may contain additional fields. If a value differed between two runs of the release
//! itself, the recording holds only its type, as in `{"any":"number"}`.

use std::collections::HashMap;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use serde::Deserialize;
use serde_json::Value;

use super::exceptions::Incompatibility;
use super::read;

/// One recorded command with its exit code and output.
#[derive(Debug, Deserialize)]
struct Step {
    #[serde(rename = "ask")]
    arguments: Vec<String>,
    /// The command's standard input.
    given: String,
    exit: i32,
    /// The standard output: a list of JSON documents, one per line, or plain text.
    out: Value,
    /// The standard error, if it was JSON.
    error: Option<Value>,
}

/// Runs `quorate` and waits for it to exit.
pub fn run(quorate: &Path, endpoint: &str, arguments: &[String], given: &str) -> Output {
    let mut child = Command::new(quorate)
        .args(arguments)
        .env("QUORATE_ENDPOINTS", endpoint)
        .env("QUORATE_OUTPUT", "json")
        .env("QUORATE_TIMEOUT", "60s") // test machines may be busy
        .env("NO_COLOR", "1")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("quorate starts");
    let mut input = child.stdin.take().expect("stdin is piped");
    // Most commands exit without reading their input.
    let _ = input.write_all(given.as_bytes());
    drop(input);
    child.wait_with_output().expect("quorate exits")
}

/// Runs the CLI commands that were recorded with `release`, and returns how their exit codes and output
/// differ from the recording. Each placeholder `{name}` in a command's arguments is replaced with its value
/// in `names`.
pub fn replay(
    release: &str,
    recording: &str,
    quorate: &Path,
    endpoint: &str,
    names: &HashMap<&str, String>,
) -> Vec<Incompatibility> {
    let mut incompatibilities = Vec::new();
    for line in read(release, &format!("responses/{recording}.jsonl")).lines() {
        let step: Step = serde_json::from_str(line).expect("each line is one JSON step");
        let fill = |word: &String| {
            names.iter().fold(word.clone(), |word, (name, value)| word.replace(&format!("{{{name}}}"), value))
        };
        let arguments: Vec<String> = step.arguments.iter().map(fill).collect();
        let output = run(quorate, endpoint, &arguments, &step.given);
        let command = step.arguments.join(" ");
        let error = String::from_utf8_lossy(&output.stderr).into_owned();
        if output.status.code() != Some(step.exit) {
            let found = format!("was {}, is {}: {error}", step.exit, output.status);
            incompatibilities.push(Incompatibility { name: format!("{command}: exit status"), found });
        }
        // A partial result is an addition to a failure that printed nothing.
        if step.exit == 0 || step.out != Value::Array(Vec::new()) {
            compare(&step.out, &documents(&output.stdout), &command, &mut incompatibilities);
        }
        if let Some(expected) = &step.error {
            let first = error.lines().find(|line| !line.starts_with(r#"{"warning":"#)).unwrap_or_default();
            compare(
                expected,
                &serde_json::from_str(first).unwrap_or_default(),
                &command,
                &mut incompatibilities,
            );
        }
    }
    incompatibilities
}

/// Parses output as a list of JSON documents, one per line. Returns it as a string if it is not JSON.
fn documents(bytes: &[u8]) -> Value {
    let text = String::from_utf8_lossy(bytes);
    let parsed: Result<Vec<Value>, _> = text.lines().map(serde_json::from_str).collect();
    parsed.map_or_else(|_| Value::from(text.as_ref()), Value::from)
}

/// Checks recursively that `new` still contains everything in `old`, and records each difference.
fn compare(old: &Value, new: &Value, name: &str, incompatibilities: &mut Vec<Incompatibility>) {
    match (old, new) {
        (Value::Object(old), new) if old.len() == 1 && old.contains_key("any") => {
            if old["any"] != kind(new) && old["any"] != "null" {
                incompatibilities.push(Incompatibility {
                    name: name.into(),
                    found: format!("was a {}, is {new}", old["any"]),
                });
            }
        }
        (Value::Object(old), Value::Object(new)) => {
            for (key, value) in old {
                compare(
                    value,
                    new.get(key).unwrap_or(&Value::Null),
                    &format!("{name} .{key}"),
                    incompatibilities,
                );
            }
        }
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => {
            for (index, (old, new)) in old.iter().zip(new).enumerate() {
                compare(old, new, &format!("{name} [{index}]"), incompatibilities);
            }
        }
        (old, new) if old == new => {}
        (old, new) => incompatibilities
            .push(Incompatibility { name: name.into(), found: format!("was {old}\n    is  {new}") }),
    }
}

fn kind(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "list",
        Value::Object(_) => "object",
    }
}

#[test]
fn fields_may_be_added_but_not_removed_or_changed() {
    let differences = |old: &str, new: &str| {
        let mut incompatibilities = Vec::new();
        let parse = |text: &str| serde_json::from_str::<Value>(text).expect("the test input is JSON");
        compare(&parse(old), &parse(new), "x", &mut incompatibilities);
        incompatibilities.into_iter().map(|one| one.name).collect::<Vec<_>>()
    };
    assert_eq!(differences(r#"{"a":1}"#, r#"{"a":1,"b":2}"#), [""; 0]);
    assert_eq!(differences(r#"{"a":1,"b":2}"#, r#"{"a":"1"}"#), ["x .a", "x .b"]);
    assert_eq!(differences(r#"[{"any":"number"},{"any":"string"}]"#, "[7,7]"), ["x [1]"]);
    assert_eq!(differences("[1,2]", "[1]"), ["x"]);
}
