//! Three state machines, with just enough of Raft and of a network to connect them.
//!
//! Heartbeats arrive at once, and model replication and read index rounds too. The messages of elections and
//! transfers stay in flight until a test delivers them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::super::*;
use crate::leadership::timeouts::Timeouts;
use crate::membership::voters::Voters;

pub const MEMBERS: [u64; 3] = [1, 2, 3];

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Cluster {
    pub now: Time,
    members: BTreeMap<u64, Member>,
    pub voters: BTreeSet<u64>,
    pub faults: BTreeSet<Fault>,
    /// Sender, recipient and message.
    pub in_flight: Vec<(u64, u64, Message)>,
    /// The members' decisions, if a script reads them.
    pub trace: Option<Vec<String>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Member {
    machine: Machine,
    deadline: Time,
    /// Raft's vote.
    vote: Ballot,
    log: LogPosition,
    /// The round trip that this member's link adds to measurements.
    delay: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Fault {
    Down(u64),
    /// The first member cannot connect to the second.
    Closed(u64, u64),
    /// The member receives no entries.
    Lagging(u64),
    /// The member stores neither entries nor votes.
    Stalled(u64),
    /// The member's large messages are lost.
    Mtu(u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    PreVote(PreVote, Time),
    PreVoted(PreVoteResponse, Time),
    Vote(Ballot, LogPosition),
    Voted(Ballot),
    Transfer(Transfer, LogPosition),
}

fn timeouts() -> Timeouts {
    Timeouts { floors: Timing::default(), round_trip: Duration::ZERO, sync: Duration::ZERO }
}

impl Member {
    fn start(id: u64, stored: Ballot, log: LogPosition) -> Member {
        let vote = Ballot { is_won: stored.is_won && stored.member != id, ..stored };
        let machine = Machine::new(id, Timing::default(), vote, id << 32);
        Member { machine, deadline: Time::ZERO, vote, log, delay: Duration::ZERO }
    }
}

impl Cluster {
    /// Starts three members without a leader.
    pub fn cold() -> Cluster {
        Cluster {
            now: Time::ZERO,
            members: MEMBERS.map(|id| (id, Member::start(id, Ballot::default(), None))).into(),
            voters: MEMBERS.into(),
            faults: BTreeSet::new(),
            in_flight: Vec::new(),
            trace: None,
        }
    }

    /// Starts three members, of which member 1 leads.
    pub fn led() -> Cluster {
        let mut cluster = Cluster::cold();
        cluster.elect(1);
        cluster.run(Duration::ZERO, true);
        cluster
    }

    /// Returns the claim of the running leader with the highest term.
    pub fn leader(&self) -> Option<Ballot> {
        let leading = self.members.iter().filter(|(id, member)| member.machine.leads() && self.is_up(**id));
        leading.map(|(_, member)| member.vote).max()
    }

    /// Returns whether a write through `member` would commit.
    pub fn commits_through(&self, member: u64) -> bool {
        let leader = self.members[&member].vote;
        Some(leader) == self.leader()
            && self.connects(member, leader.member)
            && self.is_confirmed(leader)
            && self.replicates(leader)
            && [member, leader.member].iter().all(|id| !self.members[id].machine.is_handing_over(leader))
    }

    pub fn inject(&mut self, fault: Fault) {
        self.faults.insert(fault);
        match fault {
            Fault::Down(id) => {
                let vote = self.members[&id].vote;
                if vote.member == id {
                    MEMBERS.into_iter().for_each(|other| self.report(other, Event::Disconnected(vote)));
                }
            }
            Fault::Mtu(id) => self.report(id, Event::Fault(StaleReason::CannotReplicate, timeouts().stall())),
            Fault::Closed(..) | Fault::Lagging(_) | Fault::Stalled(_) => {}
        }
        // A write makes the logs differ.
        if let Some(leader) =
            self.leader().filter(|leader| !self.members[&leader.member].machine.is_handing_over(*leader))
        {
            self.append(leader);
        }
    }

    /// Heals `members` and the links among them.
    pub fn heal(&mut self, members: &[u64]) {
        for id in members.iter().filter(|id| self.faults.contains(&Fault::Down(**id))) {
            self.members.insert(*id, Member::start(*id, self.members[id].vote, self.members[id].log));
        }
        self.faults.retain(|fault| match fault {
            Fault::Closed(from, to) => !members.contains(from) || !members.contains(to),
            Fault::Down(id) | Fault::Lagging(id) | Fault::Stalled(id) | Fault::Mtu(id) => {
                !members.contains(id)
            }
        });
    }

    pub fn transfer(&mut self, to: u64) {
        if let Some(from) = self.leader().filter(|leader| leader.member != to) {
            self.heartbeat(from.member);
            let transfer = Transfer { from, to, reason: Reason::Requested };
            self.report(from.member, Event::HandOver(transfer, timeouts().handover()));
        }
    }

    pub fn set_delay(&mut self, id: u64, delay: Duration) {
        self.member(id).delay = delay;
    }

    pub fn report(&mut self, id: u64, event: Event) {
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
            let running = MEMBERS.into_iter().filter(|id| self.is_up(*id));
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
            // With the candidate's own vote, one more is a majority.
            Message::Voted(theirs) if theirs == vote && vote.member == to && !vote.is_won => {
                self.store(to, Ballot { is_won: true, ..vote });
                self.append(vote);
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

    fn execute(&mut self, id: u64, action: Action) {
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
            Action::Probe if !self.faults.contains(&Fault::Mtu(id)) => self.report(id, Event::Recovered),
            Action::StepDown(_) => self.note(format_args!("{id} steps down")),
            Action::Announce(Ballot { member, term, .. }, reason) => {
                self.note(format_args!("{id} sees {member} lead term {term}: {reason}"));
            }
            Action::CheckLeader | Action::Probe | Action::RequestTransfer { .. } => {}
        }
    }

    fn heartbeat(&mut self, id: u64) {
        let Member { vote: leader, log, delay, .. } = self.members[&id];
        let status = self.members[&id].machine.leader_status();
        for to in MEMBERS {
            let theirs = self.members[&to].vote;
            if to == id || !self.connects(id, to) {
                continue;
            } else if theirs > leader {
                return self.store(id, theirs);
            }
            self.report(to, Event::Heartbeat(leader, status));
            self.report(to, Event::HeartbeatHandled(leader));
            self.store(to, leader);
            if self.stores_entries(leader, to) {
                self.member(to).log = log;
            }
            let others = self.members.iter().filter(|(other, _)| **other != id);
            let alternative = others.map(|(_, member)| member.delay).max();
            let round_trip = delay.max(self.members[&to].delay);
            self.report(id, Event::Measured { voter: to, round_trip, alternative });
        }
        self.report(id, Event::Stalled(!self.replicates(leader)));
        for reader in MEMBERS {
            if self.connects(reader, id) && self.is_confirmed(leader) {
                self.report(reader, Event::Confirmed { leader: id });
            }
        }
    }

    fn elect(&mut self, id: u64) {
        let ballot = Ballot { term: self.members[&id].vote.term + 1, member: id, is_won: false };
        self.store(id, ballot);
        self.broadcast(id, Message::Vote(ballot, self.members[&id].log));
    }

    fn store(&mut self, id: u64, vote: Ballot) {
        if vote > self.members[&id].vote && !self.faults.contains(&Fault::Stalled(id)) {
            self.member(id).vote = vote;
            self.report(id, Event::Observed(vote));
        }
    }

    fn append(&mut self, leader: Ballot) {
        let log = &mut self.member(leader.member).log;
        *log = Some((leader.term, leader.member, log.map_or(1, |(.., index)| index + 1)));
    }

    fn is_confirmed(&self, leader: Ballot) -> bool {
        !self.members[&leader.member].machine.has_resigned()
            && self.is_majority(|id| self.connects(leader.member, id) && self.members[&id].vote <= leader)
    }

    fn replicates(&self, leader: Ballot) -> bool {
        self.is_majority(|id| self.stores_entries(leader, id))
    }

    fn stores_entries(&self, leader: Ballot, id: u64) -> bool {
        let is_lost =
            self.faults.contains(&Fault::Lagging(id)) || self.faults.contains(&Fault::Mtu(leader.member));
        self.members[&id].vote == leader
            && !self.faults.contains(&Fault::Stalled(id))
            && (id == leader.member || self.connects(leader.member, id) && !is_lost)
    }

    fn is_majority(&self, counts: impl Fn(u64) -> bool) -> bool {
        self.voters.iter().filter(|id| counts(**id)).count() > self.voters.len() / 2
    }

    fn broadcast(&mut self, from: u64, message: Message) {
        self.view(from).voters.except(from).into_iter().for_each(|to| self.send(from, to, message));
    }

    fn send(&mut self, from: u64, to: u64, message: Message) {
        if self.is_up(to) {
            self.in_flight.push((from, to, message));
        }
    }

    fn connects(&self, from: u64, to: u64) -> bool {
        self.is_up(from) && self.is_up(to) && !self.faults.contains(&Fault::Closed(from, to))
    }

    fn is_up(&self, id: u64) -> bool {
        !self.faults.contains(&Fault::Down(id))
    }

    pub fn view(&self, id: u64) -> View {
        View {
            last_log: self.members[&id].log,
            voters: Voters(vec![self.voters.clone()]),
            is_voter: self.voters.contains(&id),
            is_disk_stalled: self.faults.contains(&Fault::Stalled(id)),
            with_leader: timeouts(),
            without_leader: timeouts(),
        }
    }

    fn member(&mut self, id: u64) -> &mut Member {
        self.members.get_mut(&id).expect("a member's id")
    }

    fn note(&mut self, line: std::fmt::Arguments<'_>) {
        if let Some(trace) = &mut self.trace {
            trace.push(format!("{} ms: {line}", self.now.as_millis()));
        }
    }
}
