//! Replaces ZooKeeper's files with staged ones, behind the fence. The old files are kept.
//!
//! `version-2` may be a mount point or a link, so it is never renamed: the files move one by one. The name of the
//! staging directory, which is inside it, shows a second run where to continue, without the cluster.
//!
//! ```text
//! quorate.staged       nothing has changed; a second run starts again
//! quorate.committed    the member gets its tombstone, and the old files leave
//! quorate.installing   the new files arrive, and then the fence leaves
//! ```

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::Written;
use crate::files::VERSION_DIR;
use crate::in_place::directory::FENCE_FILES;
use crate::in_place::disk::{
    copy_owner, create_directory, list, move_into, read_json, rename, sync_directory, try_moving, unused_name,
};
use crate::in_place::member_dir::Tombstone;
use crate::in_place::{Directory, Host, Stage};
use crate::{Error, Report, Result};

pub(super) const STAGED: &str = "quorate.staged";
const COMMITTED: &str = "quorate.committed";
const INSTALLING: &str = "quorate.installing";
pub(super) const RECEIPT: &str = "returned-from-quorate.json";

/// Describes the new files, and is installed with them.
#[derive(Serialize, Deserialize)]
pub(super) struct Receipt {
    pub written: Written,
    /// Whether they hold the state of a retired cluster.
    pub is_final: bool,
}

/// Returns whether an installation has begun, and has not ended.
pub fn is_unfinished(directory: &Directory) -> bool {
    [COMMITTED, INSTALLING].iter().any(|name| directory.data_dir.join(VERSION_DIR).join(name).exists())
}

/// Returns the receipt of the last installation, whether or not that has ended.
pub(super) fn receipt(directory: &Directory) -> Result<Option<Receipt>> {
    let paths = [COMMITTED, INSTALLING, "."]
        .map(|name| directory.data_dir.join(VERSION_DIR).join(name).join(RECEIPT));
    paths.iter().find_map(|path| read_json(path).transpose()).transpose()
}

/// Tries each step of [`complete`] on the real files, and leaves them as they were.
pub(super) fn rehearse(directory: &Directory) -> Result {
    if let Some(logs) = directory.log_dir.as_ref().map(|parent| parent.join(VERSION_DIR)) {
        let nearest = logs.ancestors().find(|path| path.symlink_metadata().is_ok()).unwrap_or(Path::new("."));
        try_moving(nearest, &[]).map_err(|error| Error::in_file(&logs, error))?;
    }
    for files in directory.fenced_directories() {
        try_moving(&files, &old_files(&files).map_err(|error| Error::in_file(&files, error))?)?;
    }
    directory.try_release()
}

/// Takes the irreversible step, after which the staged files supersede both ZooKeeper's and the member's.
pub(super) fn commit(directory: &Directory) -> Result {
    let files = directory.data_dir.join(VERSION_DIR);
    rename(&files.join(STAGED), &files.join(COMMITTED)).map_err(|error| Error::in_file(&files, error))
}

/// Installs the committed files, or continues with that.
pub(super) fn complete(host: &Host, report: &dyn Report) -> Result {
    let directory = &host.directory;
    let files = directory.data_dir.join(VERSION_DIR);
    let installing = files.join(INSTALLING);
    let failed =
        |error| Error::in_file(&files, error).with_hint("remove the cause, and run the command again");
    if files.join(COMMITTED).exists() {
        if let Err(error) = Tombstone::Returned.write(&host.member_dir) {
            // A retired member serves nothing, so it may belong to another user.
            if !receipt(directory)?.is_some_and(|receipt| receipt.is_final) {
                return Err(error);
            }
            report.warn(&format!(
                "cannot keep the member from starting again, so disable its service: {error}"
            ));
        }
        create_log_directory(directory).map_err(failed)?;
        directory.write_fence()?;
        // With its old logs, a leader would send an outdated server only those, and not the snapshot.
        for files in directory.fenced_directories() {
            set_old_files_aside(&files).map_err(failed)?;
        }
        rename(&files.join(COMMITTED), &installing).map_err(failed)?;
    }
    list(&installing).and_then(|new| move_into(&files, &new)).map_err(failed)?;
    directory.mark(Stage::Returned)?;
    directory.release()?;
    fs::remove_dir(&installing).and_then(|()| sync_directory(&files)).map_err(failed)
}

fn create_log_directory(directory: &Directory) -> io::Result<()> {
    let Some(logs) = directory.log_dir.as_ref().map(|parent| parent.join(VERSION_DIR)) else { return Ok(()) };
    if !logs.exists() {
        fs::create_dir_all(&logs)?;
        copy_owner(&directory.data_dir, &logs)?;
    }
    Ok(())
}

/// Moves the files in a `version-2` to `version-2.old-N`, which is beside it if possible, and otherwise inside it.
fn set_old_files_aside(files: &Path) -> io::Result<()> {
    let old = old_files(files)?;
    if old.is_empty() {
        return Ok(());
    }
    let kept = match try_moving(&files.with_file_name("."), &old) {
        Ok(()) => unused_name(files),
        Err(_) => unused_name(&files.join(VERSION_DIR)),
    };
    create_directory(&kept)?;
    // The directory may be all that keeps other users from reading the files.
    fs::set_permissions(&kept, files.metadata()?.permissions())?;
    move_into(&kept, &old)
}

fn old_files(files: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = list(files)?;
    paths.retain(|path| !path.is_dir() && !FENCE_FILES.iter().any(|name| path.ends_with(name)));
    Ok(paths)
}
