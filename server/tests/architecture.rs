//! Checks project rules that the compiler does not enforce: the dependency order of the crates,
//! which crates may use which libraries, that every file starts with a description, and that links in
//! documents resolve.

use std::fs;
use std::path::{Path, PathBuf};

/// The crates below `server/`, from the bottom up. Each may depend only on those before it.
const LAYERS: [&str; 19] = [
    "runtime",
    "state",
    "storage",
    "transport",
    "jwt",
    "consensus",
    "coordination",
    "locks",
    "discovery",
    "admin",
    "frontends",
    "grpc",
    "xds",
    "zookeeper",
    "dns",
    "console",
    "consul",
    "config",
    "in-place",
];
/// The layers that serve clients.
const FRONTENDS: [&str; 7] = ["frontends", "grpc", "xds", "zookeeper", "dns", "console", "consul"];
/// The crates that the console uses too, the SDK, and the crates of the command-line tool, from the bottom up.
const CLIENT_LAYERS: [&str; 8] = [
    "tools/decode",
    "tools/subtree",
    "client",
    "tools/backup",
    "tools/migrate",
    "tools/sources",
    "cli/terminal",
    "cli",
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("server/ is in the workspace").into()
}

fn files_below(directory: &Path, ending: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let Ok(entries) = fs::read_dir(directory) else { return found };
    for entry in entries {
        let path = entry.expect("a readable directory").path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if path.is_dir() && name != "target" && !name.starts_with('.') {
            found.extend(files_below(&path, ending));
        } else if name.ends_with(ending) {
            found.push(path);
        }
    }
    found.sort();
    found
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).expect("a readable text file")
}

/// Returns a file's text without its comment lines, so that the checks apply only to code.
fn code(path: &Path) -> String {
    read(path).lines().filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n")
}

fn directory(layer: &str) -> PathBuf {
    if LAYERS.contains(&layer) { root().join("server").join(layer) } else { root().join(layer) }
}

fn sources(layer: &str) -> Vec<PathBuf> {
    let files = files_below(&directory(layer).join("src"), ".rs");
    assert!(!files.is_empty(), "{layer} has no sources");
    files
}

/// Returns the name that the layer's manifest gives its package.
fn package(layer: &str) -> String {
    let manifest: toml::Table = read(&directory(layer).join("Cargo.toml")).parse().expect("a valid manifest");
    manifest["package"]["name"].as_str().expect("a package has a name").into()
}

fn depends_on(layer: &str, package: &str) -> bool {
    let manifest = read(&directory(layer).join("Cargo.toml"));
    manifest.lines().any(|line| line.split(['.', ' ']).next() == Some(package))
}

#[test]
fn crates_depend_only_on_lower_layers() {
    for (position, layer) in LAYERS.iter().enumerate() {
        for higher in LAYERS[position + 1..].iter().chain(&["server"]) {
            assert!(!depends_on(layer, &package(higher)), "{layer} depends on {higher}");
        }
    }
}

#[test]
fn the_tools_depend_only_on_lower_layers_and_not_on_the_server() {
    for (position, layer) in CLIENT_LAYERS.iter().enumerate() {
        for other in CLIENT_LAYERS[position + 1..].iter().chain(&LAYERS).chain(&["server"]) {
            assert!(!depends_on(layer, &package(other)), "{layer} depends on {other}");
        }
    }
}

#[test]
fn only_the_cli_parses_arguments_and_draws_progress() {
    for package in ["clap", "indicatif"] {
        let users: Vec<_> = CLIENT_LAYERS.into_iter().filter(|layer| depends_on(layer, package)).collect();
        assert_eq!(users, ["cli/terminal", "cli"], "{package}");
    }
}

#[test]
fn the_modules_that_commands_share_import_no_command() {
    let above = ["commands", "command_line.rs", "shell", "parsers.rs", "lib.rs"]
        .map(|name| root().join("cli/src").join(name));
    for path in sources("cli").iter().filter(|path| !above.iter().any(|above| path.starts_with(above))) {
        let text = code(path);
        let production = text.split("mod tests {").next().unwrap_or_default();
        assert!(!production.contains("crate::command"), "{} imports a command", path.display());
    }
}

#[test]
fn frontends_do_not_bypass_the_coordinator() {
    for layer in FRONTENDS {
        for lower in ["consensus", "storage", "state"] {
            assert!(!depends_on(layer, &package(lower)), "{layer} depends on {lower}");
        }
    }
}

#[test]
fn frontends_use_only_their_parts_of_the_coordinator() {
    let parts =
        ["authorizer", "availability", "reads", "sessions", "system", "view", "writes", "replica", "local"];
    for layer in FRONTENDS {
        let allowed = match layer {
            "frontends" => "authorizer reads view",
            "grpc" | "consul" => "authorizer availability reads sessions view writes",
            "zookeeper" => "authorizer availability reads sessions view",
            "console" => "authorizer availability reads view writes",
            "dns" => "availability view",
            "http" => "availability",
            _ => "",
        };
        for path in sources(layer) {
            let text = code(&path);
            for part in parts.iter().filter(|part| !allowed.contains(**part)) {
                assert!(!text.contains(&format!(".{part}()")), "{} uses {part}", path.display());
            }
        }
    }
}

#[test]
fn openraft_and_sled_stay_in_their_crates() {
    let users = |package| LAYERS.into_iter().filter(|layer| depends_on(layer, package)).collect::<Vec<_>>();
    assert_eq!(users("openraft"), ["storage", "consensus"]);
    assert_eq!(users("sled"), ["storage"]);
}

#[test]
fn the_core_is_pure() {
    let forbidden = [
        "SystemTime",
        "std::time::Instant",
        "TcpStream",
        "std::fs",
        "std::thread",
        "tokio",
        "rand::",
        "async fn",
    ];
    for path in files_below(&root().join("core/src"), ".rs") {
        let text = code(&path);
        for word in forbidden {
            assert!(!text.contains(word), "{} uses {word}", path.display());
        }
    }
}

#[test]
fn every_source_file_starts_with_a_description() {
    let directories = ["core/src", "proto/src", "server/src", "jepsen-tests/src", "bench/src"];
    let files = directories.into_iter().flat_map(|directory| files_below(&root().join(directory), ".rs"));
    let missing: Vec<PathBuf> = files
        .chain(LAYERS.into_iter().chain(CLIENT_LAYERS).flat_map(sources))
        .filter(|path| !read(path).starts_with("//!"))
        .collect();
    assert!(missing.is_empty(), "these files do not start with //!: {missing:#?}");
}

#[test]
fn links_in_documents_resolve() {
    let mut broken = Vec::new();
    for path in files_below(&root(), ".md") {
        let text = read(&path);
        let directory = path.parent().expect("a file has a parent directory");
        for piece in text.split("](").skip(1) {
            let target = piece.split(')').next().unwrap_or_default();
            if target.starts_with("http") || target.starts_with('#') || target.is_empty() {
                continue;
            }
            let file = target.split('#').next().unwrap_or_default();
            if !directory.join(file).exists() {
                broken.push(format!("{}: {target}", path.display()));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn only_the_codec_knows_how_an_instances_state_is_stored() {
    let stored = [
        "\"has not passed",
        "\"quorate:withheld",
        "\"quorate:no-panic",
        "instance.reason ==",
        "instance.reason.ends_with",
    ];
    let files = LAYERS.into_iter().chain(CLIENT_LAYERS).chain(["core", "proto"]).flat_map(sources);
    for path in files.filter(|path| !path.starts_with(root().join("core/src/codec"))) {
        let text = code(&path);
        assert_eq!(stored.iter().find(|word| text.contains(**word)), None, "{}", path.display());
    }
}
