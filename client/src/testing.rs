//! A real cluster for an application's tests.
//!
//! ```no_run
//! # async fn test() -> quorate::Result<()> {
//! let cluster = quorate::testing::DevCluster::start().await?;
//! let client = cluster.client().await?;
//! let guard = quorate::recipes::Lock::new(&client, "/lock").acquire().await?;
//! cluster.expire_session(&client).await?;
//! assert_eq!(guard.lost().await, quorate::Error::SessionExpired);
//! # Ok(())
//! # }
//! ```

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use quorate_core::error::ErrorKind;
use quorate_proto::convert::error_from_status;
use quorate_proto::v1::CloseSessionRequest;
use quorate_proto::v1::cluster_client::ClusterClient;

use crate::{Client, ClientBuilder, Error, Result};

/// The client ports to choose from. They are below the ephemeral range, which outgoing connections use.
const PORTS: Range<u16> = 25_000..32_000;
/// A member exits if one of its ports is taken, and is then started on others, this often at most.
const ATTEMPTS_MAX: usize = 8;
const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A `quorated dev` process with one member on free loopback ports. Dropping it stops the process and deletes
/// its data. The process also stops if this one is killed.
#[derive(Debug)]
pub struct DevCluster {
    endpoint: String,
    process: Child,
    directory: Directory,
}

impl DevCluster {
    /// Starts the program that the variable `QUORATED` names, or else `quorated` from the `PATH`.
    ///
    /// # Errors
    /// [`Error::BadArguments`] if the program cannot be run; [`Error::Connect`], with its log, if it does not
    /// become ready.
    pub async fn start() -> Result<DevCluster> {
        let program = std::env::var_os("QUORATED").filter(|program| !program.is_empty());
        DevCluster::start_program(program.unwrap_or_else(|| "quorated".into())).await
    }

    /// Like [`DevCluster::start`], with the path of `quorated`.
    pub async fn start_program(program: impl AsRef<Path>) -> Result<DevCluster> {
        let (program, mut log) = (program.as_ref(), String::new());
        for _ in 0..ATTEMPTS_MAX {
            let mut cluster = DevCluster::spawn(program)?;
            let started = tokio::time::timeout(START_TIMEOUT, cluster.becomes_ready()).await;
            log = cluster.log();
            match started {
                Ok(true) => return Ok(cluster),
                Ok(false) => {}
                Err(_) => break,
            }
        }
        Err(Error::Connect(format!("`{} dev` did not become ready: {}", program.display(), log.trim())))
    }

    /// Returns the member's client address, as `host:port`.
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// Returns what the member has logged so far.
    pub fn log(&self) -> String {
        fs::read_to_string(self.directory.0.join("stderr")).unwrap_or_default()
    }

    /// Opens a session with the default options.
    pub async fn client(&self) -> Result<Client> {
        self.builder().connect().await
    }

    /// Ends the session of `client`, which must belong to this cluster, as an expiry does. Returns once the
    /// client has noticed.
    pub async fn expire_session(&self, client: &Client) -> Result<()> {
        let client = client.attached().await?;
        let request = CloseSessionRequest { session_id: client.session_id().0 };
        if let Err(status) = ClusterClient::new(self.builder().channel().await?).close_session(request).await
        {
            let error = error_from_status(&status);
            if error.kind != ErrorKind::SessionExpired || !client.state().borrow().is_over() {
                return Err(Error::Refused { error, zxid: client.last_zxid() });
            }
        }
        client.ended().await;
        Ok(())
    }

    fn builder(&self) -> ClientBuilder {
        Client::builder().endpoints([self.endpoint()])
    }

    fn spawn(program: &Path) -> Result<DevCluster> {
        let path = std::env::temp_dir().join(format!("quorate-test-{:016x}", fastrand::u64(..)));
        let unwritable =
            |error: io::Error| Error::Connect(format!("cannot write {}: {error}", path.display()));
        fs::create_dir(&path).map_err(unwritable)?;
        let (directory, port) = (Directory(path.clone()), fastrand::u16(PORTS).to_string());
        let process = Command::new(program)
            .args(["dev", "--members", "1", "--consul-port", "0", "--port", &port, "--data-dir"])
            .arg(path.join("data"))
            .env_remove("QUORATE_DEV_LISTEN")
            .env("QUORATE_DEV_PARENT", std::process::id().to_string())
            .stdin(Stdio::null())
            .stdout(File::create(path.join("stdout")).map_err(unwritable)?)
            .stderr(File::create(path.join("stderr")).map_err(unwritable)?)
            .spawn()
            .map_err(|error| {
                Error::BadArguments(format!(
                    "cannot run {}: {error}; install quorated in the PATH, or set QUORATED to its path",
                    program.display()
                ))
            })?;
        Ok(DevCluster { endpoint: format!("127.0.0.1:{port}"), process, directory })
    }

    /// Waits for the banner, and returns `false` if the process exits first. A successful connection would prove
    /// nothing, because another process may have the port.
    async fn becomes_ready(&mut self) -> bool {
        while matches!(self.process.try_wait(), Ok(None)) {
            if fs::metadata(self.directory.0.join("stdout")).is_ok_and(|banner| banner.len() > 0) {
                return true;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        false
    }
}

impl Drop for DevCluster {
    fn drop(&mut self) {
        // An error means that the process has already exited.
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}

/// A temporary directory, which is deleted when it is dropped.
#[derive(Debug)]
struct Directory(PathBuf);

impl Drop for Directory {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            tracing::warn!(%error, path = %self.0.display(), "cannot delete the test cluster's data");
        }
    }
}
