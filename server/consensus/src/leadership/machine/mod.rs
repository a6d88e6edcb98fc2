//! The leadership state machine. It decides when to send heartbeats, campaign, grant a pre-vote, hand over and
//! resign. It has no clock, locks, I/O or async: it takes events and the time, and returns actions and a deadline.
//!
//! ```text
//!              the leader lease expires
//!    Following ───────────────────────▶ Campaigning: waits for its turn, polls the voters,
//!      │   ▲   ◀───────────────────────              and starts Raft's election
//!      │   │      a new leader lease: a leader, or a vote for a candidate (also for itself)
//!  won │   │ a higher vote
//!      ▼   │
//!     Leading: sends heartbeats. A hand-over or a suspension pauses it, and it resumes unless it was replaced.
//! ```
//!
//! [`leader`] has the rule by which a leader yields. A *suspended* member is stale and sends no Raft messages, but it
//! still votes and accepts entries. It resumes once its disk works and a large test message reaches a quorum.
//!
//! Raft grants, stores and counts the real votes, so a wrong decision here can only cause or delay an election. The
//! exception is a member under [repair](crate::repair), which must neither vote nor campaign.
//!
//! - [`Machine::poll`] returns a deadline in every state.
//! - The log position, the voters and the timeouts come from the caller's [`View`] each time.
//! - No other member can postpone a campaign for ever, except by leading successfully.

mod campaign;
mod invariants;
mod leader;
mod leader_lease;
mod links;
mod replication;
#[cfg(test)]
mod tests;
mod types;

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_core::automatic_actions::AutomaticAction;
use quorate_core::id::MemberId;
use quorate_core::injected_bugs::{InjectedBug, is_injected};

use self::campaign::Campaign;
use self::leader::{Circumstances, Leader, Yield};
use self::leader_lease::LeaderLease;
pub(crate) use self::replication::PROGRESS_BYTES_MIN;
use self::replication::Replication;
pub(crate) use self::types::*;
use super::Reason;
use crate::config::Timing;
use crate::reads::serving::StaleReason;

/// The minimum time between two hand-overs of leaders that commit, so that the leadership cannot bounce.
const COOLDOWN: Duration = Duration::from_secs(60);

/// One member's leadership state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Machine {
    member: MemberId,
    floors: Timing,
    /// Spreads the members' campaigns.
    seed: u64,
    role: Role,
    /// The highest ballot that this member has seen. Messages with a lower one come from a deposed leader.
    ballot: Ballot,
    /// The leader lease of `ballot`. `None` until its member has contacted this process.
    leader_lease: Option<LeaderLease>,
    /// The number of failed elections since a leader last worked.
    failures: u32,
    /// The members whose leader lease has expired since then. The others get the first turn.
    suspects: BTreeSet<MemberId>,
    handover: Option<Handover>,
    suspension: Option<Suspension>,
    /// The end of the [`COOLDOWN`].
    cooldown_until: Time,
    /// The snapshots that this member is sending. One of an earlier term may overlap with its replacement.
    snapshots: Vec<(MemberId, SnapshotPhase)>,
    /// The result of the latest test of this member's writes to the leader, until the next poll.
    reach: Option<Reach>,
    forwarding: Forwarding,
    avoids_leadership: bool,
    is_retired: bool,
    is_repairing: bool,
    /// The votes that wait for this member's disk. That delay is its own, and no reason to suspect another member.
    pending_votes: u32,
    /// The reason for this member's latest or next candidacy.
    reason: Reason,
    /// The latest ballot whose election was logged.
    announced: Ballot,
    actions: Vec<Action>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
enum Role {
    #[default]
    Following,
    Campaigning(Campaign),
    Leading(Leader),
}

/// A hand-over by the current leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Handover {
    transfer: Transfer,
    /// When the hand-over has failed, unless there is a new ballot by then.
    deadline: Time,
}

/// A fault because of which this member must not lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Suspension {
    reason: StaleReason,
    /// When to test whether the fault has ended.
    probe_at: Time,
}

/// Whether this member's writes reach the current leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Forwarding {
    #[default]
    Works,
    /// They do not, and this member stops serving at this time, unless it has taken over by then.
    FailsAt(Time),
    Fails,
}

impl Machine {
    /// Creates the state of a member that has just started, with its stored vote and a random `seed`.
    pub fn new(member: MemberId, floors: Timing, ballot: Ballot, seed: u64) -> Machine {
        Machine { member, floors, seed, ballot, reason: Reason::Startup, ..Machine::default() }
    }

    /// Records an event. Returns whether [`Machine::poll`] must be called before its deadline.
    pub fn handle(&mut self, now: Time, event: Event) -> bool {
        let earlier_ballot = self.ballot;
        let earlier_suspension = self.suspension();
        match event {
            Event::Observed(ballot) => _ = self.observe(now, ballot),
            Event::Heartbeat(ballot, status) => {
                if let Some(lease) = self.observe(now, ballot) {
                    lease.heartbeats += 1;
                    lease.awaits_snapshot = status.sends_snapshot && !status.is_stalled;
                    lease.stalled_since = status.is_stalled.then(|| lease.stalled_since.unwrap_or(now));
                    self.announce(status.reason);
                }
            }
            Event::HeartbeatHandled(ballot) => {
                if let Some(lease) = self.leader_lease_of(ballot) {
                    lease.finish_heartbeat(now);
                }
            }
            Event::VoteStarted => self.pending_votes += 1,
            Event::VoteFinished => self.pending_votes -= 1,
            Event::Receiving(is_receiving) => {
                if let Some(lease) = &mut self.leader_lease {
                    lease.receiving_at = is_receiving.then_some(now);
                }
            }
            Event::Disconnected(ballot) => {
                if let Some(lease) = self.leader_lease_of(ballot) {
                    lease.is_disconnected = true;
                    return true;
                }
            }
            Event::Confirmed { leader } => {
                if self.ballot.is_won && self.ballot.member == leader {
                    self.leader_lease.get_or_insert(LeaderLease::new(now, 0)).confirmed_at = Some(now);
                    self.failures = 0;
                    self.suspects.clear();
                }
            }
            Event::Polled { voter, sent_at, response } => {
                if let Role::Campaigning(campaign) = &mut self.role {
                    campaign.record(now, voter, sent_at, response);
                }
            }
            Event::Measured { voter, round_trip, alternative } => {
                if let Role::Leading(leader) = &mut self.role {
                    leader.links.record(now, voter, round_trip, alternative);
                }
            }
            Event::HandOver(transfer, timeout) => self.hand_over(now, transfer, timeout),
            Event::TransferFailed(failed) => {
                if let Some(handover) = self.handover.as_mut().filter(|handover| handover.transfer == failed)
                {
                    handover.deadline = now;
                }
            }
            Event::TransferRequestEnded { leader } => {
                // The leader has declined, so this member's clients have nothing to wait for.
                if self.ballot.member == leader
                    && self.handover.is_none()
                    && let Forwarding::FailsAt(at) = &mut self.forwarding
                {
                    *at = now;
                    return true;
                }
            }
            Event::SnapshotBegan(follower, phase) => {
                if !is_injected(InjectedBug::OwnWorkIsFault) {
                    self.snapshots.push((follower, phase));
                }
            }
            Event::SnapshotEnded(follower, phase) => {
                if let Some(index) = self.snapshots.iter().position(|known| *known == (follower, phase)) {
                    self.snapshots.remove(index);
                }
            }
            Event::Tested { sent_at, has_passed } => {
                if let Role::Leading(leader) = &mut self.role {
                    leader.record_test(sent_at, has_passed);
                }
            }
            Event::Forwarding { leader, reach } => {
                if self.ballot.member == leader {
                    self.reach = Some(reach);
                    return true;
                }
            }
            Event::Probed { has_arrived } => {
                if has_arrived {
                    self.suspension = None;
                }
                if let Role::Leading(leader) = &mut self.role {
                    leader.replication.is_probe_lost = !has_arrived;
                }
            }
            Event::AvoidLeadership => self.avoids_leadership = true,
            Event::Repairing(is_repairing) => self.is_repairing = is_repairing,
            Event::Retire => self.is_retired = true,
        }
        debug_assert!(self.ballot >= earlier_ballot, "a ballot never falls");
        self.check_invariants();
        let has_changed = self.ballot != earlier_ballot || self.suspension() != earlier_suspension;
        has_changed || !self.actions.is_empty() || self.is_campaigning()
    }

    /// Records a measurement of this leader's replication. The next poll acts on it.
    pub fn sample(&mut self, view: &View, sample: &Sample) {
        // A suspended leader sends nothing, so a lack of progress says nothing.
        if let Role::Leading(leader) = &mut self.role
            && self.suspension.is_none()
        {
            let gets_snapshot = |member| self.snapshots.iter().any(|(follower, _)| *follower == member);
            leader.replication.record(self.member, view, sample, gets_snapshot);
        }
    }

    /// Returns the actions that are due, and the time of the next call.
    pub fn poll(&mut self, now: Time, view: &View) -> (Vec<Action>, Time) {
        // A probe that arrives ends the suspension, so none is sent while the disk is stalled.
        if let Some(Suspension { probe_at, .. }) = &mut self.suspension
            && now >= *probe_at
            && !view.is_disk_stalled
        {
            *probe_at = now + view.without_leader.request();
            self.actions.push(Action::Probe);
        }
        if let Some(reach) = self.reach.take() {
            self.act_on_forwarding(now, view, reach);
        }
        if matches!(self.forwarding, Forwarding::FailsAt(at) if now >= at)
            && AutomaticAction::StopServing.attempt()
        {
            self.forwarding = Forwarding::Fails;
        }
        let never_resumes = is_injected(InjectedBug::FailedTransferStalls) && self.leads();
        if self.pending_votes == 0 && !never_resumes {
            // After a failed hand-over, the leader takes writes again.
            self.handover.take_if(|handover| now >= handover.deadline);
        }
        let earlier_actions = self.actions.len();
        let deadline = if self.leads() { self.lead(now, view) } else { self.follow(now, view) };
        self.check_invariants();
        self.check_actions(&self.actions[earlier_actions..], view);
        // The view changes without an event, and may shorten any timeout.
        (std::mem::take(&mut self.actions), deadline.min(now + self.floors.election_max))
    }

    /// Decides whether this member would vote for another.
    pub fn pre_vote(&mut self, now: Time, view: &View, request: PreVote) -> bool {
        if !self.leads() {
            // The leader lease may have expired since the last poll.
            self.follow(now, view);
        }
        let rival = request.ballot.member;
        let required = match &self.role {
            Role::Campaigning(campaign) => campaign.required_log(view),
            Role::Following | Role::Leading(_) => view.last_log,
        };
        // This member could not store the real vote in time.
        if view.is_disk_stalled || self.pending_votes > 0 {
            return false;
        }
        // It may have lost entries that the rival lacks too.
        if !self.may_vote() {
            return false;
        }
        // Raft would reject the real vote.
        if request.last_log < required || request.ballot < self.ballot {
            return false;
        }
        match &mut self.role {
            // The current leader or candidate still has its leader lease.
            Role::Following => false,
            // A leader supports a rival only if it wants to be replaced, or has lost its quorum.
            Role::Leading(_) => self.has_resigned() || now >= self.expiry(now, view).0,
            Role::Campaigning(campaign) => {
                // A member that has just failed to lead comes last.
                if self.suspects.contains(&rival)
                    && now < campaign.turn_of(rival, view.without_leader, self.failures)
                {
                    return false;
                }
                campaign.record_grant(now, rival);
                // A rival with a more recent log or a lower id goes first.
                let is_preferred = request.last_log > view.last_log || rival < self.member;
                campaign.yield_to_rival(is_preferred, now + view.without_leader.election(0));
                true
            }
        }
    }

    /// Returns the ballot of the current leader or candidate.
    pub fn ballot(&self) -> Ballot {
        self.ballot
    }

    /// Returns whether the leader lease has expired.
    pub fn is_campaigning(&self) -> bool {
        matches!(self.role, Role::Campaigning(_))
    }

    /// Returns what to send with a heartbeat to `follower`. Raft may send the first one before its victory is reported
    /// here.
    pub fn leader_status(&self, follower: MemberId) -> LeaderStatus {
        match &self.role {
            Role::Leading(leader) => LeaderStatus {
                is_stalled: leader.replication.is_stalled,
                reason: leader.reason,
                sends_snapshot: self.snapshots.contains(&(follower, SnapshotPhase::Running)),
            },
            Role::Following | Role::Campaigning(_) => {
                LeaderStatus { reason: self.reason, ..LeaderStatus::default() }
            }
        }
    }

    /// Returns whether writes should wait for the successor of `leader`.
    pub fn is_handing_over(&self, leader: Ballot) -> bool {
        !self.is_campaigning() && (self.ballot > leader || (self.ballot == leader && self.handover.is_some()))
    }

    /// Returns whether an append has arrived in part.
    pub fn is_receiving(&self) -> bool {
        self.leader_lease.as_ref().is_some_and(|lease| lease.receiving_at.is_some())
    }

    /// Returns whether this member may lack entries that it has acknowledged.
    pub fn is_repairing(&self) -> bool {
        self.is_repairing
    }

    /// Returns whether this member may vote for a candidate, or confirm a leader.
    pub fn may_vote(&self) -> bool {
        !self.is_repairing || is_injected(InjectedBug::DamagedMemberVotes)
    }

    /// Returns why this member is suspended, if it is.
    pub fn suspension(&self) -> Option<StaleReason> {
        self.suspension.map(|suspension| suspension.reason)
    }

    /// Returns why this member must not serve clients, if it must not.
    pub fn fault(&self) -> Option<StaleReason> {
        self.suspension().or((self.forwarding == Forwarding::Fails).then_some(StaleReason::CannotForward))
    }

    /// Returns whether this member should lead only while no other voter can.
    pub fn avoids_leadership(&self) -> bool {
        self.avoids_leadership
    }

    /// Returns whether this member wants to be replaced as the leader. It then sends no heartbeats and confirms no
    /// reads, so that its leader leases expire.
    pub fn has_resigned(&self) -> bool {
        self.suspension.is_some()
            || (self.handover.is_some() && is_injected(InjectedBug::FailedTransferStalls))
    }

    /// Returns why this member must not become the leader, if it must not.
    pub fn unfitness(&self, is_disk_stalled: bool) -> Option<StaleReason> {
        self.suspension()
            .or(self.is_repairing.then_some(StaleReason::Repairing))
            .or(self.is_retired.then_some(StaleReason::Stopping))
            .or(is_disk_stalled.then_some(StaleReason::DiskStalled))
    }

    fn leads(&self) -> bool {
        matches!(self.role, Role::Leading(_))
    }

    /// Returns the leader lease, if `ballot` has it.
    fn leader_lease_of(&mut self, ballot: Ballot) -> Option<&mut LeaderLease> {
        self.leader_lease.as_mut().filter(|_| ballot == self.ballot)
    }

    /// Grants or renews the leader lease of `ballot`. Returns `None` if a higher ballot is known.
    fn observe(&mut self, now: Time, ballot: Ballot) -> Option<&mut LeaderLease> {
        if ballot < self.ballot {
            return None;
        }
        if ballot > self.ballot {
            if self.leads() {
                self.shed_clients(now);
            }
            self.ballot = ballot;
            self.role = Role::Following;
            self.leader_lease = None;
            self.handover = None;
            self.reach = None;
            self.forwarding = Forwarding::Works;
            if ballot.is_won && ballot.member == self.member {
                self.role = Role::Leading(Leader::new(self.reason));
                // The previous leader has merely stopped, so this one may hand over again without the cooldown.
                if self.avoids_leadership && matches!(self.reason, Reason::Disconnected | Reason::Shutdown) {
                    self.cooldown_until = now;
                }
                self.announce(self.reason);
            }
        }
        let lease = self.leader_lease.get_or_insert(LeaderLease::new(now, self.failures));
        lease.renew(now);
        Some(lease)
    }

    /// Sends the clients of a leader that has handed over to other members, if its network was the reason.
    fn shed_clients(&mut self, now: Time) {
        let reason = match self.handover.map(|handover| handover.transfer.reason) {
            // Reconnecting to the successor takes many slow round trips.
            Some(Reason::SlowNetwork) => StaleReason::SlowNetwork,
            // The successor's entries will be lost as its writes were.
            Some(Reason::LostWrites) => StaleReason::CannotForward,
            _ => return,
        };
        if AutomaticAction::ShedClients.attempt() {
            self.suspension.get_or_insert(Suspension { reason, probe_at: now + self.floors.election_max });
        }
    }

    fn announce(&mut self, reason: Reason) {
        if std::mem::replace(&mut self.announced, self.ballot) != self.ballot {
            self.actions.push(Action::Announce(self.ballot, reason));
        }
    }

    fn hand_over(&mut self, now: Time, transfer: Transfer, timeout: Duration) {
        let is_own = transfer.from.member == self.member;
        let is_valid = if is_own {
            self.leads() && transfer.from == self.ballot && self.handover.is_none()
        } else {
            self.observe(now, transfer.from).is_some()
        };
        if !is_valid {
            return;
        }
        // This leader may decline a follower's request: it commits, and that follower's clients can move elsewhere.
        if is_own && transfer.reason == Reason::LostWrites && !self.accepts_takeover(now) {
            return;
        }
        self.handover = Some(Handover { transfer, deadline: now + timeout });
        self.reason = transfer.reason;
        if matches!(transfer.reason, Reason::SlowNetwork | Reason::LostWrites) {
            self.cooldown_until = now + COOLDOWN;
        }
        if is_own {
            self.actions.push(Action::Transfer(transfer));
        }
    }

    /// Returns whether this leader hands over to a follower whose writes it does not receive.
    pub fn accepts_takeover(&self, now: Time) -> bool {
        self.leads() && now >= self.cooldown_until && !self.sends_snapshot()
    }

    /// Returns whether a snapshot is in flight. A successor would start it again, so the leader then yields only for a
    /// fault that harms all clients.
    fn sends_snapshot(&self) -> bool {
        self.snapshots.iter().any(|(_, phase)| *phase == SnapshotPhase::Running)
    }

    fn suspend(&mut self, now: Time, view: &View, reason: StaleReason) {
        // The others need time to elect a leader, even if the fault clears at once.
        self.suspension.get_or_insert(Suspension { reason, probe_at: now + view.with_leader.stall() });
    }

    fn act_on_forwarding(&mut self, now: Time, view: &View, reach: Reach) {
        if reach == Reach::Leader {
            self.forwarding = Forwarding::Works;
            return;
        }
        // If the others receive this member's large messages, the fault is on the leader's side.
        let would_do_better = reach == Reach::QuorumWithoutLeader && view.is_voter && !self.avoids_leadership;
        // Ask to take over only when the fault begins. Later this member's clients have moved to the leader, and a
        // takeover would move them again.
        if self.forwarding == Forwarding::Works {
            self.forwarding = Forwarding::FailsAt(now);
            if would_do_better && now >= self.cooldown_until && AutomaticAction::RequestTakeover.attempt() {
                self.actions
                    .push(Action::RequestTransfer { leader: self.ballot.member, reason: Reason::LostWrites });
                self.forwarding = Forwarding::FailsAt(now + view.with_leader.handover());
            }
        }
        // This member could not replicate either, so it must not become the leader.
        if reach == Reach::NoQuorum && AutomaticAction::StopServing.attempt() {
            self.suspend(now, view, StaleReason::CannotForward);
        }
    }

    fn expiry(&self, now: Time, view: &View) -> (Time, Reason) {
        self.leader_lease
            .as_ref()
            .map_or((now, Reason::Startup), |lease| lease.expiry(now, self.ballot, view.with_leader))
    }

    fn lead(&mut self, now: Time, view: &View) -> Time {
        // A leader supports itself, as if it had received its own heartbeat.
        self.observe(now, self.ballot);
        let has_resigned = self.has_resigned();
        let Role::Leading(leader) = &mut self.role else { return now };
        if now >= leader.heartbeat_at {
            // A multiple of the interval shares its wakeup with the member's other periodic tasks.
            let interval = self.floors.heartbeat.max(Duration::from_millis(1));
            leader.heartbeat_at =
                now + interval - Duration::from_nanos_u128(now.as_nanos() % interval.as_nanos());
            if !has_resigned {
                self.actions.push(Action::SendHeartbeats);
            }
        }
        if leader.replication.needs_probe && now >= leader.probe_at {
            leader.probe_at = now + 2 * view.with_leader.stall();
            self.actions.push(Action::Probe);
        }
        leader.links.age(now, view);
        let deadline = leader.heartbeat_at;
        if self.handover.is_some() {
            return deadline;
        }
        if !view.is_voter {
            self.leave(now, view);
        } else if !has_resigned {
            self.consider_yielding(now, view);
        }
        deadline
    }

    fn consider_yielding(&mut self, now: Time, view: &View) {
        let circumstances = Circumstances {
            member: self.member,
            avoids_leadership: self.avoids_leadership && !self.sends_snapshot(),
            may_hand_over: now >= self.cooldown_until,
        };
        let Role::Leading(leader) = &mut self.role else { return };
        match leader.decide(now, view, circumstances, &mut self.actions) {
            None => {}
            Some((Yield::Suspend(reason), _)) => {
                // If this leader resumes, it needs new evidence.
                leader.replication = Replication::default();
                self.suspend(now, view, reason);
            }
            Some((Yield::HandOver(reason), to)) => {
                self.cooldown_until = now + COOLDOWN;
                self.hand_over_to(now, view, to, reason);
            }
        }
    }

    /// Ends the leadership of a member that has been removed: by one hand-over, or else by stepping down.
    fn leave(&mut self, now: Time, view: &View) {
        let Role::Leading(leader) = &mut self.role else { return };
        if std::mem::replace(&mut leader.is_leaving, true) {
            self.role = Role::Following;
            self.leader_lease = None;
            self.actions.push(Action::StepDown(self.ballot));
        } else if let Some(&to) = leader.links.nearest_voters().first() {
            self.hand_over_to(now, view, to, Reason::Removal);
        }
    }

    fn hand_over_to(&mut self, now: Time, view: &View, to: MemberId, reason: Reason) {
        let Role::Leading(leader) = &self.role else { return };
        let timeout = view.without_leader.at_least(leader.links.round_trip(to)).handover();
        self.hand_over(now, Transfer { from: self.ballot, to, reason }, timeout);
    }

    fn follow(&mut self, now: Time, view: &View) -> Time {
        if let Some(lease) = self.leader_lease.as_mut().filter(|_| view.is_disk_stalled) {
            // This member may be what stalls the leader's commits.
            lease.stalled_since = None;
        }
        let (expiry, reason) = self.expiry(now, view);
        let never_ends = is_injected(InjectedBug::FailedTransferStalls) && self.is_campaigning();
        if now < expiry && !never_ends {
            self.role = Role::Following;
            return expiry;
        }
        // The vote that is being stored will grant a new leader lease.
        if self.pending_votes > 0 {
            return now + self.floors.heartbeat;
        }
        if let Some(lease) = &self.leader_lease {
            self.failures = lease.failures_at_expiry();
            self.suspects.insert(self.ballot.member);
        }
        let may_campaign = view.is_voter && self.unfitness(view.is_disk_stalled).is_none();
        let Role::Campaigning(campaign) = &mut self.role else {
            // A member that avoids the leadership lets every other voter try first.
            let began_at = if self.avoids_leadership { now + view.without_leader.first_turn() } else { now };
            let turn_at = began_at + self.campaign_delay(view, reason);
            let reason = if self.announced == Ballot::default() { Reason::Startup } else { reason };
            self.role = Role::Campaigning(Campaign::new(began_at, turn_at, reason, view.last_log));
            self.actions.push(Action::CheckLeader);
            return turn_at;
        };
        if !may_campaign {
            campaign.postpone(now + self.floors.election_min)
        } else if campaign.is_won(now, self.member, view) {
            self.reason = campaign.reason;
            for _ in 0..campaign.elections(self.ballot.term) {
                self.pending_votes += 1;
                self.actions.push(Action::Elect(self.reason));
            }
            campaign.postpone(now + self.floors.election_min)
        } else {
            campaign.poll(now, self.member, self.ballot.term, view, &mut self.actions)
        }
    }

    /// Returns the time between the leader lease's expiry and this member's turn.
    fn campaign_delay(&self, view: &View, reason: Reason) -> Duration {
        let stagger = view.without_leader.campaign_stagger();
        if view.voters.except(self.member).is_empty() {
            Duration::ZERO
        } else if reason == Reason::Disconnected {
            // All followers notice a crash at the same time, so they can take turns by id.
            stagger * view.voters.except(self.ballot.member).range(..self.member).count() as u32
        } else {
            // A random delay within the spread makes a split vote unlikely.
            let spread = (self.floors.election_max - self.floors.election_min).max(stagger);
            self.floors.election_min
                + spread * fastrand::Rng::with_seed(self.seed ^ self.ballot.term).u32(..1000) / 1000
        }
    }
}
