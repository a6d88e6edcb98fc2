//! A session's claims on the items of work queues, which session-protocol.md defines.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use quorate_proto::v1::{self, claim, notice};
use tokio::sync::watch;

/// The bit that is set in the xid of a claim.
const CLAIM_FLAG: u64 = 1 << 61;

/// Passes on a claim's latest notice. It closes when the claim or its session has ended.
pub(crate) type NoticeSender = watch::Sender<Option<v1::Notice>>;

#[derive(Debug)]
struct Claim {
    key: u64,
    queue: String,
    notices: NoticeSender,
    intent: claim::Intent,
    is_sent: bool,
    /// Whether the claim was sent on an earlier stream, and not yet on this one.
    is_resent: bool,
}

/// The claims that have not ended.
#[derive(Debug, Default)]
pub(super) struct Claims {
    by_xid: BTreeMap<u64, Claim>,
    /// The xid of each claim by the key that its owner knows. Only xids are in the order of sending.
    xids: HashMap<u64, u64>,
    last_number: u64,
    unsent: BTreeSet<u64>,
}

impl Claims {
    pub(super) fn add(&mut self, key: u64, queue: String, notices: NoticeSender) {
        self.last_number += 1;
        let xid = CLAIM_FLAG | self.last_number;
        let claim =
            Claim { key, queue, notices, intent: claim::Intent::Hold, is_sent: false, is_resent: false };
        self.by_xid.insert(xid, claim);
        self.xids.insert(key, xid);
        self.unsent.insert(xid);
    }

    pub(super) fn release(&mut self, key: u64) {
        let Some(&xid) = self.xids.get(&key) else { return };
        match self.by_xid.get_mut(&xid).filter(|claim| claim.is_sent) {
            Some(claim) => {
                claim.intent = claim::Intent::Release;
                self.unsent.insert(xid);
            }
            None => self.remove(xid),
        }
    }

    pub(super) fn reconnected(&mut self) {
        for (xid, claim) in &mut self.by_xid {
            claim.is_resent = claim.is_sent;
            self.unsent.insert(*xid);
        }
    }

    pub(super) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    pub(super) fn take_unsent(&mut self) -> Vec<v1::Request> {
        let mut claims = Vec::new();
        for xid in std::mem::take(&mut self.unsent) {
            let Some(claim) = self.by_xid.get_mut(&xid) else { continue };
            let latest = claim.notices.borrow().clone().unwrap_or_default();
            claim.is_sent = true;
            let wire = v1::Claim {
                subject: Some(claim::Subject::Item(v1::ItemClaim { queue: claim.queue.clone() })),
                intent: claim.intent.into(),
                resent: std::mem::take(&mut claim.is_resent),
                path: latest.path,
                token: latest.token,
                denied: false,
            };
            claims.push((xid, wire));
        }
        // A claim that knows its node comes first, or another could adopt that node.
        claims.sort_by_key(|(_, claim)| claim.token == 0);
        let request = |(xid, claim)| v1::Request {
            xid,
            operation: Some(v1::request::Operation::Claim(Box::new(claim))),
            ..Default::default()
        };
        claims.into_iter().map(request).collect()
    }

    pub(super) fn notice(&mut self, notice: v1::Notice) {
        let Some(claim) = self.by_xid.get(&notice.xid) else { return };
        let (xid, state) = (notice.xid, notice.state());
        claim.notices.send_replace(Some(notice));
        if state == notice::State::Ended {
            self.remove(xid);
        }
    }

    /// Handles a reply if it rejects a claim, as a member that lacks work queues does. Returns whether it did.
    pub(super) fn handle_reply(&mut self, reply: &v1::Reply) -> bool {
        let is_for_claim = reply.xid & CLAIM_FLAG != 0;
        if let (true, Some(v1::reply::Outcome::Error(error))) = (is_for_claim, &reply.outcome) {
            let state = notice::State::Ended.into();
            self.notice(v1::Notice {
                xid: reply.xid,
                state,
                error: Some(error.clone()),
                ..Default::default()
            });
        }
        is_for_claim
    }

    fn remove(&mut self, xid: u64) {
        self.unsent.remove(&xid);
        if let Some(claim) = self.by_xid.remove(&xid) {
            self.xids.remove(&claim.key);
        }
    }
}
