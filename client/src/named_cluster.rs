//! The clusters that are named in `~/.config/quorate/config.toml`. docs/develop/cli.md describes the file.

use std::collections::BTreeMap;
use std::path::PathBuf;

use quorate_core::text::decode;
use serde::Deserialize;

use crate::error::{Error, Result};

/// The contents of `config.toml`.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct File {
    current: Option<String>,
    clusters: BTreeMap<String, NamedCluster>,
}

/// How to connect to a cluster. Paths are as written: they start at the file's directory, or at `~/`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct NamedCluster {
    /// The name under which the file lists the cluster.
    #[serde(skip)]
    pub name: String,
    /// The members' client addresses.
    #[serde(deserialize_with = "list")]
    pub endpoints: Vec<String>,
    /// A file with the client's token or password, as for [`Credential::from_file`](crate::Credential::from_file).
    pub auth_file: Option<PathBuf>,
    /// The members' CA.
    pub tls_ca: Option<PathBuf>,
    /// The client's certificate.
    pub tls_cert: Option<PathBuf>,
    /// The certificate's key, if it has its own file.
    pub tls_key: Option<PathBuf>,
    /// The name in the members' certificates.
    pub tls_server_name: Option<String>,
    /// Whether to compress with gzip.
    #[serde(default)]
    pub gzip: bool,
    /// Whether to compress with Zstandard, which overrides `gzip`.
    #[serde(default)]
    pub zstd: bool,
}

impl NamedCluster {
    /// Reads the cluster called `name`, or else the file's `current` one, and returns it with the file's
    /// directory.
    ///
    /// # Errors
    /// [`Error::BadArguments`] if the file is invalid, or if `name` is given and not defined.
    pub fn load(name: Option<&str>) -> Result<Option<(NamedCluster, PathBuf)>> {
        let missing = |problem: String| name.map_or(Ok(None), |_| Err(Error::BadArguments(problem)));
        let Some(directory) = directory() else {
            return missing("cannot locate config.toml: neither HOME nor XDG_CONFIG_HOME is set".into());
        };
        let path = directory.join("config.toml");
        let bytes = match std::fs::read(&path) {
            Ok(bytes) => bytes,
            Err(error) => {
                let example = "a [clusters.NAME] section with endpoints = [\"HOST:7400\"]";
                return missing(format!("{}: {error}; create the file and add {example}", path.display()));
            }
        };
        let invalid =
            |error: &dyn std::fmt::Display| Error::BadArguments(format!("{}: {error}", path.display()));
        let text = decode(&bytes).map_err(|error| invalid(&error))?;
        let cluster = NamedCluster::find(&text, name).map_err(|error| invalid(&error))?;
        Ok(cluster.map(|cluster| (cluster, directory)))
    }

    /// Like [`NamedCluster::load`], for the text of a file.
    ///
    /// # Errors
    /// Same as [`NamedCluster::load`].
    pub fn find(text: &str, name: Option<&str>) -> Result<Option<NamedCluster>> {
        let mut file: File = toml::from_str(text).map_err(|error: toml::de::Error| {
            // The error's own text quotes the whole line, which may hold a secret.
            let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
            let line = before.matches('\n').count() + 1;
            Error::BadArguments(format!(
                "line {line}: {}",
                quorate_core::text::without_value(error.message())
            ))
        })?;
        let Some(name) = name.map(str::to_owned).or(file.current) else { return Ok(None) };
        Err(Error::BadArguments(match file.clusters.remove(&name) {
            Some(cluster) if cluster.endpoints.is_empty() => format!("clusters.{name}: endpoints is empty"),
            Some(cluster) => return Ok(Some(NamedCluster { name, ..cluster })),
            None => {
                let names: Vec<&str> = file.clusters.keys().map(String::as_str).collect();
                format!("unknown cluster {name:?}; defined clusters: {}", names.join(", "))
            }
        }))
    }
}

/// Accepts an array, or a string with commas.
fn list<'de, D: serde::Deserializer<'de>>(input: D) -> Result<Vec<String>, D::Error> {
    match toml::Value::deserialize(input)? {
        toml::Value::String(text) => Ok(text.split(',').map(|item| item.trim().into()).collect()),
        array => array.try_into().map_err(serde::de::Error::custom),
    }
}

fn directory() -> Option<PathBuf> {
    let variable = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    Some(variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")))?.join("quorate"))
}
