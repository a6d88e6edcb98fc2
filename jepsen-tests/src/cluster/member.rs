//! One member: a real `quorated serve` process with its addresses, data directory and log file.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

use quorate_testing::launcher::{Process, log_tail, status_field};
use rustix::process::Signal;

use super::{Build, ClusterError, Environment, Faults};

/// One member of a [`super::Cluster`].
#[derive(Debug)]
pub struct Member {
    /// The member id.
    pub id: u64,
    /// The address that gRPC clients connect to.
    pub client: String,
    /// The address that other members connect to.
    pub peer: String,
    /// The HTTP address for metrics and health checks.
    pub http: String,
    /// The address that ZooKeeper clients connect to, if that frontend is enabled.
    pub zookeeper: String,
    /// The member's data directory.
    pub data_dir: PathBuf,
    /// The file with the member's log output, across all restarts.
    pub log: PathBuf,
    /// Whether the member joined a running cluster instead of being an initial member.
    pub join: bool,
    /// Whether the member starts with `--peers`, and takes its id from the cluster.
    pub(super) omits_id: bool,
    /// Which server binary the member runs, or will run on its next start: this checkout's or a published
    /// release's.
    pub build: Build,
    /// The addresses on which the member listens for gRPC clients, peers and ZooKeeper clients, in that
    /// order. They differ from the advertised addresses if the member is behind a fault injection proxy.
    pub(super) listens: [String; 3],
    pub(super) log_filter: Option<String>,
    pub(super) namespace: Option<String>,
    pub(super) library: Option<PathBuf>,
    pub(super) faults: Option<Faults>,
    pub(super) environment: Environment,
    pub(super) child: Option<Process>,
    pub(super) paused: bool,
    /// Whether the member was removed from the cluster. Its process may still be running.
    pub(super) is_removed: bool,
}

impl Member {
    /// Returns the process id, if the member has a process.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Process::id)
    }

    /// Returns whether the member has a process that is not paused.
    pub fn is_running(&self) -> bool {
        self.child.is_some() && !self.paused
    }

    pub(super) fn spawn(&mut self, program: &Path, arguments: &[String]) -> Result<u32, ClusterError> {
        assert!(self.child.is_none(), "member {} is already running", self.id);
        let failed = |source| ClusterError::Spawn { program: program.display().to_string(), source };
        let mut command = match &self.namespace {
            // nsenter execs the program, so the child's pid is the member's pid.
            Some(namespace) => {
                let mut command = Command::new("nsenter");
                command.arg(format!("--net=/run/netns/{namespace}")).arg(program);
                command
            }
            None => Command::new(program),
        };
        if let (Some(library), Some(faults)) = (&self.library, &self.faults) {
            command.env("LD_PRELOAD", library).env("QUORATE_FAULTS", faults.page());
            command.env("SYNC_DELAY_US", self.environment.sync.as_micros().to_string());
            command.env("SYNC_STALL_US", self.environment.sync_stall.as_micros().to_string());
        }
        command.envs(self.log_filter.iter().map(|filter| ("RUST_LOG", filter)));
        let child = Process::spawn(command.args(arguments), &self.log).map_err(failed)?;
        let pid = child.id();
        self.child = Some(child);
        self.paused = false;
        Ok(pid)
    }

    pub(super) fn signal(&self, signal: Signal) -> Result<(), ClusterError> {
        let Some(child) = &self.child else { return Ok(()) };
        child
            .signal(signal)
            .map_err(|error| ClusterError::Signal { member: self.id, reason: error.to_string() })
    }

    /// Returns the exit status if the process has exited, and then releases the child handle.
    pub(super) fn try_wait(&mut self) -> Result<Option<ExitStatus>, ClusterError> {
        let id = self.id;
        let Some(child) = &mut self.child else { return Err(ClusterError::NotRunning { member: id }) };
        let status = child
            .try_wait()
            .map_err(|error| ClusterError::Signal { member: id, reason: error.to_string() })?;
        if status.is_some() {
            self.child = None;
            self.paused = false;
        }
        Ok(status)
    }

    /// Returns the last lines of the member's log, for error messages.
    pub fn log_tail(&self, lines: usize) -> String {
        log_tail(&self.log, lines)
    }

    /// Returns the process's resident memory in KiB.
    pub fn resident_kib(&self) -> Option<u64> {
        status_field(self.pid()?, "VmRSS:")
    }
}
