//! The operands of `quorate cp` and `quorate diff`.

use std::path::PathBuf;
use std::str::FromStr;

use clap::{Args, Command, FromArgMatches};
use quorate_core::tree::path;
use quorate_migrate::mirror::{Connection, Location};

use crate::arguments::GlobalArguments;
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::values::parse_node_path;

/// A subtree: `/PATH`, `CLUSTER:/PATH`, `@FILE` or `@SNAPSHOT:/PATH`.
#[derive(Clone, Debug)]
pub enum Place {
    Cluster { name: Option<String>, path: String },
    File { file: PathBuf, path: Option<String> },
}

impl FromStr for Place {
    type Err = String;

    fn from_str(text: &str) -> Result<Place, String> {
        let start = if text.starts_with('/') { Some(0) } else { text.find(":/").map(|colon| colon + 1) };
        let (prefix, path) =
            start.map_or((text, None), |start| (&text[..start.saturating_sub(1)], Some(&text[start..])));
        if text.starts_with(':') || prefix == "@" {
            return Err("the name of the cluster or the file is empty, as with an unset variable".into());
        }
        let Ok(path) = path.map(parse_node_path).transpose();
        path.as_deref().map(path::validate).transpose().map_err(|error| error.detail)?;
        match (prefix.strip_prefix('@'), path) {
            (Some(file), path) => Ok(Place::File { file: file.into(), path }),
            (None, Some(path)) => {
                Ok(Place::Cluster { name: (!prefix.is_empty()).then(|| prefix.into()), path })
            }
            (None, None) => Err("expected /PATH, CLUSTER:/PATH, @FILE or @SNAPSHOT:/PATH".into()),
        }
    }
}

impl Place {
    pub fn path(&self) -> Option<&str> {
        match self {
            Place::Cluster { path, .. } => Some(path),
            Place::File { path, .. } => path.as_deref(),
        }
    }

    /// Returns the context for a named cluster, which the caller must close. It is the one that `--cluster` gives.
    pub fn context(&self) -> Outcome<Option<Context>> {
        let Place::Cluster { name: Some(name), .. } = self else { return Ok(None) };
        let invalid = |error: clap::Error| Failure::usage(error.to_string());
        let command = GlobalArguments::augment_args(Command::new("quorate"));
        let given =
            command.try_get_matches_from(["quorate", &format!("--cluster={name}")]).map_err(invalid)?;
        let mut global = GlobalArguments::from_arg_matches(&given).map_err(invalid)?;
        crate::clusters::apply_config_file(&mut global, &given)?;
        Context::new(&global).map(Some)
    }

    /// Opens the subtree. A file's root, and a snapshot's subtree unless it has a path, are at `top`.
    pub async fn open(&self, context: &mut Context, top: &str) -> Outcome<Location> {
        match self {
            Place::Cluster { path, .. } => {
                Ok(Location::Cluster(connect(context).await?, context.chroot.to_server_path(path)))
            }
            Place::File { file, path } => match Location::open(file, path.as_deref().unwrap_or(top))? {
                Location::File(_) if path.is_some() => {
                    Err(Failure::usage(format!("{} is a subtree file, which takes no path", file.display())))
                }
                location => Ok(location),
            },
        }
    }
}

pub(super) async fn connect(context: &mut Context) -> Outcome<Connection> {
    Connection::open(context.api.admin.duplicate(), context.session()).await
}

/// Closes the sessions with named clusters.
pub(super) async fn close(contexts: [Option<Context>; 2]) {
    for mut context in contexts.into_iter().flatten() {
        context.close().await;
    }
}
