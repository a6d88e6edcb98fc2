//! Keeps the addresses in the Raft membership up to date, while this member leads.

use std::sync::Arc;

use quorate_runtime::ticker::Ticker;

use super::reconfiguration::{Change, Steps};
use crate::leadership::timeouts::MEASURING_INTERVAL;
use crate::peers::Peers;

/// Stores the new address of each member that has moved, until shutdown.
pub(crate) async fn run(peers: Arc<Peers>, steps: Steps, ticker: Ticker) {
    let mut leadership = peers.node.leadership.clone();
    let mut handshakes = peers.table.changes();
    loop {
        tokio::select! {
            biased;
            Ok(()) = leadership.changed() => {}
            Ok(()) = handshakes.changed() => {}
            () = ticker.next(MEASURING_INTERVAL) => {}
        }
        let term = leadership.borrow().term;
        if !peers.node.leads() {
            continue;
        }
        let moved = peers.moved_members();
        if moved.is_empty() {
            continue;
        }
        for (member, address) in &moved {
            tracing::info!(member, %address, "a member's address has changed");
        }
        if let Err(error) = steps.take(Change::Addresses { term, moved }).await {
            tracing::debug!(%error, "failed to update member addresses; will retry");
        }
    }
}
