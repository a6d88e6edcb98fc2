//! Starts, stops, kills and wipes the members' processes.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use quorate_testing::launcher::{initial_cluster, member_flags};
use rustix::process::Signal;

use super::{Build, Cluster, ClusterError, Member, POLL_INTERVAL, Released, disk};

/// How long a process may take to exit after SIGKILL.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

impl Cluster {
    /// Starts a member's process without waiting for it to become ready.
    ///
    /// # Errors
    /// [`ClusterError::Spawn`] if the process cannot be started.
    pub fn launch(&mut self, id: u64) -> Result<(), ClusterError> {
        let member = self.member(id);
        let listen = [&member.listens[0], &member.listens[1], &member.http];
        let mut defaults = member_flags(id, &member.data_dir, listen);
        let more = [
            ["--initial-cluster", &self.initial_cluster_for(member)],
            ["--client-advertise", &member.client],
            ["--peer-advertise", &member.peer],
            // Keep the disk reserve small, because test machines may have little free space.
            ["--disk-reserve-mb", "16"],
            // Several threads expose races even on a machine with few cores.
            ["--worker-threads", "4"],
        ];
        defaults.extend(more.into_iter().flatten().map(str::to_owned));
        let omits_id = member.omits_id;
        let is_omitted = |flag: &String| {
            self.flags.contains(flag) || omits_id && (flag == "--member-id" || flag == "--initial-cluster")
        };
        let mut arguments: Vec<String> =
            defaults.chunks(2).filter(|flag| !is_omitted(&flag[0])).flatten().cloned().collect();
        if self.consul {
            arguments.extend(["--consul-listen".into(), member.listens[2].clone()]);
        } else if self.zookeeper {
            arguments.extend(["--zookeeper-listen".into(), member.listens[2].clone()]);
        }
        if omits_id {
            arguments.extend(["--peers".into(), self.peer_list(&self.ids())]);
        } else if member.join {
            arguments.extend(["--join".into(), "true".into()]);
        }
        arguments.extend(self.flags.iter().cloned());
        // Most runs are not about access, and their network is private.
        for (flag, value) in [("--admin-access", "anyone"), ("--peer-tls", "off")] {
            if !arguments.iter().any(|argument| argument.starts_with(flag)) {
                arguments.extend([flag.into(), value.into()]);
            }
        }
        let program = match member.build {
            Build::Current => self.binaries.quorated.clone(),
            Build::Released => Released::find()?.quorated.clone(),
        };
        arguments.insert(0, "serve".into());
        let pid = self.member_mut(id).spawn(&program, &arguments)?;
        if let Some(network) = &self.network {
            network.set_pid(id, pid);
        }
        Ok(())
    }

    /// Returns the value of a member's `--initial-cluster` flag. For an initial member, it lists all initial
    /// members of the same cluster (a test may run several clusters). For a member that joins later, it lists
    /// the other current members, as the CLI recommends.
    fn initial_cluster_for(&self, member: &Member) -> String {
        if !member.join {
            return self.initial_clusters[&self.site_of(member.id)].clone();
        }
        let others = self.own().filter(|other| other.id != member.id);
        initial_cluster(others.map(|other| (other.id, &other.peer, &other.client)))
    }

    /// Starts a member's process and waits until it is ready.
    ///
    /// # Errors
    /// Fails if the process cannot be started or does not become ready in time.
    pub async fn restart(&mut self, id: u64) -> Result<(), ClusterError> {
        self.launch(id)?;
        self.wait_ready(id).await
    }

    /// Sends SIGKILL to a member and waits until it exits. If the member has already exited on its own,
    /// records that exit as unexpected.
    ///
    /// # Errors
    /// Fails if the signal cannot be sent or the process does not exit in time.
    pub fn kill(&mut self, id: u64) -> Result<(), ClusterError> {
        self.detect_exit(id)?;
        if self.member(id).child.is_none() {
            return Ok(());
        }
        self.member(id).signal(Signal::KILL)?;
        let started = Instant::now();
        // Block the thread instead of awaiting, because the exit takes only milliseconds.
        loop {
            if let Some(status) = self.member_mut(id).try_wait()? {
                if status.signal() != Some(Signal::KILL.as_raw()) {
                    self.record_exit(id, status);
                }
                return Ok(());
            }
            if started.elapsed() > KILL_TIMEOUT {
                return Err(ClusterError::StillRunning { member: id, timeout: KILL_TIMEOUT });
            }
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Sends SIGTERM to a member and returns its exit status. An unsuccessful status is recorded as an
    /// unexpected exit.
    ///
    /// # Errors
    /// [`ClusterError::StillRunning`] if the process does not exit in time.
    pub async fn terminate(&mut self, id: u64, timeout: Duration) -> Result<ExitStatus, ClusterError> {
        if let Some(status) = self.detect_exit(id)? {
            return Ok(status);
        }
        self.member(id).signal(Signal::TERM)?;
        let status = self.reap(id, timeout).await?;
        if !status.success() {
            self.ended.push(format!("member {id} did not exit cleanly after SIGTERM: {status}"));
        }
        Ok(status)
    }

    /// Waits for a member that is expected to exit on its own, and returns its exit status.
    ///
    /// # Errors
    /// [`ClusterError::StillRunning`] if the process does not exit in time.
    pub async fn reap(&mut self, id: u64, timeout: Duration) -> Result<ExitStatus, ClusterError> {
        let started = Instant::now();
        loop {
            if let Some(status) = self.member_mut(id).try_wait()? {
                return Ok(status);
            }
            if started.elapsed() > timeout {
                return Err(ClusterError::StillRunning { member: id, timeout });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns whether a member's process has exited, without recording the exit as unexpected.
    ///
    /// # Errors
    /// Fails if the process's status cannot be read.
    pub fn has_stopped(&mut self, id: u64) -> Result<bool, ClusterError> {
        Ok(self.member(id).pid().is_none() || self.member_mut(id).try_wait()?.is_some())
    }

    /// Records every member that has exited unexpectedly, and returns their ids.
    ///
    /// # Errors
    /// Fails if a process's status cannot be read.
    pub fn detect_exits(&mut self) -> Result<Vec<u64>, ClusterError> {
        let mut ended = Vec::new();
        for id in self.ids() {
            if self.detect_exit(id)?.is_some() {
                ended.push(id);
            }
        }
        Ok(ended)
    }

    /// If the member has exited, records the exit as unexpected and returns its status.
    pub(super) fn detect_exit(&mut self, id: u64) -> Result<Option<ExitStatus>, ClusterError> {
        if self.member(id).child.is_none() {
            return Ok(None);
        }
        let status = self.member_mut(id).try_wait()?;
        if let Some(status) = status {
            self.record_exit(id, status);
        }
        Ok(status)
    }

    fn record_exit(&mut self, id: u64, status: ExitStatus) {
        // It is not an error for a member to exit after it was removed from the cluster.
        if !self.member(id).is_removed {
            self.ended.push(format!("member {id} exited unexpectedly: {status}"));
        }
    }

    /// Pauses a member with SIGSTOP. Its connections stay open. Records an unexpected exit if it had already
    /// exited.
    ///
    /// # Errors
    /// [`ClusterError::Signal`] if the signal cannot be sent.
    pub fn pause(&mut self, id: u64) -> Result<(), ClusterError> {
        self.detect_exit(id)?;
        let member = self.member_mut(id);
        member.signal(Signal::STOP)?;
        member.paused = member.child.is_some();
        Ok(())
    }

    /// Resumes a paused member with SIGCONT.
    ///
    /// # Errors
    /// [`ClusterError::Signal`] if the signal cannot be sent.
    pub fn resume(&mut self, id: u64) -> Result<(), ClusterError> {
        let member = self.member_mut(id);
        member.signal(Signal::CONT)?;
        member.paused = false;
        Ok(())
    }

    /// Deletes a stopped member's data.
    ///
    /// # Errors
    /// [`ClusterError::Files`] if the data cannot be deleted.
    ///
    /// # Panics
    /// If the member is running.
    pub fn wipe(&mut self, id: u64) -> Result<(), ClusterError> {
        let member = self.member(id);
        assert!(member.child.is_none(), "member {id} must be stopped first");
        disk::empty(&member.data_dir)
            .map_err(|source| ClusterError::Files { path: member.data_dir.clone(), source })
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::super::{Binaries, PortBlock};
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(20);

    /// Returns a single-member cluster whose member process is a shell that runs this script.
    fn shell(dir: &Path, script: &str) -> Result<Cluster, ClusterError> {
        let program = "/bin/sh".into();
        let mut cluster = Cluster {
            members: Vec::new(),
            flags: Vec::new(),
            log_filter: None,
            initial_clusters: [(0, String::new())].into(),
            site: 1,
            binaries: Binaries { quorated: program, quorate: "/bin/false".into() },
            dir: dir.into(),
            ports: PortBlock::take()?,
            slots: 0,
            highest: 0,
            network: None,
            library: None,
            environment: Default::default(),
            disk_mb: None,
            zookeeper: false,
            consul: false,
            ended: Vec::new(),
            retired: Vec::new(),
            cleanups: Vec::new(),
            _temporary: None,
        };
        cluster.add_slot(1, false)?;
        let program = cluster.binaries.quorated.clone();
        cluster.member_mut(1).spawn(&program, &["-c".into(), script.into()])?;
        Ok(cluster)
    }

    fn wait_until(condition: impl Fn() -> bool) {
        let started = Instant::now();
        while !condition() {
            assert!(started.elapsed() < TIMEOUT, "condition not met within {TIMEOUT:?}");
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Waits until member 1 has exited, without reaping it.
    fn wait_exited(cluster: &Cluster) {
        let stat = format!("/proc/{}/stat", cluster.member(1).pid().expect("the member was started"));
        wait_until(|| std::fs::read_to_string(&stat).is_ok_and(|stat| stat.contains(") Z ")));
    }

    #[tokio::test]
    async fn unexpected_exit_is_reported_by_any_later_operation() -> Result<(), ClusterError> {
        let dir = tempfile::tempdir().expect("create a temporary directory");
        for action in 0..4 {
            let mut cluster = shell(dir.path(), "exit 3")?;
            wait_exited(&cluster);
            match action {
                0 => cluster.kill(1)?,
                1 => cluster.pause(1)?,
                2 => drop(cluster.terminate(1, TIMEOUT).await?),
                _ => assert_eq!(cluster.detect_exits()?, [1]),
            }
            assert_eq!(cluster.panics(), ["member 1 exited unexpectedly: exit status: 3"], "{action}");
            assert!(cluster.running().is_empty());
        }
        Ok(())
    }

    #[tokio::test]
    async fn requested_exit_is_reported_only_if_it_failed() -> Result<(), ClusterError> {
        let dir = tempfile::tempdir().expect("create a temporary directory");
        let mut killed = shell(dir.path(), "exec sleep 100")?;
        killed.kill(1)?;
        assert_eq!(killed.panics(), [""; 0]);

        // An exit that the test awaits with `reap`, such as after a failed fsync, is not reported.
        let mut expected = shell(dir.path(), "exit 1")?;
        expected.reap(1, TIMEOUT).await?;
        expected.kill(1)?;
        assert_eq!(expected.panics(), [""; 0]);

        for (status, is_reported) in [(0, false), (4, true)] {
            let ready = dir.path().join(format!("ready-{status}"));
            let script =
                format!("trap 'exit {status}' TERM; : >{}; while :; do sleep 0.02; done", ready.display());
            let mut terminated = shell(dir.path(), &script)?;
            wait_until(|| ready.exists());
            terminated.terminate(1, TIMEOUT).await?;
            assert_eq!(!terminated.panics().is_empty(), is_reported, "{:?}", terminated.panics());
        }
        Ok(())
    }

    #[test]
    fn panic_of_a_former_member_is_reported() -> Result<(), ClusterError> {
        let dir = tempfile::tempdir().expect("create a temporary directory");
        let mut cluster = shell(dir.path(), "echo thread panicked at a.rs; exec sleep 100")?;
        wait_until(|| !cluster.panics().is_empty());
        cluster.retire(1)?;
        assert!(cluster.ids().is_empty());
        assert_eq!(cluster.panics(), ["member 1: thread panicked at a.rs"]);
        Ok(())
    }
}
