//! The clients of a comparison. They make no random choices, so that two runs differ only by what the members do.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use quorate_coordination::Coordinator;
use quorate_core::id::SessionId;
use quorate_core::operations::command::Operation;
use quorate_core::operations::reply::WriteResult;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::simulation::host::Shared;
use crate::simulation::incarnation::Node;

/// The network address of all clients.
pub const CLIENTS: Node = 100;
/// The default timeout of a session.
const SESSION_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval between a client's writes. It does not wait for the previous one.
const WRITE_INTERVAL: Duration = Duration::from_millis(500);
/// A write that takes longer counts as failed.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A client that stays with its member while that is ready and confirms its renewals, as the SDK does. It then
/// moves to the next ready one.
pub struct Client {
    shared: Shared,
    member: AtomicU64,
}

impl Client {
    pub fn new(shared: Shared, member: Node) -> Client {
        Client { shared, member: member.into() }
    }

    /// Writes values of `bytes` for `duration`. Returns the seconds in which the writes that began did not succeed.
    pub async fn write(&self, bytes: usize, duration: Duration) -> f64 {
        let write = async |number: u32| {
            sleep(number * WRITE_INTERVAL).await;
            let set = Operation::SetData { path: "/".into(), data: Some(vec![0; bytes].into()), version: -1 };
            let written =
                timeout(WRITE_TIMEOUT, self.coordinator()?.writes().write(Vec::new(), set, None)).await;
            written.ok()?.ok()?.result.ok()
        };
        let results = join_all((0..duration.div_duration_f64(WRITE_INTERVAL) as u32).map(write)).await;
        results.iter().filter(|result| result.is_none()).count() as f64 * WRITE_INTERVAL.as_secs_f64()
    }

    pub async fn open_session(&self) -> Option<SessionId> {
        let coordinator = self.coordinator()?;
        let open = Operation::OpenSession {
            timeout_ms: SESSION_TIMEOUT.as_millis() as u32,
            member: coordinator.member(),
        };
        match coordinator.writes().write(Vec::new(), open, None).await.ok()?.result {
            Ok(WriteResult::SessionOpened(opened)) => Some(opened.session),
            _ => None,
        }
    }

    /// Renews a session. Returns when the client must assume that it has lost the session.
    pub async fn keep(&self, session: SessionId) {
        let mut deadline = Instant::now() + SESSION_TIMEOUT;
        while let Ok(sent_at) = tokio::time::timeout_at(deadline, self.renew(session)).await {
            let sent_us = self.shared.network.trace.now_us() - sent_at.elapsed().as_micros() as u64;
            self.shared.inspector.heartbeat_acknowledged(
                session,
                sent_us,
                SESSION_TIMEOUT.as_micros() as u64,
            );
            deadline = sent_at + SESSION_TIMEOUT;
            sleep_until(sent_at + SESSION_TIMEOUT / 3).await;
        }
    }

    /// Retries until a renewal is confirmed, and returns when that one was sent.
    async fn renew(&self, session: SessionId) -> Instant {
        loop {
            let sent_at = Instant::now();
            if let Some(coordinator) = self.coordinator() {
                let moved = async {
                    while self.member.load(Ordering::Relaxed) == coordinator.member().0 {
                        sleep(RETRY_INTERVAL).await;
                    }
                };
                tokio::select! {
                    biased;
                    () = moved => {}
                    renewed = coordinator.sessions().renew(session) => if renewed.is_ok() { return sent_at },
                    () = sleep(SESSION_TIMEOUT / 3) => {
                        let count = self.shared.network.members().len() as Node;
                        self.member.store(coordinator.member().0 % count + 1, Ordering::Relaxed);
                    }
                }
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    fn coordinator(&self) -> Option<Coordinator> {
        let network = &self.shared.network;
        let mut members = network.members();
        members.rotate_left(self.member.load(Ordering::Relaxed) as usize - 1);
        members.retain(|member| !network.is_faulty(CLIENTS, *member));
        let running = members.into_iter().filter_map(|member| network.find(member)?.clients);
        let best = running.min_by_key(|coordinator| coordinator.availability().check_ready().is_err())?;
        self.member.store(best.member().0, Ordering::Relaxed);
        Some(best)
    }
}
