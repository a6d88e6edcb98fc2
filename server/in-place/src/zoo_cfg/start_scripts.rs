//! Adds the Java system properties that ZooKeeper's start scripts set to the keys of a zoo.cfg.
//!
//! The scripts are [evaluated](super::shell), never run. A security key whose value stays unknown stops the member.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use quorate_config::Settings;
use quorate_migrate::Finding;

use super::shell::{Shell, UNKNOWN};
use super::{File, JVM_FLAGS, convert, open, security};

/// The scripts beside zoo.cfg, in the order in which they are sourced: Debian's, and then ZooKeeper's own.
const SCRIPTS: [&str; 3] = ["environment", "zookeeper-env.sh", "java.env"];
/// How many files the scripts may source, which also ends a cycle.
const INCLUDES_MAX: usize = 32;
/// The errors which mean that there is no script at a path.
const ABSENT: [ErrorKind; 3] = [ErrorKind::NotFound, ErrorKind::IsADirectory, ErrorKind::NotADirectory];

/// What the start scripts have contributed.
#[derive(Default)]
pub struct Scripts {
    pub findings: Vec<Finding>,
    /// The script that has set each key.
    origins: BTreeMap<String, PathBuf>,
}

impl Scripts {
    /// Adds the properties of the scripts that belong to `zoo_cfg` to `file`, unless it has these keys already.
    pub fn merge(zoo_cfg: &Path, file: &mut File) -> Scripts {
        let zoo_cfg = std::path::absolute(zoo_cfg).unwrap_or_else(|_| zoo_cfg.into());
        let directory = zoo_cfg.parent().unwrap_or(Path::new("/"));
        // Debian's init script also reads /etc/default/zookeeper.
        let package = directory.ancestors().take(2).find(|path| path.ends_with("zookeeper"));
        let defaults = package.map(|package| package.with_file_name("default/zookeeper"));
        let (mut scripts, mut shell, mut properties) =
            (Scripts::default(), new_shell(directory), BTreeMap::new());
        for path in SCRIPTS.map(|name| directory.join(name)).into_iter().chain(defaults) {
            scripts.run(&mut shell, &path);
            let earlier = std::mem::replace(&mut properties, properties_of(&shell));
            let changed = properties.iter().filter(|(key, value)| earlier.get(*key) != Some(value));
            scripts.origins.extend(changed.map(|(key, _)| (key.clone(), path.clone())));
        }
        properties.retain(|key, _| !file.keys.contains_key(key));
        scripts.origins.retain(|key, _| properties.contains_key(key));
        for (key, value) in properties {
            let is_security = security::is_security_key(&key);
            if !value.contains(UNKNOWN) && (is_security || is_valid(&key, &value)) {
                file.keys.insert(key, value);
            } else if is_security || !key.starts_with("log.") {
                let problem =
                    format!("cannot tell which value {} gives {key}", scripts.origins[&key].display());
                let remedy =
                    "set it in zoo.cfg or export it in SERVER_JVMFLAGS, or remove it from the script";
                scripts.findings.push(Finding { blocking: is_security, ..Finding::notice(problem, remedy) });
            }
        }
        scripts
    }

    /// Adds the script's path to an error that starts with one of its keys.
    pub fn locate(&self, reason: &str) -> String {
        match reason.split_once(' ').and_then(|(key, rest)| Some((key, self.origins.get(key)?, rest))) {
            Some((key, script, rest)) => format!("{key} (set in {}) {rest}", script.display()),
            None => reason.into(),
        }
    }

    fn run(&mut self, shell: &mut Shell, script: &Path) {
        let (mut includes, opaque_before) = (0, opaque_words(shell));
        let mut is_incomplete = false;
        let mut read = |path: &Path| match open(path) {
            Ok(text) => Some(text),
            Err(error) if ABSENT.contains(&error.kind()) => None,
            Err(error) => {
                let problem = format!("cannot read {}, which may set security keys: {error}", path.display());
                self.findings.push(Finding::blocker(problem, "let this user read it, or remove it"));
                None
            }
        };
        let Some(text) = read(script) else { return };
        shell.run(&text, &mut |name| {
            includes += 1;
            let is_known = includes <= INCLUDES_MAX && !name.contains(UNKNOWN);
            is_incomplete |= !is_known;
            is_known.then(|| read(&script.with_file_name(name))).flatten()
        });
        if is_incomplete || opaque_words(shell) > opaque_before {
            self.findings.push(Finding::notice(
                format!(
                    "{} may take further flags from a command, a file or an unset variable",
                    script.display()
                ),
                "export any of ZooKeeper's properties among them in SERVER_JVMFLAGS",
            ));
        }
    }
}

/// Returns the shell of a start script. The flags in this process's environment are read separately.
fn new_shell(directory: &Path) -> Shell {
    let variables =
        std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    let mut shell = Shell::default();
    shell.inherited.insert("ZOOCFGDIR".into(), directory.to_string_lossy().into());
    shell.inherited.extend(variables.chain(JVM_FLAGS.map(|name| (name.into(), String::new()))));
    shell
}

fn flags_of(shell: &Shell) -> impl Iterator<Item = &str> {
    JVM_FLAGS.iter().filter_map(|name| shell.assigned.get(*name)).flat_map(|flags| flags.split_whitespace())
}

/// Counts the flags of which not even the name is known.
fn opaque_words(shell: &Shell) -> usize {
    flags_of(shell).filter(|flag| flag.starts_with(UNKNOWN)).count()
}

/// Returns the keys that the server gets. One that appears only elsewhere, except in a client's flags, may reach it
/// through a custom start script, so its value is unknown.
fn properties_of(shell: &Shell) -> BTreeMap<String, String> {
    let others = shell.assigned.iter().filter(|(name, _)| !name.contains("CLIENT")).map(|(_, value)| value);
    let words = others.chain(&shell.arguments).flat_map(|text| text.split_whitespace());
    let mentioned = words.filter_map(|word| Some(format!("{}{UNKNOWN}", &word[word.find("-D")?..])));
    let flags = Vec::from_iter(mentioned.chain(flags_of(shell).map(str::to_owned)));
    File::new("", &flags.join(" ")).keys.into_iter().filter(|(key, _)| !key.contains(UNKNOWN)).collect()
}

/// Returns whether a zoo.cfg could have this key. Java ignores a malformed value of most properties.
fn is_valid(key: &str, value: &str) -> bool {
    let mut file = File::new("dataDir=/", "");
    file.keys.insert(key.into(), value.into());
    convert(file, &Settings::default(), |_| Err(ErrorKind::NotFound.into())).is_ok()
}
