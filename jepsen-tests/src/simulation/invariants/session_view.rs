//! Checks that a client's view of the state never goes back in time:
//!
//! - the zxids in a client's replies never decrease, across all its connections and sessions;
//! - each write gets exactly one reply, in the order of the writes' sequence numbers;
//! - once a watch is registered, the event for a change arrives before any reply that includes that change;
//! - watch events arrive ordered by zxid, and then by their index within the transaction.

use quorate_core::id::{Position, WriteNumber, Zxid};

/// The state that one client has observed.
#[derive(Clone, Copy, Debug, Default)]
pub struct SessionView {
    seen: Zxid,
    acknowledged: WriteNumber,
    /// The zxid that all future watch events must exceed, which is the highest zxid that the client has seen
    /// in a reply. The event for a change must arrive before any reply that includes the change. `None` until
    /// the client registers its watch on this connection.
    exposed: Option<Zxid>,
    event: Option<Position>,
}

impl SessionView {
    /// Returns the highest zxid that the client has seen.
    pub fn seen(&self) -> Zxid {
        self.seen
    }

    /// Returns the number of the last write that received a reply.
    pub fn acknowledged(&self) -> WriteNumber {
        self.acknowledged
    }

    /// Starts a new session. Write numbers restart, but the last seen zxid and event are kept.
    pub fn new_session(&mut self) {
        *self = SessionView { seen: self.seen, event: self.event, ..SessionView::default() };
    }

    /// Starts a new connection, on which no watch is registered yet.
    pub fn new_connection(&mut self) {
        self.exposed = None;
    }

    /// Records a message that reflects the state at `zxid`. Fails if the client has seen a higher zxid.
    pub fn sees(&mut self, zxid: Zxid) -> Result<(), String> {
        if zxid < self.seen {
            return Err(format!(
                "the session had seen zxid {} and then received the older zxid {zxid}",
                self.seen
            ));
        }
        self.seen = zxid;
        if let Some(exposed) = &mut self.exposed {
            *exposed = zxid;
        }
        Ok(())
    }

    /// Records the reply to a write. `is_repeat` marks a stored reply that the server replayed after a
    /// reconnect, which may have an older zxid than the client has seen.
    pub fn reply(&mut self, number: WriteNumber, zxid: Zxid, is_repeat: bool) -> Result<(), String> {
        if number != self.acknowledged.next() {
            return Err(format!(
                "the reply to write {} directly followed the reply to write {}",
                number.0, self.acknowledged.0
            ));
        }
        self.acknowledged = number;
        if is_repeat && zxid < self.seen { Ok(()) } else { self.sees(zxid) }
    }

    /// Records that the client has registered its watch on the current connection. From now on, the event for
    /// a change must arrive before any reply that includes the change.
    pub fn watches(&mut self) {
        self.exposed = Some(self.seen);
    }

    /// Records a watch event. Fails if events arrive out of order, or if an earlier reply already had this
    /// event's zxid or a higher one.
    pub fn event(&mut self, position: Position) -> Result<(), String> {
        if let Some(exposed) = self.exposed
            && position.zxid <= exposed
        {
            return Err(format!(
                "the event of zxid {} arrived after a message that exposed zxid {exposed}",
                position.zxid
            ));
        }
        if let Some(last) = self.event.replace(position)
            && position <= last
        {
            return Err(format!("the event {position:?} arrived out of order, after {last:?}"));
        }
        Ok(())
    }

    /// Forgets the last watch event, so that the next one is not compared with it. Called when the server
    /// reports that the watch has missed events.
    pub fn event_gap(&mut self) {
        self.event = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(zxid: u64) -> Position {
        Position { zxid: Zxid(zxid), ordinal: 0 }
    }

    #[test]
    fn a_decreasing_zxid_is_detected() {
        let mut view = SessionView::default();
        assert!(view.sees(Zxid(5)).is_ok());
        assert!(view.sees(Zxid(4)).is_err());
        view.new_session();
        assert!(view.sees(Zxid(4)).is_err(), "a new session keeps the last seen zxid");
    }

    #[test]
    fn duplicate_missing_and_reordered_replies_are_detected() {
        let mut view = SessionView::default();
        assert!(view.reply(WriteNumber(1), Zxid(5), false).is_ok());
        assert!(view.reply(WriteNumber(1), Zxid(5), false).is_err());
        assert!(view.reply(WriteNumber(3), Zxid(6), false).is_err());
        assert!(view.reply(WriteNumber(2), Zxid(4), false).is_err(), "the zxid decreased");
        assert!(view.reply(WriteNumber(3), Zxid(4), true).is_ok(), "a repeated reply may have an old zxid");
    }

    #[test]
    fn late_and_reordered_events_are_detected() {
        let mut view = SessionView::default();
        assert!(view.event(at(1)).is_ok());
        assert!(view.event(at(1)).is_err(), "duplicate event");
        assert!(view.sees(Zxid(7)).is_ok());
        assert!(view.event(at(6)).is_ok(), "replayed before the watch is registered");
        view.watches();
        assert!(view.event(at(7)).is_err(), "event after a message with its zxid");
        assert!(view.event(at(9)).is_ok());
        assert!(view.event(at(8)).is_err(), "out of order");
    }
}
