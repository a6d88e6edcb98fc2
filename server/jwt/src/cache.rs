//! Stores an issuer's last key set, so that logins work after a restart while the issuer is down.
//!
//! The file has the URL on its first line, and then the response. It is not synced, because a damaged one only fails
//! to parse.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_runtime::threads::blocking_io;

use crate::settings::IssuerSettings;

pub(crate) struct Cache {
    path: PathBuf,
    first_line: Vec<u8>,
    /// What the file was last known to contain.
    contents: Vec<u8>,
}

impl Cache {
    /// Returns the issuer's cache, or `None` if its keys are in a file anyway.
    pub fn new(data_dir: &Path, settings: &IssuerSettings) -> Option<Cache> {
        settings.keys_file.is_none().then(|| Cache {
            path: data_dir.join(format!("jwt-keys-{}", settings.name)),
            first_line: format!("{}\n", settings.url()).into_bytes(),
            contents: Vec::new(),
        })
    }

    /// Returns the stored key set, unless it came from another URL.
    pub async fn load(&mut self) -> Option<&[u8]> {
        let path = self.path.clone();
        self.contents = blocking_io(move || fs::read(path)).await.ok()?;
        self.contents.strip_prefix(self.first_line.as_slice())
    }

    pub async fn store(&mut self, document: &[u8]) {
        let contents = [self.first_line.as_slice(), document].concat();
        if contents == self.contents {
            return;
        }
        let path = self.path.clone();
        // Writing in place discards withdrawn keys even if the disk is full.
        let written = blocking_io(move || fs::write(path, &contents).map(|()| contents)).await;
        if let Err(error) = &written {
            tracing::warn!(%error, path = %self.path.display(), "cannot store the keys of a JWT issuer");
        }
        self.contents = written.unwrap_or_default();
    }
}
