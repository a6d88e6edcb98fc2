//! Shares the leadership [state machine](super::machine) with the tasks that report events to it, and gives it the
//! clock and Raft's state.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_core::id::MemberId;
use quorate_runtime::ticker::Ticker;
use quorate_storage::types::LogId;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::machine::{Action, Ballot, Event, LogPosition, Machine, PreVote, Sample, Time, View};
use super::timing::TimingModel;
use crate::peers::raft_messages::VoteRequest;
use crate::raft::Node;
use crate::reads::serving::StaleReason;

/// Raft's vote. The compiler accepts no `From` implementation for storage's alias, which is a projection.
type Vote = openraft::Vote<openraft::vote::leader_id_adv::LeaderId<u64, u64>>;

/// This member's leadership state machine.
pub(crate) struct Elector {
    machine: Mutex<Machine>,
    /// Wakes the driver.
    pub(super) changed: Notify,
    suspension: watch::Sender<Option<StaleReason>>,
    fault: watch::Sender<Option<StaleReason>>,
    timing: Arc<TimingModel>,
    origin: Instant,
}

/// Reports an event when it is dropped, also if its task is cancelled.
pub(crate) struct EventGuard<'a>(&'a Elector, Event);

impl Elector {
    /// Creates the state machine from the stored vote. A leader does not resume its term after a restart.
    pub fn new(
        member: MemberId,
        vote: Option<Vote>,
        timing: Arc<TimingModel>,
        seed: u64,
        ticker: Ticker,
    ) -> Elector {
        let stored = Ballot::from(vote.unwrap_or(Vote::new(0, member.0)));
        let ballot = Ballot { is_won: stored.is_won && stored.member != member, ..stored };
        Elector {
            machine: Mutex::new(Machine::new(member, timing.floors(), ballot, seed)),
            changed: Notify::new(),
            suspension: watch::Sender::new(None),
            fault: watch::Sender::new(None),
            timing,
            origin: ticker.origin(),
        }
    }

    pub fn report(&self, event: Event) {
        if self.machine.lock().handle(self.now(), event) {
            self.changed.notify_one();
        }
    }

    /// Reports `start` now, and `end` when the guard is dropped.
    pub fn report_span(&self, start: Event, end: Event) -> EventGuard<'_> {
        self.report(start);
        EventGuard(self, end)
    }

    /// Queries the state machine.
    pub fn read<T>(&self, query: impl FnOnce(&Machine) -> T) -> T {
        query(&self.machine.lock())
    }

    /// Returns whether writes should wait for the successor of the leader `member` of `term`.
    pub fn is_handing_over(&self, term: u64, member: MemberId) -> bool {
        self.machine.lock().is_handing_over(Ballot { term, member, is_won: true })
    }

    /// Subscribes to the reason for which this member is suspended.
    pub fn suspension(&self) -> watch::Receiver<Option<StaleReason>> {
        self.suspension.subscribe()
    }

    /// Subscribes to the reason for which this member must not serve clients.
    pub fn fault(&self) -> watch::Receiver<Option<StaleReason>> {
        self.fault.subscribe()
    }

    /// Returns why this member must not become the leader, if it must not.
    pub fn unfitness(&self) -> Option<StaleReason> {
        let is_disk_stalled = self.timing.disk_stall().is_some();
        self.machine.lock().unfitness(is_disk_stalled)
    }

    /// Returns the round trip that this member would have to its quorum, if it could and should replace `leader`.
    pub fn alternative(&self, leader: MemberId) -> Option<Duration> {
        self.timing
            .alternative(leader)
            .filter(|_| self.unfitness().is_none() && !self.read(Machine::avoids_leadership))
    }

    /// Decides whether this member would vote for the sender.
    pub fn pre_vote(&self, node: &Node, request: VoteRequest) -> bool {
        let request = PreVote { ballot: request.vote.into(), last_log: position(request.last_log_id) };
        let view = self.view(node);
        let is_granted = self.machine.lock().pre_vote(self.now(), &view, request);
        self.changed.notify_one();
        is_granted
    }

    pub(super) fn sample(&self, node: &Node, sample: &Sample) {
        let view = self.view(node);
        self.machine.lock().sample(&view, sample);
    }

    /// Returns the actions that are due, and the next deadline.
    pub(super) fn poll(&self, node: &Node) -> (Vec<Action>, Instant) {
        let view = self.view(node);
        let mut machine = self.machine.lock();
        let (actions, deadline) = machine.poll(self.now(), &view);
        self.timing.set_leader((!machine.is_campaigning()).then_some(machine.ballot().member.0));
        let suspension = machine.suspension();
        if self.suspension.send_if_modified(|known| std::mem::replace(known, suspension) != suspension) {
            match suspension {
                Some(reason) => tracing::warn!("this member will not lead until it recovers: {reason}"),
                None => tracing::info!("this member has recovered and may lead again"),
            }
        }
        let fault = machine.fault();
        self.fault.send_if_modified(|known| std::mem::replace(known, fault) != fault);
        (actions, self.origin + deadline)
    }

    fn now(&self) -> Time {
        self.origin.elapsed()
    }

    /// Returns [`Machine::accepts_takeover`].
    pub fn accepts_takeover(&self) -> bool {
        self.read(|machine| machine.accepts_takeover(self.origin.elapsed()))
    }

    fn view(&self, node: &Node) -> View {
        let leader = self.read(Machine::ballot).member;
        let voters = node.voters().to_member_ids();
        View {
            last_log: position(node.last_log_id()),
            is_voter: voters.contains(node.member)
                || node.committed_membership().voter_ids().any(|id| id == node.member.0),
            voters,
            is_disk_stalled: self.timing.disk_stall().is_some(),
            with_leader: self.timing.of_leader(leader),
            without_leader: self.timing.without(leader),
        }
    }
}

impl Drop for EventGuard<'_> {
    fn drop(&mut self) {
        self.0.report(self.1);
    }
}

impl From<Vote> for Ballot {
    fn from(vote: Vote) -> Ballot {
        Ballot { term: vote.leader_id.term, member: MemberId(vote.leader_id.node_id), is_won: vote.committed }
    }
}

impl From<Ballot> for Vote {
    fn from(ballot: Ballot) -> Vote {
        Vote { committed: ballot.is_won, ..Vote::new(ballot.term, ballot.member.0) }
    }
}

fn position(log_id: Option<LogId>) -> Option<LogPosition> {
    log_id.map(|id| LogPosition {
        term: id.leader_id.term,
        leader: MemberId(id.leader_id.node_id),
        index: id.index,
    })
}
