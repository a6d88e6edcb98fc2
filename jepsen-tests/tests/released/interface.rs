//! Checks the external interface against the last release: commands, flags, environment variables, configuration,
//! metrics, output and exit codes.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use jepsen_tests::cluster::{Binaries, Cluster, Options, Released, admin};
use jepsen_tests::run::RunError;
use jepsen_tests::run_local;

use super::exceptions::{Incompatibility, assert_compatible};
use super::recording::{replay, run};
use super::{LAST, read, released};

/// Parses help text into a map from each option to its stable properties: environment variable, default and
/// possible values.
///
/// ```text
///   -o, --output <OUTPUT>  What to print [env: QUORATE_OUTPUT=] [default: table] [possible values: table, json]
/// ```
fn options(help: &str) -> BTreeMap<String, BTreeSet<String>> {
    let mut found = BTreeMap::<String, BTreeSet<String>>::new();
    let mut paragraphs: Vec<String> = Vec::new();
    for line in help.lines() {
        let text = line.trim_start();
        let indent = line.len() - text.len();
        let begins = indent < 8 && (text.starts_with(['-', '<', '[']) || indent == 2);
        match paragraphs.last_mut() {
            Some(last) if !begins && indent > 0 => *last = format!("{last} {text}"),
            _ => paragraphs.push(text.into()),
        }
    }
    for paragraph in paragraphs {
        let words: Vec<&str> = paragraph.split_whitespace().collect();
        let Some(first) = words.first().filter(|word| word.starts_with(['-', '<', '['])) else { continue };
        let long = words.iter().find(|word| first.starts_with('-') && word.starts_with("--"));
        let name = long.unwrap_or(first).to_string();
        let mut promised = BTreeSet::new();
        if first.starts_with('-') && !first.starts_with("--") {
            promised.insert(format!("short {}", first.trim_end_matches(',')));
        }
        if long.is_some_and(|long| words.iter().any(|word| word.starts_with('<') && !word.contains(long))) {
            promised.insert("takes a value".into());
        }
        for note in
            paragraph.split(" [").skip(1).filter_map(|rest| rest.split_once(']')).map(|(note, _)| note)
        {
            match note.split_once(": ") {
                // Drop the variable's current value, which follows its name.
                Some(("env", variable)) => {
                    promised.insert(format!("env {}", variable.split('=').next().unwrap_or_default()));
                }
                Some(("default", value)) => {
                    promised.insert(format!("default {value}"));
                }
                Some(("possible values", values)) => {
                    promised.extend(values.split(", ").map(|value| format!("value {value}")));
                }
                _ => {}
            }
        }
        found.insert(name, promised);
    }
    found
}

#[test]
fn released_commands_flags_and_variables_still_exist() {
    let binaries = Binaries::find().expect("the binaries are built");
    let commands: BTreeMap<String, String> =
        serde_json::from_str(&read(LAST, "help.json")).expect("help.json is valid JSON");
    let mut incompatibilities = Vec::new();
    for (command, old) in &commands {
        let mut words = command.split(' ');
        let program = if words.next() == Some("quorated") { &binaries.quorated } else { &binaries.quorate };
        let output = Command::new(program).args(words).arg("-h").output().expect("the program starts");
        if !output.status.success() {
            incompatibilities.push(Incompatibility { name: command.clone(), found: "was removed".into() });
            continue;
        }
        let new = options(&String::from_utf8_lossy(&output.stdout));
        for (option, promised) in options(old) {
            let name = format!("{command} {option}");
            // A required argument may become optional.
            let optional = option.replace('<', "[").replace('>', "]");
            match new.get(&option).or(new.get(&optional)) {
                None => incompatibilities.push(Incompatibility { name, found: "was removed".into() }),
                Some(new) => incompatibilities.extend(promised.difference(new).map(|lost| Incompatibility {
                    name: format!("{name}: {lost}"),
                    found: format!("now: {new:?}"),
                })),
            }
        }
    }
    assert_compatible(LAST, "commands", &incompatibilities);
}

#[test]
fn help_parsing_extracts_all_option_properties() {
    let help = "Print\n\nArguments:\n  <PATH>  The node\n\nOptions:\n      --raw   Print\n  -o, --output <OUTPUT>  What\n\
                \x20                       to print [env:\n                         A_B=] [default: table] [possible\n\
                \x20                       values: table, json]\n";
    let found = options(help);
    assert_eq!(found.keys().collect::<Vec<_>>(), ["--output", "--raw", "<PATH>"]);
    let promised: Vec<&str> = found["--output"].iter().map(String::as_str).collect();
    assert_eq!(
        promised,
        ["default table", "env A_B", "short -o", "takes a value", "value json", "value table"]
    );
}

/// Parses a configuration file into its keys and their defaults. A key that is commented out has no default.
fn settings(text: &str) -> BTreeMap<String, Option<String>> {
    let setting = |line: &str| {
        let (key, value) = line.trim_start_matches("# ").split_once(" = ")?;
        let is_key = key.chars().all(|letter| letter.is_ascii_lowercase() || letter == '_');
        is_key.then(|| (key.to_owned(), (!line.starts_with('#')).then(|| value.to_owned())))
    };
    text.lines().filter_map(setting).collect()
}

#[test]
fn configuration_keys_keep_their_defaults() {
    let mut print = Command::new(Binaries::find().expect("the binaries are built").quorated);
    let output = print.args(["config", "--print-default"]).output().expect("quorated starts");
    let new = settings(&String::from_utf8_lossy(&output.stdout));
    let old = settings(&read(LAST, "quorate.default.toml"));
    assert!(old.len() > 30, "{old:?}");
    let broken = old.iter().filter_map(|(key, default)| {
        let found = match new.get(key) {
            None => "was removed".into(),
            Some(is) if default.is_some() && is != default => format!("was {default:?}, is {is:?}"),
            Some(_) => return None,
        };
        Some(Incompatibility { name: key.clone(), found })
    });
    assert_compatible(LAST, "configuration", &broken.collect::<Vec<_>>());
}

/// Parses a metrics page into each metric's type and label names.
fn metrics(page: &str) -> BTreeMap<String, BTreeSet<String>> {
    let mut found = BTreeMap::<String, BTreeSet<String>>::new();
    for line in page.lines() {
        if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
            found.entry(name.into()).or_default().insert(kind.into());
        } else if let Some((series, labels)) = line.split_once('{') {
            let family = ["_bucket", "_sum", "_count"].iter().find_map(|ending| series.strip_suffix(ending));
            let name = if found.contains_key(series) { series } else { family.unwrap_or(series) };
            let labels = labels
                .split("=\"")
                .map(|piece| piece.rsplit(['"', ',', '}', ' ']).next().unwrap_or_default());
            found
                .entry(name.into())
                .or_default()
                .extend(labels.filter(|label| !label.is_empty()).map(Into::into));
        }
    }
    found
}

fn assert_metrics_compatible(page: &str) {
    let new = metrics(page);
    let text = read(LAST, "metrics.txt");
    let broken = text.lines().filter_map(|line| {
        let (name, promised) = line.split_once(' ').expect("each line has a name and a type");
        let Some(new) = new.get(name) else {
            return Some(Incompatibility { name: name.into(), found: "was removed".into() });
        };
        let lost = promised.split(' ').any(|word| !new.contains(word));
        lost.then(|| Incompatibility { name: name.into(), found: format!("was {promised}, is {new:?}") })
    });
    assert_compatible(LAST, "metrics", &broken.collect::<Vec<_>>());
}

/// Starts a one-member cluster with the default configuration file of the release. Waits until the member's
/// address appears in the znode `/zookeeper/config`.
async fn fresh(quorate: &Path) -> Result<Cluster, RunError> {
    let file = released(LAST, "quorate.default.toml").display().to_string();
    // The responses were recorded without a configuration file, whereas the default file restricts administration
    // to roles.
    let cluster =
        Cluster::start(Options::members(1).flag("--config", file).flag("--admin-access", "anyone")).await?;
    let started = Instant::now();
    let arguments = ["get".to_owned(), "/zookeeper/config".to_owned()];
    loop {
        let output = run(quorate, &cluster.member(1).client, &arguments, "");
        if String::from_utf8_lossy(&output.stdout).contains("server.1=") {
            return Ok(cluster);
        }
        assert!(
            started.elapsed() < Duration::from_secs(60),
            "the member did not publish its address: {output:?}"
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Starts the current server, and uses the CLI binary `quorate` to replay the commands that were recorded
/// with the release. Asserts that the output matches the recording, apart from the differences that
/// exceptions.txt allows under `topic`. Returns the server's metrics page.
async fn replay_commands(topic: &str, quorate: &Path) -> Result<String, RunError> {
    let mut cluster = fresh(quorate).await?;
    std::fs::write(cluster.base_dir().join("keys"), "one\ntwo\nthree\n")?;
    // Reserve ports for a member that is never started, so that no other process uses them.
    let spare = cluster.add_slot(2, true)?.client.clone();
    let names = HashMap::from([("folder", cluster.base_dir().display().to_string()), ("spare", spare)]);
    assert_compatible(LAST, topic, &replay(LAST, "fresh", quorate, &cluster.member(1).client, &names));
    let (_, page) =
        admin::http_get(&cluster.member(1).http, "/metrics").await.expect("the member serves /metrics");
    Ok(page)
}

#[test]
fn command_output_and_metrics_match_the_release() -> Result<(), RunError> {
    let quorate = Binaries::find()?.quorate;
    assert_metrics_compatible(&run_local(replay_commands("fresh", &quorate))?);
    Ok(())
}

#[test]
fn membership_command_output_matches_the_release() -> Result<(), RunError> {
    run_local(async {
        let quorate = Binaries::find()?.quorate;
        let mut cluster = fresh(&quorate).await?;
        let joiner = cluster.add_slot(2, true)?;
        let names = HashMap::from([("peer", joiner.peer.clone()), ("joiner", joiner.client.clone())]);
        cluster.launch(2)?;
        assert_compatible(
            LAST,
            "members",
            &replay(LAST, "members", &quorate, &cluster.member(1).client, &names),
        );
        Ok(())
    })
}

/// Runs the last release's CLI against the current server. This also tests that release's SDK, which the
/// CLI uses for locks, elections, registrations and watches.
#[test]
#[ignore = "needs the released binaries in QUORATE_RELEASED"]
fn released_binaries_work_with_the_current_server() -> Result<(), RunError> {
    run_local(replay_commands("programs", &Released::find()?.quorate)).map(drop)
}
