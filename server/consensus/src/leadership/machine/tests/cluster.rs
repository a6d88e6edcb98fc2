//! State machines, with just enough of Raft and of a network to connect them.
//!
//! Heartbeats arrive at once, and model replication, read index rounds and samples too. The messages of elections,
//! transfers and tests stay in flight until a test delivers them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::super::*;
use crate::leadership::timeouts::Timeouts;
use crate::membership::voters::Voters;

/// The time that a snapshot takes under one leader. It moves no bytes, and is longer than any timeout for a stall.
pub const SNAPSHOT: Duration = Duration::from_secs(6);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Cluster {
    pub now: Time,
    members: BTreeMap<MemberId, Member>,
    pub voters: BTreeSet<MemberId>,
    pub faults: BTreeSet<Fault>,
    /// Sender, recipient and message.
    pub in_flight: Vec<(MemberId, MemberId, Message)>,
    /// The members' decisions, if a script reads them.
    pub trace: Option<Vec<String>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Member {
    machine: Machine,
    deadline: Time,
    /// Raft's vote.
    vote: Ballot,
    log: Option<LogPosition>,
    /// The round trip that this member's link adds to measurements.
    delay: Duration,
    /// The bytes per second that this member sends to each follower while it leads.
    load: u64,
    /// The voters that have granted this member's latest candidacy.
    grants: BTreeSet<MemberId>,
    sampled_at: Time,
    needs_snapshot: bool,
    /// The leader that is sending this member a snapshot, and since when.
    snapshot: Option<(Ballot, Time)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Fault {
    Down(MemberId),
    /// The first member cannot connect to the second.
    Closed(MemberId, MemberId),
    /// The member receives no entries.
    Lagging(MemberId),
    /// The member stores neither entries nor votes.
    Stalled(MemberId),
    /// The member's large messages are lost.
    Mtu(MemberId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    PreVote(PreVote, Time),
    PreVoted(PreVoteResponse, Time),
    Vote(Ballot, Option<LogPosition>),
    Voted(Ballot),
    Transfer(Transfer, Option<LogPosition>),
    Test(Test, Time),
}

fn timeouts() -> Timeouts {
    Timeouts {
        floors: Timing::default(),
        round_trip: Duration::ZERO,
        sync: Duration::ZERO,
        pause: Duration::ZERO,
    }
}

impl Member {
    fn start(id: MemberId, stored: Ballot, log: Option<LogPosition>) -> Member {
        let vote = Ballot { is_won: stored.is_won && stored.member != id, ..stored };
        let machine = Machine::new(id, Timing::default(), vote, id.0 << 32);
        Member {
            machine,
            deadline: Time::ZERO,
            vote,
            log,
            delay: Duration::ZERO,
            load: 0,
            grants: BTreeSet::new(),
            sampled_at: Time::ZERO,
            needs_snapshot: false,
            snapshot: None,
        }
    }
}

impl Cluster {
    /// Starts `count` members without a leader.
    pub fn cold(count: u64) -> Cluster {
        let ids = (1..=count).map(MemberId);
        Cluster {
            now: Time::ZERO,
            members: ids.clone().map(|id| (id, Member::start(id, Ballot::default(), None))).collect(),
            voters: ids.collect(),
            faults: BTreeSet::new(),
            in_flight: Vec::new(),
            trace: None,
        }
    }

    /// Starts `count` members, of which member 1 leads.
    pub fn led(count: u64) -> Cluster {
        let mut cluster = Cluster::cold(count);
        cluster.elect(MemberId(1));
        cluster.run(Duration::ZERO, true);
        cluster
    }

    pub fn ids(&self) -> impl Iterator<Item = MemberId> + use<> {
        (1..=self.members.len() as u64).map(MemberId)
    }

    pub fn awaits_snapshot(&self) -> bool {
        self.members.values().any(|member| member.needs_snapshot)
    }

    pub fn machine(&self, id: MemberId) -> &Machine {
        &self.members[&id].machine
    }

    /// Returns the claim of the running leader with the highest term.
    pub fn leader(&self) -> Option<Ballot> {
        let leading = self.members.iter().filter(|(id, member)| member.machine.leads() && self.is_up(**id));
        leading.map(|(_, member)| member.vote).max()
    }

    /// Returns whether a write through `member` would commit.
    pub fn commits_through(&self, member: MemberId) -> bool {
        let leader = self.members[&member].vote;
        Some(leader) == self.leader()
            && self.connects(member, leader.member)
            && self.is_confirmed(leader)
            && self.replicates(leader)
            && [member, leader.member].iter().all(|id| !self.members[id].machine.is_handing_over(leader))
    }

    pub fn inject(&mut self, fault: Fault) {
        self.faults.insert(fault);
        if let Fault::Down(id) = fault
            && let vote = self.members[&id].vote
            && vote.member == id
        {
            self.ids().for_each(|other| self.report(other, Event::Disconnected(vote)));
        }
        self.write();
    }

    /// Purges the entries that a follower lacks.
    pub fn purge(&mut self, id: MemberId) {
        self.member(id).needs_snapshot = true;
        self.member(id).log = None;
        self.write();
    }

    pub fn write(&mut self) {
        // A write makes the logs differ.
        if let Some(leader) =
            self.leader().filter(|leader| !self.members[&leader.member].machine.is_handing_over(*leader))
        {
            self.append(leader);
        }
    }

    /// Heals `members` and the links among them.
    pub fn heal(&mut self, members: &[MemberId]) {
        for id in members.iter().filter(|id| self.faults.contains(&Fault::Down(**id))) {
            let Member { vote, log, needs_snapshot, snapshot, .. } = self.members[id];
            let mut started = Member { needs_snapshot, snapshot, ..Member::start(*id, vote, log) };
            if self.members[id].machine.avoids_leadership() {
                started.machine.handle(self.now, Event::AvoidLeadership);
            }
            self.members.insert(*id, started);
        }
        self.faults.retain(|fault| match fault {
            Fault::Closed(from, to) => !members.contains(from) || !members.contains(to),
            Fault::Down(id) | Fault::Lagging(id) | Fault::Stalled(id) | Fault::Mtu(id) => {
                !members.contains(id)
            }
        });
    }

    pub fn transfer(&mut self, to: MemberId) {
        if let Some(from) = self.leader().filter(|leader| leader.member != to) {
            self.heartbeat(from.member);
            let transfer = Transfer { from, to, reason: Reason::Requested };
            self.report(from.member, Event::HandOver(transfer, timeouts().handover()));
        }
    }

    pub fn set_delay(&mut self, id: MemberId, delay: Duration) {
        self.member(id).delay = delay;
    }

    pub fn set_load(&mut self, id: MemberId, bytes_per_second: u64) {
        self.member(id).load = bytes_per_second;
    }

    /// Loses all messages in flight. A test then fails by its timeout.
    pub fn lose_all(&mut self) {
        for (from, _, message) in std::mem::take(&mut self.in_flight) {
            if let Message::Test(_, sent_at) = message {
                self.report(from, Event::Tested { sent_at, has_passed: false });
            }
        }
    }

    pub fn report(&mut self, id: MemberId, event: Event) {
        let (now, member) = (self.now, self.member(id));
        if member.machine.handle(now, event) {
            member.deadline = now;
        }
    }

    /// Advances the time, and polls each machine only when it has asked for that.
    pub fn run(&mut self, duration: Duration, delivers: bool) {
        let end = self.now + duration;
        loop {
            while delivers && !self.in_flight.is_empty() {
                self.deliver(0);
            }
            let running = self.ids().filter(|id| self.is_up(*id));
            let next = running.map(|id| (self.members[&id].deadline, id)).min();
            let Some((deadline, id)) = next.filter(|(deadline, _)| *deadline <= end) else { break };
            self.now = self.now.max(deadline);
            let (now, view, member) = (self.now, self.view(id), self.member(id));
            let actions;
            (actions, member.deadline) = member.machine.poll(now, &view);
            assert!(member.deadline > now || !actions.is_empty(), "member {id} spins");
            actions.into_iter().for_each(|action| self.execute(id, action));
        }
        self.now = end;
    }

    pub fn deliver(&mut self, index: usize) {
        let (from, to, message) = self.in_flight.remove(index);
        if let Message::Test(test, sent_at) = message {
            return self.report(from, Event::Tested { sent_at, has_passed: self.passes(to, from, test) });
        }
        let is_response = matches!(message, Message::PreVoted(..) | Message::Voted(_));
        if !self.is_up(to) || !is_response && self.faults.contains(&Fault::Closed(from, to)) {
            return;
        }
        let (now, view, vote) = (self.now, self.view(to), self.members[&to].vote);
        match message {
            Message::PreVote(request, sent_at) => {
                let is_granted = self.member(to).machine.pre_vote(now, &view, request);
                self.member(to).deadline = now;
                self.send(
                    to,
                    from,
                    Message::PreVoted(PreVoteResponse { is_granted, term: vote.term }, sent_at),
                );
            }
            Message::PreVoted(response, sent_at) => {
                self.report(to, Event::Polled { voter: from, sent_at, response: Some(response) });
            }
            Message::Vote(..) | Message::Voted(_) if view.is_disk_stalled => {}
            Message::Vote(ballot, log) => {
                if log >= view.last_log {
                    self.store(to, ballot);
                }
                self.send(to, from, Message::Voted(self.members[&to].vote));
            }
            Message::Test(..) => {}
            Message::Voted(theirs) if theirs == vote && vote.member == to && !vote.is_won => {
                self.member(to).grants.insert(from);
                if self.is_majority(|id| self.members[&to].grants.contains(&id)) {
                    self.store(to, Ballot { is_won: true, ..vote });
                    self.append(vote);
                }
            }
            Message::Voted(theirs) => self.store(to, Ballot { is_won: false, ..theirs }),
            Message::Transfer(transfer, log) => {
                self.report(to, Event::HandOver(transfer, timeouts().handover()));
                let is_fit = self.members[&to].machine.unfitness(view.is_disk_stalled).is_none();
                if transfer.to == to && transfer.from == vote && log <= view.last_log && is_fit {
                    self.elect(to);
                }
            }
        }
    }

    fn execute(&mut self, id: MemberId, action: Action) {
        match action {
            Action::SendHeartbeats => self.heartbeat(id),
            Action::RequestPreVote { voter, request, sent_at } => {
                self.send(id, voter, Message::PreVote(request, sent_at))
            }
            Action::Elect(reason) => {
                self.note(format_args!("{id} starts an election: {reason}"));
                self.elect(id);
                self.report(id, Event::VoteFinished);
            }
            Action::Transfer(transfer) => {
                self.note(format_args!("{id} hands over to {}", transfer.to));
                self.broadcast(id, Message::Transfer(transfer, self.members[&id].log));
            }
            Action::Probe => {
                self.report(id, Event::Probed { has_arrived: self.is_majority(|to| self.carries(id, to)) })
            }
            Action::Test { voter, test, sent_at } => {
                self.in_flight.push((id, voter, Message::Test(test, sent_at)))
            }
            Action::RequestTransfer { leader, reason } => {
                self.note(format_args!("{id} asks to take over"));
                let transfer = Transfer { from: self.members[&id].vote, to: id, reason };
                self.report(leader, Event::HandOver(transfer, timeouts().handover()));
            }
            Action::StepDown(_) => self.note(format_args!("{id} steps down")),
            Action::Announce(Ballot { member, term, .. }, reason) => {
                self.note(format_args!("{id} sees {member} lead term {term}: {reason}"));
            }
            Action::CheckLeader => {}
        }
    }

    fn heartbeat(&mut self, id: MemberId) {
        let Member { vote: leader, log, delay, .. } = self.members[&id];
        for to in self.ids() {
            let theirs = self.members[&to].vote;
            if to == id || !self.connects(id, to) {
                if self.members[&to].snapshot.is_some_and(|(sender, _)| sender.member == id) {
                    self.end_snapshot(to);
                }
                continue;
            } else if theirs > leader {
                return self.store(id, theirs);
            }
            let status = self.members[&id].machine.leader_status(to);
            self.report(to, Event::Heartbeat(leader, status));
            self.report(to, Event::HeartbeatHandled(leader));
            self.store(to, leader);
            self.send_snapshot(leader, to);
            if self.stores_entries(leader, to) {
                self.member(to).log = log;
            }
            let others = self.members.iter().filter(|(other, _)| **other != id);
            let alternative = others
                .map(|(_, member)| member.delay)
                .max()
                .filter(|_| !self.machine(to).avoids_leadership());
            let round_trip = delay.max(self.members[&to].delay);
            self.report(id, Event::Measured { voter: to, round_trip, alternative });
        }
        if self.now >= self.members[&id].sampled_at + SAMPLE_INTERVAL {
            self.sample(id);
        }
        for reader in self.ids() {
            if self.connects(reader, id) && self.is_confirmed(leader) {
                self.report(reader, Event::Confirmed { leader: id });
            }
        }
    }

    fn send_snapshot(&mut self, leader: Ballot, to: MemberId) {
        match self.members[&to].snapshot {
            Some((sender, since)) if sender == leader => {
                let is_complete = self.now >= since + SNAPSHOT;
                if is_complete && self.carries(leader.member, to) {
                    self.note(format_args!("{to} installs a snapshot"));
                    self.member(to).needs_snapshot = false;
                    self.end_snapshot(to);
                }
            }
            _ if self.members[&to].needs_snapshot => {
                self.end_snapshot(to);
                self.member(to).snapshot = Some((leader, self.now));
                self.report(leader.member, Event::SnapshotBegan(to, SnapshotPhase::Running));
            }
            _ => {}
        }
    }

    fn end_snapshot(&mut self, to: MemberId) {
        if let Some((sender, _)) = self.member(to).snapshot.take() {
            self.report(sender.member, Event::SnapshotEnded(to, SnapshotPhase::Running));
        }
    }

    fn sample(&mut self, id: MemberId) {
        let term = self.members[&id].vote.term;
        let matched =
            |of| self.members[&of].log.filter(|last| last.term == term).map_or(0, |last| last.index);
        let follower = |to| FollowerSample {
            responds: self.connects(id, to) && !self.faults.contains(&Fault::Stalled(to)),
            matched_index: matched(to),
            received_bytes: self.members[&id].load * self.now.as_millis() as u64 / 1000,
            has_entries_in_flight: matched(to) < matched(id),
        };
        let committed = self.ids().map(matched).filter(|index| self.is_majority(|of| matched(of) >= *index));
        let view = self.view(id);
        let sample = Sample {
            followers: self.ids().filter(|to| *to != id).map(|to| (to, follower(to))).collect(),
            committed_index: committed.max().unwrap_or(0),
            stall_timeout: timeouts().stall(),
            write_in_progress: if view.is_disk_stalled { Duration::MAX } else { Duration::ZERO },
            is_log_overfull: false,
        };
        self.member(id).sampled_at = self.now;
        self.member(id).machine.sample(&view, &sample);
    }

    fn passes(&self, voter: MemberId, leader: MemberId, test: Test) -> bool {
        let machine = self.machine(voter);
        if !self.connects(leader, voter) || machine.unfitness(self.view(voter).is_disk_stalled).is_some() {
            return false;
        }
        let reaches_quorum = self.is_majority(|to| to != leader && self.carries(voter, to));
        match test {
            Test::Reach => reaches_quorum,
            // Each member could send at this rate.
            Test::Bandwidth(rate) => reaches_quorum && rate <= 500_000,
            Test::Preferred => {
                !machine.avoids_leadership()
                    && self.is_majority(|to| to == leader || self.connects(voter, to))
            }
        }
    }

    /// Returns whether large messages arrive.
    fn carries(&self, from: MemberId, to: MemberId) -> bool {
        let is_lost = self.faults.contains(&Fault::Lagging(to)) || self.faults.contains(&Fault::Mtu(from));
        from == to || self.connects(from, to) && !is_lost
    }

    fn elect(&mut self, id: MemberId) {
        self.member(id).grants = [id].into();
        let ballot = Ballot { term: self.members[&id].vote.term + 1, member: id, is_won: false };
        self.store(id, ballot);
        self.broadcast(id, Message::Vote(ballot, self.members[&id].log));
    }

    fn store(&mut self, id: MemberId, vote: Ballot) {
        if vote > self.members[&id].vote && !self.faults.contains(&Fault::Stalled(id)) {
            self.member(id).vote = vote;
            self.report(id, Event::Observed(vote));
        }
    }

    fn append(&mut self, leader: Ballot) {
        let log = &mut self.member(leader.member).log;
        *log = Some(LogPosition {
            term: leader.term,
            leader: leader.member,
            index: log.map_or(1, |last| last.index + 1),
        });
    }

    fn is_confirmed(&self, leader: Ballot) -> bool {
        !self.members[&leader.member].machine.has_resigned()
            && self.is_majority(|id| self.connects(leader.member, id) && self.members[&id].vote <= leader)
    }

    fn replicates(&self, leader: Ballot) -> bool {
        self.is_majority(|id| self.stores_entries(leader, id))
    }

    fn stores_entries(&self, leader: Ballot, id: MemberId) -> bool {
        self.members[&id].vote == leader
            && !self.faults.contains(&Fault::Stalled(id))
            && !self.members[&id].needs_snapshot
            && self.carries(leader.member, id)
    }

    fn is_majority(&self, counts: impl Fn(MemberId) -> bool) -> bool {
        self.voters.iter().filter(|id| counts(**id)).count() > self.voters.len() / 2
    }

    fn broadcast(&mut self, from: MemberId, message: Message) {
        self.view(from).voters.except(from).into_iter().for_each(|to| self.send(from, to, message));
    }

    fn send(&mut self, from: MemberId, to: MemberId, message: Message) {
        if self.is_up(to) {
            self.in_flight.push((from, to, message));
        }
    }

    fn connects(&self, from: MemberId, to: MemberId) -> bool {
        self.is_up(from) && self.is_up(to) && !self.faults.contains(&Fault::Closed(from, to))
    }

    fn is_up(&self, id: MemberId) -> bool {
        !self.faults.contains(&Fault::Down(id))
    }

    pub fn view(&self, id: MemberId) -> View {
        View {
            last_log: self.members[&id].log,
            voters: Voters(vec![self.voters.clone()]),
            is_voter: self.voters.contains(&id),
            is_disk_stalled: self.faults.contains(&Fault::Stalled(id)),
            with_leader: timeouts(),
            without_leader: timeouts(),
        }
    }

    fn member(&mut self, id: MemberId) -> &mut Member {
        self.members.get_mut(&id).expect("a member's id")
    }

    fn note(&mut self, line: std::fmt::Arguments<'_>) {
        if let Some(trace) = &mut self.trace {
            trace.push(format!("{} ms: {line}", self.now.as_millis()));
        }
    }
}
