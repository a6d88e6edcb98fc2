//! Where a snapshot or an export is written: a regular file, which appears atomically, or a stream such as a pipe.

use std::fs::{self, File, Metadata};
use std::io::{self, IsTerminal, Seek, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorate_core::state::State;

use crate::partial_file::PartialFile;
use crate::{Error, Result, snapshot_file};

/// Receives the bytes of a download.
pub(crate) trait Sink {
    /// Discards what was written, so that the download can start again.
    fn restart(&mut self) -> Result;
    async fn push(&mut self, bytes: Bytes) -> Result;
}

impl Sink for PartialFile {
    fn restart(&mut self) -> Result {
        self.file.set_len(0).and_then(|()| self.file.rewind()).map_err(|error| self.failed(&error))
    }

    async fn push(&mut self, bytes: Bytes) -> Result {
        self.append(&bytes)
    }
}

/// The destination that an operator has named. Links and special files are written through, never replaced.
pub struct Destination {
    path: PathBuf,
    kind: Kind,
    may_overwrite: bool,
}

enum Kind {
    File(PartialFile),
    Stream { file: File, is_stdout: bool, has_begun: bool },
}

impl Destination {
    /// Opens `path`, where `-` is standard output. Opening a FIFO waits for its reader.
    ///
    /// # Errors
    /// Fails with a conflict if data would be overwritten without `may_overwrite`. Rejects a terminal.
    pub fn open(path: &Path, may_overwrite: bool) -> Result<Destination> {
        let destination = Destination::open_for_text(path, may_overwrite)?;
        if matches!(&destination.kind, Kind::Stream { file, .. } if file.is_terminal()) {
            return Err(Error::usage("cannot write a snapshot to a terminal; redirect the output"));
        }
        Ok(destination)
    }

    /// Like [`Destination::open`], but accepts a terminal.
    pub fn open_for_text(path: &Path, may_overwrite: bool) -> Result<Destination> {
        let invalid = |error: io::Error| Error::usage(format!("cannot write {}: {error}", path.display()));
        let is_stdout = path == Path::new("-") || is_link_to_stdout(path);
        let file = match fs::metadata(path) {
            _ if is_stdout => stdout(),
            Err(error) if path.is_symlink() => Err(error),
            Err(_) => return Ok(Destination { may_overwrite, ..Destination::file(path.into())? }),
            Ok(found) if !may_overwrite && !is_stream(&found) => {
                return Err(Error::conflict(format!("{} already exists", path.display())));
            }
            Ok(found) if found.is_file() => return Destination::file(path.canonicalize().map_err(invalid)?),
            Ok(_) => File::options().write(true).open(path),
        };
        let file = file.map_err(invalid)?;
        let path = if is_stdout { "standard output".into() } else { path.into() };
        Ok(Destination { path, kind: Kind::Stream { file, is_stdout, has_begun: false }, may_overwrite })
    }

    /// Starts a regular file that will replace whatever is at `path`, even a link.
    pub fn file(path: PathBuf) -> Result<Destination> {
        Ok(Destination { kind: Kind::File(PartialFile::create(&path)?), path, may_overwrite: true })
    }

    /// Returns whether the snapshot goes to standard output, where nothing else may then be printed.
    pub fn is_stdout(&self) -> bool {
        matches!(self.kind, Kind::Stream { is_stdout: true, .. })
    }

    /// Writes `state` as a snapshot that `quorated restore` accepts, and finishes it.
    pub fn save(self, state: &State) -> Result {
        match &self.kind {
            Kind::File(partial) => {
                snapshot_file::write(state, 1, &partial.file).map_err(|error| partial.failed(&error))?
            }
            Kind::Stream { file, .. } => {
                snapshot_file::write(state, 1, file).map_err(|error| incomplete(&self.path, &error))?
            }
        }
        self.finish()
    }

    /// Makes the snapshot durable, and gives a file its name.
    pub fn finish(self) -> Result {
        match self.kind {
            Kind::File(partial) if self.may_overwrite => partial.finish(&self.path),
            // Another command may have written the file meanwhile.
            Kind::File(partial) => match partial.finish_new(&self.path)? {
                true => Ok(()),
                false => Err(Error::conflict(format!("{} already exists", self.path.display()))),
            },
            Kind::Stream { file, .. } if file.metadata().is_ok_and(|found| is_stream(&found)) => Ok(()),
            Kind::Stream { file, .. } => file.sync_all().map_err(|error| incomplete(&self.path, &error)),
        }
    }
}

impl Write for Destination {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.kind {
            Kind::File(partial) => partial
                .append(bytes)
                .map(|()| bytes.len())
                .map_err(|error| io::Error::other(error.to_string())),
            Kind::Stream { file, .. } => file.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Sink for Destination {
    fn restart(&mut self) -> Result {
        match &mut self.kind {
            Kind::File(partial) => partial.restart(),
            Kind::Stream { has_begun: false, .. } => Ok(()),
            Kind::Stream { .. } => Err(Error::unavailable(format!(
                "the download was interrupted; discard what was written to {}",
                self.path.display()
            ))),
        }
    }

    async fn push(&mut self, bytes: Bytes) -> Result {
        match &mut self.kind {
            Kind::File(partial) => partial.append(&bytes),
            Kind::Stream { file, has_begun, .. } => {
                *has_begun = true;
                // A slow reader must not keep the connection from answering the member's pings.
                let file = file.try_clone();
                let written = tokio::task::spawn_blocking(move || file?.write_all(&bytes)).await;
                written
                    .unwrap_or_else(|error| Err(error.into()))
                    .map_err(|error| incomplete(&self.path, &error))
            }
        }
    }
}

fn incomplete(path: &Path, error: &io::Error) -> Error {
    Error::other(format!("cannot write to {}: {error}; the snapshot is incomplete", path.display()))
}

/// Returns whether a file only passes data on, so that writing to it destroys nothing.
fn is_stream(found: &Metadata) -> bool {
    !found.is_file() && !found.is_dir() && !found.file_type().is_block_device()
}

/// Returns an unbuffered handle of standard output.
fn stdout() -> io::Result<File> {
    io::stdout().as_fd().try_clone_to_owned().map(File::from)
}

fn is_link_to_stdout(path: &Path) -> bool {
    if let (Ok(found), Ok(own)) = (fs::metadata(path), stdout().and_then(|file| file.metadata())) {
        return path.is_symlink() && (found.dev(), found.ino()) == (own.dev(), own.ino());
    }
    false
}
