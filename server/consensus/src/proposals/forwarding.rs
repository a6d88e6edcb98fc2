//! The stream on which a follower forwards proposals to the leader, with their deadlines.
//!
//! A message can wait in a socket for minutes, so the leader must be able to tell its age. The members' clocks are
//! not compared. A deadline is a time on the *leader's* monotonic clock, counted from when it accepted the stream.
//! The follower knows a lower bound of that time, so a proposal can expire early by the network's delay, but never
//! late.
//!
//! Deadlines are an [extension](crate::peers::messages) of the released message. A leader that finds one responds
//! with readings of its clock, which correct the follower's drift. Older followers get no responses.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use quorate_state::proposal::Proposal;
use quorate_transport::peer::{Inbound, PeerError};
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::{Capacity, Group, Proposals, disk_full_rejection};
use crate::leadership::elector::Elector;
use crate::peers::messages::{Envelope, decode, decode_extended, encode};
use crate::peers::streams::{Responses, serve};
use crate::peers::{NO_MEMBER, Peers};

/// How often the leader sends a reading of its clock.
const READING_INTERVAL: Duration = Duration::from_secs(10);

/// The deadline of each command, in milliseconds on the leader's clock.
type Deadlines = Vec<Option<u64>>;

/// A follower's lower bound of the leader's clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeaderClock {
    reading_ms: u64,
    received_at: Instant,
}

impl LeaderClock {
    /// Starts the clock of a stream that the leader has just accepted.
    pub fn start() -> LeaderClock {
        LeaderClock { reading_ms: 0, received_at: Instant::now() }
    }

    /// Decodes a reading that has just arrived.
    pub fn from_reading(message: &[u8]) -> Result<LeaderClock, PeerError> {
        Ok(LeaderClock { reading_ms: decode(message)?.1, received_at: Instant::now() })
    }

    /// Encodes the proposals that are still valid.
    pub fn encode(self, envelope: &Envelope, group: Group) -> Bytes {
        let now = Instant::now();
        let convert = |deadline: Instant| {
            self.reading_ms.saturating_add((deadline - self.received_at).as_millis() as u64)
        };
        let valid = group.into_iter().filter(|proposal| proposal.is_valid(now));
        let message: (Vec<Bytes>, Deadlines) =
            valid.map(|proposal| (proposal.command, proposal.deadline.map(convert))).unzip();
        encode(envelope, &message)
    }
}

/// The leader's side of one stream.
pub(crate) struct ForwardedStream {
    pub proposals: Arc<Proposals>,
    pub peers: Arc<Peers>,
    pub elector: Arc<Elector>,
}

impl ForwardedStream {
    /// Queues the stream's proposals. The end of the stream makes the follower propose again what may be lost.
    pub fn serve(self, input: Inbound) -> Inbound {
        // The transport accepts the stream only after this call, so the follower's clock starts later.
        let origin = Instant::now();
        serve("propose stream", 1, move |responses| self.receive(origin, input, responses))
    }

    async fn receive(
        self,
        origin: Instant,
        mut input: Inbound,
        responses: Responses,
    ) -> Result<(), PeerError> {
        let mut lost = self.proposals.lost.subscribe();
        let mut capacity = self.proposals.capacity.subscribe();
        let mut leadership = self.peers.node.leadership.clone();
        let member = self.peers.node.member;
        let opened = *leadership.borrow();
        // Commands are still in flight when a leader steps down. It forwards them to its successor.
        let is_handing_over =
            || opened.leader == Some(member) && self.elector.is_handing_over(opened.term, member);
        let mut readings = interval(READING_INTERVAL);
        let mut has_deadlines = false;
        readings.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            if leadership.borrow_and_update().leader != Some(member) && !is_handing_over() {
                return Err(PeerError::rejected(format!("member {member} is not the leader")));
            }
            if *capacity.borrow_and_update() == Capacity::DiskFull {
                return Err(PeerError::Rejected(disk_full_rejection(member)));
            }
            tokio::select! {
                biased;
                _ = capacity.changed() => {}
                _ = lost.changed() => if !is_handing_over() { return Ok(()) },
                changed = leadership.changed() => if changed.is_err() { return Ok(()) },
                _ = readings.tick(), if has_deadlines => {
                    let reading_ms = origin.elapsed().as_millis() as u64;
                    let _ = responses.try_send(Ok(encode(&self.peers.envelope(NO_MEMBER), &reading_ms)));
                }
                message = input.next() => {
                    let Some(Ok(bytes)) = message else { return Ok(()) };
                    let (envelope, group, is_extended) = decode_group(&bytes, origin)?;
                    self.peers.check_envelope(&envelope)?;
                    has_deadlines |= is_extended;
                    // The queue may stay full after this member loses leadership, so stop waiting then.
                    tokio::select! {
                        biased;
                        _ = lost.changed() => return Ok(()),
                        _ = leadership.changed() => return Ok(()),
                        pushed = self.proposals.queue.push(group) => if pushed.is_err() { return Ok(()) },
                    }
                }
            }
        }
    }
}

/// Decodes a message of a stream that was accepted at `origin`. Also returns whether it carries deadlines.
fn decode_group(bytes: &Bytes, origin: Instant) -> Result<(Envelope, Group, bool), PeerError> {
    let (envelope, commands, extension) = decode_extended::<Vec<&[u8]>>(bytes)?;
    let deadlines = extension.read::<Deadlines>();
    let mut each = deadlines.iter().flatten().map(|ms| origin.checked_add(Duration::from_millis((*ms)?)));
    let group =
        commands.into_iter().map(|command| Proposal::new(bytes.slice_ref(command), each.next().flatten()));
    Ok((envelope, group.collect(), deadlines.is_some()))
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const ENVELOPE: Envelope = Envelope { cluster: 1, from: 2, to: 3 };
    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn a_delayed_message_keeps_its_deadline_and_its_session_writes() {
        let origin = Instant::now();
        advance(101 * SECOND).await;
        let clock = LeaderClock::from_reading(&encode(&ENVELOPE, &100_000_u64)).expect("a reading");
        let deadline = Instant::now() + 30 * SECOND;
        let (withdrawn, _) = Proposal::guarded("withdrawn".into(), deadline);
        let group =
            vec![withdrawn, Proposal::new("call".into(), Some(deadline)), Bytes::from("numbered").into()];
        let message = clock.encode(&ENVELOPE, group);
        advance(300 * SECOND).await;
        let (_, group, _) = decode_group(&message, origin).expect("a message");
        let received: Vec<_> =
            group.iter().map(|proposal| (&proposal.command[..], proposal.deadline)).collect();
        assert_eq!(received, [(&b"call"[..], Some(deadline - SECOND)), (b"numbered", None)]);
    }

    #[test]
    fn both_directions_work_with_the_released_message() {
        let commands = vec![Bytes::from("call")];
        let proposal = Proposal::new(commands[0].clone(), Some(Instant::now() + 3_600 * SECOND));
        let extended = LeaderClock::start().encode(&ENVELOPE, vec![proposal]);
        assert_eq!(decode(&extended), Ok((ENVELOPE, commands.clone())));
        let (_, group, has_deadlines) =
            decode_group(&encode(&ENVELOPE, &commands), Instant::now()).expect("a message");
        assert_eq!((&group[0].command, group[0].deadline, has_deadlines), (&commands[0], None, false));
    }
}
