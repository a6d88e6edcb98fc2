//! Opens [Consul's sessions](quorate_core::kv::session), and ends those whose health checks fail.

use quorate_consensus::SessionTouches;
use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::kv::session::{KvSessionId, KvSessionOptions};
use quorate_core::operations::command::{CloseReason, Operation};
use quorate_core::operations::reply::WriteResult;

use crate::Sessions;

impl Sessions {
    /// Opens a session of Consul's API, if the limits allow the caller another one.
    pub async fn open_kv_session(
        &self,
        options: KvSessionOptions,
        identities: Vec<Identity>,
    ) -> Result<KvSessionId, Error> {
        let admitted = self.local.admit_session(&identities);
        admitted.inspect_err(|_| self.metrics.sessions_rejected.inc())?;
        let open = Operation::OpenKvSession { member: self.member, options: Box::new(options) };
        match self.writes.write(identities, open, None).await?.result? {
            WriteResult::SessionOpened(opened) => Ok(KvSessionId::new(opened.session, &opened.password)),
            _ => Err(Error::new(ErrorKind::Internal, "opening a session returned no session")),
        }
    }

    /// Expires the sessions that have a failed check, and renews those that depend on checks alone.
    pub(super) fn enforce_session_checks(&self, term: u64) {
        let mut failed = Vec::new();
        let mut passing = Vec::new();
        self.local.with_state(|state| {
            for kv in state.kv_sessions().filter(|kv| !kv.options.checks.is_empty()) {
                let session = state.session(kv.id.session).map(|view| (view.session, view.epoch));
                if state.failed_check(&kv.options, kv.created).is_some() {
                    failed.extend(session);
                } else if kv.options.ttl_ms.is_none() {
                    passing.extend(session);
                }
            }
        });
        self.deadlines.touch(&passing);
        for (session, epoch) in failed {
            let reason = CloseReason::Expired { epoch };
            if self.writes.propose_internal(term, Operation::CloseSession { session, reason }).is_err() {
                return; // the proposal queue is full; a later scan retries
            }
        }
    }
}
