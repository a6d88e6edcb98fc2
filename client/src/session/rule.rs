//! Decides when to probe which member, and when to move the stream, by the rule in session-protocol.md.
//!
//! It reads no clock. The traces in `client/traces/failover` test it, as they do the Go and Java libraries.

use std::time::Duration;

use tokio::time::Instant;

/// How late a response may be before the client sends a heartbeat. It is also the least timeout.
pub(super) const RESPONSE_DELAY_MAX: Duration = Duration::from_millis(400);
const TIMEOUTS_PER_TTL: u32 = 5;
/// A single address counts as this many members, because it may be a proxy that leads to any of them.
const MEMBERS_BEHIND_ADDRESS: usize = 6;
/// Limits how much longer a member gets after moves that have not helped.
const DOUBLINGS_MAX: u32 = 2;
/// The delay after the first failure.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
/// How long a probe may take, and how long spare connections outlast the last probe.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection that has delivered this much is busy, and its acknowledgement may wait behind data.
pub(super) const PROGRESS_BYTES: u64 = 16 << 10;

/// The state of the search for a member that works. A member has at most one probe in flight.
#[derive(Debug)]
pub(super) struct Rule {
    /// How late an acknowledgement may be.
    timeout: Duration,
    /// The time between two renewals.
    interval: Duration,
    /// How long a stream may be silent before the client stops counting as connected.
    silence_max: Duration,
    jitter: fn(Duration) -> Duration,
    has_one_address: bool,
    members: Vec<Member>,
    /// The member that has the stream, unless that has ended.
    pub(super) current: usize,
    pub(super) has_ended: bool,
    /// The first candidate for a probe.
    next: usize,
    /// When the oldest unacknowledged heartbeat or attach was sent.
    owed_since: Option<Instant>,
    progress_at: Instant,
    moved_at: Option<Instant>,
    /// The earliest time for the next probe.
    paused_until: Instant,
    backoff: Duration,
    /// The number of moves since the last acknowledgement.
    moves: u32,
}

#[derive(Clone, Copy, Debug, Default)]
struct Member {
    is_probed: bool,
    has_failed: bool,
}

/// A probe that is due.
pub(super) struct Due {
    pub(super) member: usize,
    /// How long a stale member should hold the probe. It is zero unless the member has failed before.
    pub(super) wait: Duration,
}

impl Rule {
    pub(super) fn new(addresses: usize, jitter: fn(Duration) -> Duration, now: Instant) -> Rule {
        let members = if addresses == 1 { MEMBERS_BEHIND_ADDRESS } else { addresses };
        Rule {
            timeout: Duration::ZERO,
            interval: Duration::ZERO,
            silence_max: Duration::ZERO,
            jitter,
            has_one_address: addresses == 1,
            members: vec![Member::default(); members],
            current: 0,
            has_ended: false,
            next: 1,
            owed_since: None,
            progress_at: now,
            moved_at: None,
            paused_until: now,
            backoff: Duration::ZERO,
            moves: 0,
        }
    }

    pub(super) fn members(&self) -> usize {
        self.members.len()
    }

    /// Derives the timers from the session's TTL and the interval of its heartbeats.
    pub(super) fn set_ttl(&mut self, ttl: Duration, interval: Duration, timeout_max: Duration) {
        self.timeout = (ttl / TIMEOUTS_PER_TTL).max(RESPONSE_DELAY_MAX).min(timeout_max);
        self.silence_max = (2 * self.timeout).max(PROBE_TIMEOUT.min(ttl / TIMEOUTS_PER_TTL));
        self.interval = interval;
    }

    /// Records a heartbeat or an attach.
    pub(super) fn on_sent(&mut self, now: Instant) {
        self.owed_since.get_or_insert(now);
    }

    /// Records that the stream has delivered a response, or that much data is in transit.
    pub(super) fn on_progress(&mut self, now: Instant) {
        self.progress_at = now;
    }

    /// Records that a member has received the request for a new session. A move would leave that session behind, and no
    /// lock is at stake, so the member gets the longest time.
    pub(super) fn on_opening(&mut self) {
        self.moves = DOUBLINGS_MAX;
    }

    /// Records that the current member works, which ends the search for another.
    pub(super) fn on_acknowledged(&mut self, now: Instant) {
        self.owed_since = None;
        self.paused_until = now;
        self.progress_at = now;
        self.next = self.current + 1;
        self.moves = 0;
        self.members.iter_mut().for_each(|member| member.has_failed = false);
        // A stream that ends immediately after each attach must not cause a tight loop.
        if self.moved_at.is_none_or(|moved_at| now - moved_at >= RESPONSE_DELAY_MAX) {
            self.backoff = Duration::ZERO;
        }
    }

    /// Records that the stream has ended. `is_rejected` says whether the member has rejected the credential.
    pub(super) fn on_ended(&mut self, now: Instant, is_rejected: bool) {
        self.has_ended = true;
        self.next = self.current + 1;
        self.fail(self.current, now, is_rejected);
    }

    /// Returns when the next probe is due, if one is.
    pub(super) fn probe_at(&self) -> Option<Instant> {
        let due = match self.has_ended {
            true => self.paused_until,
            false => self.paused_until.max(self.owed_since? + self.timeout),
        };
        self.candidate().map(|_| due)
    }

    /// Returns the probe to send now, if any.
    pub(super) fn take_probe(&mut self, now: Instant) -> Option<Due> {
        self.probe_at().filter(|due| *due <= now)?;
        let member = self.candidate()?;
        self.members[member].is_probed = true;
        self.next = member + 1;
        let (pause, wait) = match self.members[member].has_failed {
            true if self.is_scout(member) => (self.timeout / 4, self.timeout / 4),
            true => (self.timeout / 4, PROBE_TIMEOUT / 2),
            // All other members get their probe within one timeout, however many of them are silent.
            false => (self.timeout / (self.members() as u32 - 2).max(1), Duration::ZERO),
        };
        self.paused_until = now + pause;
        Some(Due { member, wait })
    }

    /// Returns whether a member's connection is replaced after each held probe. Behind a single address one is, so that
    /// a balancer can choose another member before locks are lost.
    pub(super) fn is_scout(&self, member: usize) -> bool {
        self.has_one_address && member == 0
    }

    /// Records that a member is unavailable, or has rejected the credential.
    pub(super) fn on_probe_failed(&mut self, member: usize, now: Instant, is_rejected: bool) {
        self.members[member].is_probed = false;
        if self.is_searching() {
            self.fail(member, now, is_rejected);
            if self.is_scout(member) {
                self.next = member;
            }
        }
    }

    /// Records that a member reaches a quorum, and returns whether the stream moves there.
    pub(super) fn on_probe_succeeded(&mut self, member: usize, now: Instant) -> bool {
        self.members[member] = Member::default();
        if !self.is_searching() {
            return false;
        }
        // The member has a connection now, so it gets the next probe too.
        self.next = member;
        // A move discards work in progress, so members that are all slow get longer after each.
        let timeout = self.timeout * (1 << self.moves.min(DOUBLINGS_MAX));
        if self.silent_since().is_some_and(|since| now - since < timeout) {
            self.paused_until = now + self.interval;
            self.next += usize::from(member == self.current);
            return false;
        }
        self.current = member;
        self.has_ended = false;
        self.moves += 1;
        self.moved_at = Some(now);
        self.owed_since = Some(now);
        self.paused_until = now;
        true
    }

    /// Returns when the client no longer counts as connected, if its stream owes an acknowledgement.
    pub(super) fn unresponsive_at(&self) -> Option<Instant> {
        Some(self.silent_since()? + self.silence_max)
    }

    pub(super) fn is_searching(&self) -> bool {
        self.has_ended || self.owed_since.is_some()
    }

    fn silent_since(&self) -> Option<Instant> {
        self.owed_since.filter(|_| !self.has_ended).map(|since| since.max(self.progress_at))
    }

    fn candidate(&self) -> Option<usize> {
        let mut in_turn = (0..self.members()).map(|step| (self.next + step) % self.members());
        in_turn.find(|member| !self.members[*member].is_probed)
    }

    fn fail(&mut self, member: usize, now: Instant, is_rejected: bool) {
        self.members[member].has_failed = true;
        // After a rejection each attempt costs a new connection, and the next member will probably reject it too.
        let limit = if is_rejected { self.timeout } else { self.timeout / 4 };
        self.backoff = (2 * self.backoff).max(BACKOFF_MIN).min(limit);
        self.paused_until = now + (self.jitter)(self.backoff);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays one step of a trace, and returns its result.
    fn step(rule: &mut Rule, start: Instant, now: &mut Instant, words: &[&str]) -> String {
        let number = |index: usize| words.get(index).map_or(10_000, |word| word.parse().expect("a number"));
        let time = |at: Option<Instant>| at.map_or("never".into(), |at| (at - start).as_millis().to_string());
        match words[0] {
            "members" => {
                let ttl = Duration::from_millis(number(2));
                *rule = Rule::new(number(1) as usize, |limit| limit, start);
                rule.set_ttl(ttl, (ttl / 4).min(Duration::from_millis(2500)), Duration::from_secs(2));
            }
            "at" => *now = start + Duration::from_millis(number(1)),
            "sent" => rule.on_sent(*now),
            "acknowledged" => rule.on_acknowledged(*now),
            "opening" => rule.on_opening(),
            "progress" => rule.on_progress(*now),
            "ended" => rule.on_ended(*now, false),
            "failed" | "rejected" => rule.on_probe_failed(number(1) as usize, *now, words[0] == "rejected"),
            "succeeded" if rule.on_probe_succeeded(number(1) as usize, *now) => return "move".into(),
            "succeeded" => return "stay".into(),
            "probe" => {
                let Some(Due { member, wait }) = rule.take_probe(*now) else { return "none".into() };
                return format!("{member}{}", if wait.is_zero() { "" } else { ",wait" });
            }
            "probe-at" => return time(rule.probe_at()),
            "unresponsive-at" => return time(rule.unresponsive_at()),
            other => panic!("unknown step {other}"),
        }
        String::new()
    }

    #[test]
    fn the_rule_follows_the_shared_traces() {
        let traces = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/traces/failover"))
            .expect("the traces exist");
        let paths = Vec::from_iter(traces.map(|entry| entry.expect("an entry").path()));
        assert!(!paths.is_empty());
        for path in paths {
            let start = Instant::now();
            let (mut rule, mut now) = (Rule::new(1, |limit| limit, start), start);
            let trace = std::fs::read_to_string(&path).expect("a readable trace");
            for line in trace.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
                let (action, expected) = line.split_once(" -> ").unwrap_or((line, ""));
                let words = Vec::from_iter(action.split_whitespace());
                assert_eq!(step(&mut rule, start, &mut now, &words), expected, "{}: {line}", path.display());
            }
        }
    }
}
