//! The door for whoever may read this member's data anyway: a Unix socket in its data directory. Its callers are the
//! superuser, so a cluster always has somebody who can give roles.
//!
//! No network address counts as this machine: behind a proxy, or in a container, everybody looks so.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use tokio::net::{UnixListener, UnixStream};

use crate::security::socket::Socket;

/// The socket's name.
pub const NAME: &str = "admin.sock";

/// Opens the door. The data directory must be this process's alone: what a crash left there is replaced.
///
/// # Errors
/// The file system's; above all, a socket's whole path has at most 107 bytes.
pub fn open(data_dir: &Path) -> io::Result<BoxStream<'static, Socket>> {
    let path = data_dir.join(NAME);
    match std::fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = UnixListener::bind(&path)?;
    let file = SocketFile(path);
    std::fs::set_permissions(&file.0, Permissions::from_mode(0o600))?;
    let callers = futures_util::stream::unfold((listener, file), |(listener, file)| async move {
        loop {
            match listener.accept().await {
                Ok((stream, _)) if is_ours(&stream) => {
                    return Some((Socket::of_superuser(stream), (listener, file)));
                }
                Ok(_) => tracing::warn!("another user of this machine is refused at {NAME}"),
                Err(error) => {
                    tracing::debug!(%error, "a connection to {NAME} cannot be accepted");
                    tokio::time::sleep(crate::connection_limit::AGAIN).await;
                }
            }
        }
    });
    Ok(callers.boxed())
}

/// Goes with the member that stops: not every program that copies a directory can copy a socket.
struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_file(&self.0) {
            tracing::debug!(%error, "{NAME} stays");
        }
    }
}

/// Whether root or the member's own user calls. The file's mode says the same, but not before it is set.
fn is_ours(stream: &UnixStream) -> bool {
    let caller = stream.peer_cred().map(|credentials| credentials.uid());
    caller.is_ok_and(|uid| uid == 0 || uid == rustix::process::geteuid().as_raw())
}
