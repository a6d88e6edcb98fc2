//! The subtrees that `quorate cp` and `quorate diff` read, and the files of `quorate export file`.

use std::fs::File;
use std::io::{self, BufWriter, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use quorate_backup::destination::Destination;
use quorate_backup::encryption::{Label, PrivateKeys, is_encrypted};
use quorate_backup::snapshot_file;
use quorate_core::error::ErrorKind;
use quorate_subtree::file::{self, ExportOptions, Exported, SubtreeFile};
use quorate_subtree::{Moved, StateTree, Tree, WithoutSessionKeys};

use super::connection::Connection;
use super::outcome;
use super::progress::Steps;
use crate::{Error, Report, Result};

/// How a snapshot file starts.
const SNAPSHOT_MAGIC: &[u8] = b"QUORRECS";

/// A subtree that can be shown at any path.
pub enum Location {
    /// The subtree at a path of a cluster.
    Cluster(Connection, String),
    /// The subtree at a path of a snapshot.
    Snapshot(Box<StateTree>, String),
    /// A subtree file.
    File(Box<SubtreeFile<File>>),
}

impl Location {
    /// Opens a subtree file, or the subtree at `top` of a snapshot.
    pub fn open(path: &Path, top: &str) -> Result<Location> {
        let mut start = Vec::new();
        if path.is_file() {
            let read = File::open(path).and_then(|file| file.take(Label::BYTES_MAX).read_to_end(&mut start));
            read.map_err(|error| unreadable(path, &error))?;
        }
        if is_encrypted(&start) {
            return Err(Error::usage(format!("{} is encrypted", path.display()))
                .with_hint("decrypt it first with `age --decrypt`"));
        }
        if start.starts_with(SNAPSHOT_MAGIC) {
            return Ok(Location::Snapshot(
                Box::new(StateTree::new(snapshot_file::read(path, &PrivateKeys::default())?.state)),
                top.into(),
            ));
        }
        Ok(Location::File(Box::new(open_file(path, top)?)))
    }

    /// Fails unless the subtree exists.
    pub async fn require(&self) -> Result {
        let (node, path) = match self {
            Location::Cluster(cluster, path) => (cluster.tree().node(path).await?, path),
            Location::Snapshot(state, path) => (Tree::<Error>::node(&**state, path).await?, path),
            Location::File(_) => return Ok(()),
        };
        node.map(drop).ok_or_else(|| Error::not_found(format!("no such node: {path}")))
    }

    /// Returns the subtree with its root at `to`.
    pub fn at(&self, to: &str) -> Box<dyn Tree<Error> + '_> {
        match self {
            Location::Cluster(cluster, from) => {
                Box::new(Moved::new(WithoutSessionKeys(cluster.tree()), from, to))
            }
            Location::Snapshot(state, from) => Box::new(Moved::new(WithoutSessionKeys(&**state), from, to)),
            Location::File(file) => Box::new(Moved::new(&**file, file.top(), to)),
        }
    }
}

/// Checks a subtree file, or standard input for `-`, and places its root at `top`.
pub fn open_file(path: &Path, top: &str) -> Result<SubtreeFile<File>> {
    let (file, name) = match path {
        _ if path == Path::new("-") => (spool(&mut io::stdin()), "standard input".into()),
        _ if path.is_file() => (File::open(path), path.display().to_string()),
        _ => (File::open(path).and_then(|mut pipe| spool(&mut pipe)), path.display().to_string()),
    };
    let file = file.map_err(|error| unreadable(path, &error))?;
    SubtreeFile::open(file, &name, top).map_err(|error| Error::usage(error.detail))
}

/// Copies a stream into a temporary file without a name, because a copy reads its source more than once.
fn spool(stream: &mut dyn Read) -> io::Result<File> {
    let number = getrandom::u64().map_err(io::Error::other)?;
    let path = std::env::temp_dir().join(format!("quorate-{number:x}.json"));
    let mut file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
    std::fs::remove_file(&path)?;
    io::copy(stream, &mut file)?;
    Ok(file)
}

fn unreadable(path: &Path, error: &io::Error) -> Error {
    Error::usage(format!("cannot read {}: {error}", path.display()))
}

/// Writes the subtree at `top` as a file, which appears only once it is complete.
pub async fn export_file(
    source: &Connection,
    top: &str,
    mut destination: Destination,
    options: ExportOptions,
    report: &dyn Report,
) -> Result<Exported> {
    let failed = |error: io::Error| match error.kind() {
        io::ErrorKind::BrokenPipe => crate::Cause::ClosedPipe.into(),
        _ => Error::other(format!("the export is incomplete: {error}")),
    };
    let mut out = BufWriter::with_capacity(64 << 10, &mut destination);
    let mut sink = |text: &str| out.write_all(text.as_bytes()).map_err(failed);
    let exported = file::export(source.tree(), top, options, &Steps(report), &mut sink).await?;
    out.flush().map_err(failed)?;
    drop(out);
    exported.warnings().into_iter().for_each(|warning| outcome::warn(report, warning));
    if let Some(first) =
        exported.denied.items.iter().chain(&exported.masked.items).next().filter(|_| !exported.is_finished)
    {
        let error = Error::rejected(ErrorKind::NoAuth, format!("cannot export {first}"));
        return Err(error.with_hint("pass --partial to export what you may read"));
    }
    if let Connection::Plain(_) = source {
        report.note(&format!("{}; {}", super::NEEDS_ADMIN, super::KINDS_LOST));
    }
    destination.finish()?;
    Ok(exported)
}
