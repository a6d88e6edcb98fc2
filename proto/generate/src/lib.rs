//! Generates the Rust code of every .proto file in the repository.
//!
//! Its output is committed, so that a build needs no protobuf compiler. After changing a .proto file, run
//! `cargo run --manifest-path proto/generate/Cargo.toml`. A test fails if the committed code is out of date.

mod service;

use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};

/// A directory of .proto files, with the output directory and style of its generated code.
struct Job {
    protos: &'static str,
    generated: &'static str,
    style: Style,
}

#[derive(Clone, Copy)]
enum Style {
    /// Generates clients and servers that are built on `quorate_proto::rpc`, and descriptors for gRPC
    /// reflection.
    Quorate,
    /// Like `Quorate`, but generates no descriptors for gRPC reflection. It is used for .proto files that
    /// define only a subset of a third-party API.
    Foreign,
    /// Generates tonic's standard clients, and servers only for our own packages.
    Tonic,
}

const JOBS: [Job; 3] = [
    Job { protos: "proto/proto", generated: "proto/src/generated", style: Style::Quorate },
    Job { protos: "proto/foreign", generated: "proto/src/foreign", style: Style::Foreign },
    Job { protos: "bench/proto", generated: "bench/src/generated", style: Style::Tonic },
];

/// The messages that the CLI prints as JSON. The names and order of their fields are part of its stable output.
const PRINTED: [&str; 8] = [
    ".quorate.v1.AccessDecision",
    ".quorate.v1.Backup",
    ".quorate.v1.Exports",
    ".quorate.v1.ListServicesResponse",
    ".quorate.v1.OwnershipWarning",
    ".quorate.v1.Resources",
    ".quorate.v1.ServiceSummary",
    ".quorate.v1.UserInfo",
];

/// Returns the root directory of the repository.
pub fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Writes all generated files below `target`, laid out as in the repository.
///
/// # Errors
/// Fails if a .proto file does not compile or an output file cannot be written.
pub fn generate(target: &Path) -> Result<(), Box<dyn Error>> {
    for job in JOBS {
        let protos = repository().join(job.protos);
        let out = target.join(job.generated);
        fs::create_dir_all(&out)?;
        let mut files = Vec::new();
        find_files(&protos, &mut files)?;
        files.retain(|file| file.extension().is_some_and(|extension| extension == "proto"));
        files.sort();
        let mut compiler = protox::Compiler::new([&protos])?;
        compiler.include_imports(true).include_source_info(true).open_files(&files)?;
        match job.style {
            Style::Quorate | Style::Foreign => {
                if matches!(job.style, Style::Quorate) {
                    fs::write(out.join("descriptors.bin"), compiler.encode_file_descriptor_set())?;
                }
                let mut config = prost_build::Config::new();
                for message in PRINTED {
                    config.message_attribute(message, "#[derive(::serde::Serialize)]");
                }
                config
                    .bytes(["."])
                    // A resource's version is the hash of its bytes, so the entries need a fixed order.
                    .btree_map([".envoy.service.discovery.v3.Metadata"])
                    .out_dir(&out)
                    // A claim is much larger than any other request.
                    .boxed(".quorate.v1.Request.operation.claim")
                    .boxed(".quorate.v1.Claim.subject.instance")
                    .service_generator(Box::new(service::Generator))
                    .compile_fds(compiler.file_descriptor_set())?;
            }
            Style::Tonic => {
                let configure = || tonic_prost_build::configure().bytes(".").out_dir(&out);
                let mut descriptors = compiler.file_descriptor_set();
                configure().build_server(false).compile_fds(descriptors.clone())?;
                descriptors.file.retain(|file| file.package().starts_with("quorate."));
                configure().compile_fds(descriptors)?;
            }
        }
        move_into_modules(&out)?;
    }
    Ok(())
}

/// Moves prost-build's per-package files into a module tree (`quorate.v1.rs` becomes `quorate/v1.rs`), and
/// prepends a module comment to each.
fn move_into_modules(out: &Path) -> std::io::Result<()> {
    for entry in fs::read_dir(out)? {
        let file = entry?.path();
        let name = file.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let Some(package) = name.strip_suffix(".rs").filter(|_| file.is_file()) else { continue };
        let code = fs::read_to_string(&file)?;
        let module = out.join(package.replace('.', "/")).with_extension("rs");
        fs::remove_file(&file)?;
        fs::create_dir_all(module.parent().unwrap_or(out))?;
        let description = format!(
            "//! Generated code for `{package}`. Do not edit: change the .proto files and run `cargo run --manifest-path proto/generate/Cargo.toml`."
        );
        fs::write(module, format!("{description}\n\n{code}"))?;
    }
    Ok(())
}

/// Returns the sorted paths of the generated files below `root`, relative to `root`.
///
/// # Errors
/// Fails if a directory cannot be read.
pub fn generated_files(root: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for job in JOBS {
        find_files(&root.join(job.generated), &mut found)?;
    }
    let below_root = |file: PathBuf| file.strip_prefix(root).map(Path::to_owned).unwrap_or(file);
    let mut found: Vec<PathBuf> = found.into_iter().map(below_root).collect();
    found.sort();
    Ok(found)
}

fn find_files(directory: &Path, found: &mut Vec<PathBuf>) -> std::io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            find_files(&path, found)?;
        } else {
            found.push(path);
        }
    }
    Ok(())
}
