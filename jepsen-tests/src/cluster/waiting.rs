//! Waits until the members of a test cluster are ready, have a leader, or hold the same data. Also collects
//! their logs for error messages.

use std::time::{Duration, Instant};

use super::{Cluster, ClusterError, POLL_INTERVAL, READY_TIMEOUT, admin};

impl Cluster {
    /// Waits until a member's /readyz returns 200, which requires a quorum.
    ///
    /// # Errors
    /// [`ClusterError::Timeout`], with the end of the member's log, if it exits or does not become ready in
    /// time.
    pub async fn wait_ready(&mut self, id: u64) -> Result<(), ClusterError> {
        let started = Instant::now();
        loop {
            let detail = match admin::http_get(&self.member(id).http, "/readyz").await {
                Ok((200, _)) => return Ok(()),
                Ok((code, body)) => format!("{code} {body}"),
                Err(error) => error,
            };
            let has_exited = self.member(id).pid().is_none() || self.detect_exit(id)?.is_some();
            if has_exited || started.elapsed() > READY_TIMEOUT {
                let ended = if has_exited { " (its process has exited)" } else { "" };
                let tail = self.member(id).log_tail(20);
                return Err(ClusterError::Timeout {
                    what: format!("member {id} to become ready{ended}"),
                    timeout: started.elapsed(),
                    detail: format!("{detail}\n{tail}"),
                });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until every running member is ready.
    ///
    /// # Errors
    /// [`ClusterError::Timeout`] if a member does not become ready in time.
    pub async fn wait_all_ready(&mut self) -> Result<(), ClusterError> {
        for id in self.running() {
            self.wait_ready(id).await?;
        }
        Ok(())
    }

    /// Waits until there is a leader and returns its id.
    ///
    /// # Errors
    /// [`ClusterError::Timeout`] if no leader is elected in time.
    pub async fn leader(&self) -> Result<u64, ClusterError> {
        self.leader_except(None).await
    }

    /// Waits until a running member other than `except` is the leader, and returns its id.
    ///
    /// # Errors
    /// [`ClusterError::Timeout`] if no such leader is elected in time.
    pub async fn leader_except(&self, except: Option<u64>) -> Result<u64, ClusterError> {
        let started = Instant::now();
        let mut detail = String::new();
        while started.elapsed() < READY_TIMEOUT {
            // Use the response with the highest term, because a stale member may still report a dead leader.
            let mut best: Option<(u64, u64)> = None;
            for id in self.running() {
                match admin::status(&self.member(id).client).await {
                    Ok(status) => {
                        if let Some(leader) = status.leader_id {
                            best = best.max(Some((status.term, leader)));
                        }
                    }
                    Err(error) => detail = error,
                }
            }
            if let Some((_, leader)) = best
                && Some(leader) != except
                && self.running().contains(&leader)
            {
                return Ok(leader);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(ClusterError::Timeout { what: "a leader".into(), timeout: READY_TIMEOUT, detail })
    }

    /// Waits until all running members hold the same data, by comparing digests that they recompute from
    /// their full state. Returns the zxid at which the digests were compared.
    ///
    /// # Errors
    /// Returns [`ClusterError::Timeout`] if the digests do not agree within `timeout`. The error includes the
    /// result of the last comparison.
    pub async fn wait_digests_agree(&self, timeout: Duration) -> Result<u64, ClusterError> {
        let started = Instant::now();
        loop {
            let Some(id) = self.running().first().copied() else {
                return Err(ClusterError::NotRunning { member: 0 });
            };
            let detail = match admin::digest(&self.member(id).client).await {
                Ok(response) if response.agree => return Ok(response.zxid),
                Ok(response) => format!("{response:?}"),
                Err(error) => error,
            };
            if started.elapsed() > timeout {
                return Err(ClusterError::Timeout { what: "equal digests".into(), timeout, detail });
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    /// Returns the last lines of every member's log, for error messages.
    pub fn log_tails(&self, lines: usize) -> String {
        let tails = self.members.iter().map(|m| format!("--- member {}\n{}\n", m.id, m.log_tail(lines)));
        tails.collect()
    }

    /// Returns all member crashes: the unexpected exits detected so far ([`Cluster::detect_exits`]), and the
    /// panic messages in the logs of current and former members.
    pub fn panics(&self) -> Vec<String> {
        let mut found = self.ended.clone();
        let retired = self.retired.iter().map(|(id, log)| (*id, log));
        for (id, log) in self.members.iter().map(|member| (member.id, &member.log)).chain(retired) {
            let text = std::fs::read_to_string(log).unwrap_or_default();
            let lines = text.lines().filter(|line| line.contains("panicked at"));
            found.extend(lines.map(|line| format!("member {id}: {line}")));
        }
        found
    }
}
