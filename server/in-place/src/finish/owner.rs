//! The user that will run the member: what it may access, and durable copies that belong to it.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, lchown};
use std::path::Path;
use std::process::Command;

use quorate_migrate::in_place::{rename, set_aside, sync_directory};
use quorate_migrate::{Error, Result};
use rustix::fs::Access;

use crate::preflight::resolve;

pub struct Owner {
    pub name: String,
    user: u32,
    pub group: u32,
    groups: Vec<u32>,
}

impl Owner {
    /// Looks up a user with `id`, which knows all of the system's user databases.
    pub fn find(name: &str) -> Result<Owner> {
        let ids = |flag: &str| {
            let output = Command::new("id").args([flag, "--", name]).output().ok()?;
            let text = String::from_utf8(output.stdout).ok()?;
            text.split_whitespace().map(|id| id.parse().ok()).collect::<Option<Vec<u32>>>()
        };
        let (Some(&[user]), Some(&[group]), Some(groups)) =
            (ids("-u").as_deref(), ids("-g").as_deref(), ids("-G"))
        else {
            return Err(Error::usage(format!("the user {name} does not exist"))
                .with_hint("install Quorate's package, create the user, or pass another --user"));
        };
        let own = rustix::process::geteuid();
        if !own.is_root() && own.as_raw() != user {
            return Err(Error::usage(format!("only root can give the member to the user {name}")));
        }
        Ok(Owner { name: name.into(), user, group, groups })
    }

    /// Returns whether the modes of `path` and its ancestors give this user the `access`.
    pub fn may(&self, access: Access, path: &Path) -> bool {
        let permits = |path: &Path, access: Access| {
            path.metadata().is_ok_and(|file| {
                let in_group = if self.groups.contains(&file.gid()) { 3 } else { 0 };
                let shift = if file.uid() == self.user { 6 } else { in_group };
                self.user == 0
                    || Access::from_bits_truncate((file.mode() >> shift & 0o7) as _).contains(access)
            })
        };
        let path = resolve(path);
        permits(&path, access) && path.ancestors().skip(1).all(|parent| permits(parent, Access::EXEC_OK))
    }

    pub fn require(&self, access: Access, directory: &Path) -> Result {
        if self.may(access, directory) {
            return Ok(());
        }
        Err(Error::conflict(format!("the user {} cannot use {}", self.name, directory.display()))
            .with_hint("change its permissions, or choose another path"))
    }

    /// Gives a file or a directory tree to this user.
    pub fn give(&self, path: &Path) -> io::Result<()> {
        if path.symlink_metadata()?.is_dir() {
            fs::read_dir(path)?.try_for_each(|entry| self.give(&entry?.path()))?;
        }
        lchown(path, Some(self.user), Some(self.group))
    }

    /// Creates a private directory for this user, unless it exists.
    pub fn create_directory(&self, path: &Path) -> io::Result<()> {
        if path.exists() {
            return Ok(());
        }
        create_public_directory(path)?;
        fs::set_permissions(path, Permissions::from_mode(0o700))?;
        self.give(path)
    }

    /// Copies a file or a directory tree for this user alone. Sockets are left out, and an existing file is set aside.
    pub fn copy(&self, from: &Path, to: &Path) -> io::Result<()> {
        let original = from.metadata()?;
        if original.is_dir() {
            self.create_directory(to)?;
            for entry in fs::read_dir(from)? {
                let name = entry?.file_name();
                self.copy(&from.join(&name), &to.join(&name))?;
            }
        } else if original.is_file() {
            set_aside(to)?;
            let mut copy = OpenOptions::new().write(true).create_new(true).mode(0o600).open(to)?;
            io::copy(&mut File::open(from)?, &mut copy)?;
            self.give(to)?;
            copy.sync_all()?;
        }
        to.parent().map_or(Ok(()), sync_directory)
    }

    /// Writes a file for this user's group. An existing one with another text is set aside.
    pub fn write(&self, path: &Path, text: &str, mode: u32) -> io::Result<()> {
        let temporary = path.with_added_extension("tmp");
        let mut file =
            OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
        lchown(&temporary, None, Some(self.group))?;
        file.set_permissions(Permissions::from_mode(mode))?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        if fs::read(path).is_ok_and(|existing| existing != text.as_bytes()) {
            set_aside(path)?;
        }
        rename(&temporary, path)
    }
}

/// Creates a directory and its ancestors so that every user can enter them, whatever the umask.
pub fn create_public_directory(path: &Path) -> io::Result<()> {
    let Some(parent) = path.parent().filter(|_| !path.exists()) else { return Ok(()) };
    create_public_directory(parent)?;
    fs::create_dir(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o755))?;
    sync_directory(parent)
}
