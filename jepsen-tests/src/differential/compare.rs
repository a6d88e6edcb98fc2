//! Compares the responses of ZooKeeper and Quorate to the same requests. Each server assigns its own zxids
//! and session ids, so these only have to map one to one, and zxids must keep their order. A timestamp must
//! be set by both servers or by neither. Everything else must be equal.

use std::collections::{BTreeMap, HashMap};

use super::driver::Item;
use super::request::Field;

/// Maps ZooKeeper's zxids and session ids to Quorate's.
#[derive(Debug, Default)]
pub struct Mapping {
    transactions: BTreeMap<i64, i64>,
    sessions: HashMap<i64, i64>,
    sessions_back: HashMap<i64, i64>,
    explained: BTreeMap<&'static str, u64>,
}

impl Mapping {
    /// Returns the number of zxids mapped so far.
    pub fn transactions(&self) -> usize {
        self.transactions.len()
    }

    /// Returns the known, documented differences from ZooKeeper that occurred, each with its count.
    pub fn explained(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.explained.iter().map(|(what, count)| (*what, *count))
    }

    /// Compares the messages that one session received from ZooKeeper (`theirs`) and from Quorate (`ours`),
    /// and returns the first difference as an error.
    ///
    /// If `any_order` is true, the order of consecutive watch events is ignored. This is needed when a
    /// session closes, because its ephemeral nodes are deleted in an unspecified order.
    pub fn compare(&mut self, theirs: &[Item], ours: &[Item], any_order: bool) -> Result<(), String> {
        let (theirs, ours) = match any_order {
            true => (by_path(theirs), by_path(ours)),
            false => (theirs.to_vec(), ours.to_vec()),
        };
        for index in 0..theirs.len().max(ours.len()) {
            match (theirs.get(index), ours.get(index)) {
                (Some(theirs), Some(ours)) => self.compare_item(theirs, ours)?,
                (Some(theirs), None) => return Err(format!("missing from Quorate: {theirs}")),
                (None, Some(ours)) => return Err(format!("sent only by Quorate: {ours}")),
                (None, None) => {}
            }
        }
        Ok(())
    }

    fn compare_item(&mut self, theirs: &Item, ours: &Item) -> Result<(), String> {
        let differ = |what: String| format!("{what}\n  ZooKeeper: {theirs}\n  Quorate:   {ours}");
        match (theirs, ours) {
            (
                Item::ConnectResponse { session, timeout_ms, read_only },
                Item::ConnectResponse { session: own, timeout_ms: own_timeout, read_only: own_read_only },
            ) => {
                if (timeout_ms, read_only) != (own_timeout, own_read_only) {
                    return Err(differ("the connect responses differ".into()));
                }
                self.session(*session, *own).map_err(differ)
            }
            (
                Item::Reply { xid, zxid, error, fields },
                Item::Reply { xid: own_xid, zxid: own_zxid, error: own_error, fields: own_fields },
            ) => {
                if (xid, error) != (own_xid, own_error) {
                    return Err(differ("the reply headers differ".into()));
                }
                self.transaction(*zxid, *own_zxid).map_err(differ)?;
                self.fields(fields, own_fields).map_err(differ)
            }
            (
                Item::Event { zxid, kind, state, path },
                Item::Event { zxid: own_zxid, kind: own_kind, state: own_state, path: own_path },
            ) => {
                if (kind, state, path) != (own_kind, own_state, own_path) {
                    return Err(differ("the events differ".into()));
                }
                if *zxid == -1 && *own_zxid > 0 {
                    *self.explained.entry("events carry no zxid before ZooKeeper 3.9").or_default() += 1;
                    return Ok(());
                }
                self.transaction(*zxid, *own_zxid).map_err(differ)
            }
            (theirs, ours) if theirs == ours => Ok(()),
            _ => Err(differ("the message kinds differ".into())),
        }
    }

    fn fields(&mut self, theirs: &[Field], ours: &[Field]) -> Result<(), String> {
        if theirs.len() != ours.len() {
            return Err(format!("{} fields from ZooKeeper, {} from Quorate", theirs.len(), ours.len()));
        }
        for (index, pair) in theirs.iter().zip(ours).enumerate() {
            match pair {
                (Field::Zxid(theirs), Field::Zxid(ours)) => self.transaction(*theirs, *ours)?,
                (Field::Session(theirs), Field::Session(ours)) => self.session(*theirs, *ours)?,
                (Field::Time(theirs), Field::Time(ours)) if (*theirs == 0) == (*ours == 0) => {}
                (Field::List(theirs), Field::List(ours)) | (Field::Set(theirs), Field::Set(ours))
                    if theirs.len() == ours.len() =>
                {
                    for (theirs, ours) in theirs.iter().zip(ours) {
                        self.fields(theirs, ours)?;
                    }
                }
                (theirs, ours) if theirs == ours => {}
                (theirs, ours) => {
                    return Err(format!("field {index}: {theirs} from ZooKeeper, {ours} from Quorate"));
                }
            }
        }
        Ok(())
    }

    fn transaction(&mut self, theirs: i64, ours: i64) -> Result<(), String> {
        if theirs <= 0 || ours <= 0 {
            return if theirs == ours {
                Ok(())
            } else {
                Err(format!("zxid {theirs:#x} from ZooKeeper, {ours:#x} from Quorate"))
            };
        }
        if let Some(known) = self.transactions.get(&theirs) {
            return if *known == ours {
                Ok(())
            } else {
                Err(format!("ZooKeeper's zxid {theirs:#x} mapped to {known:#x} before, but now to {ours:#x}"))
            };
        }
        let before = self.transactions.range(..theirs).next_back();
        let after = self.transactions.range(theirs..).next();
        if before.is_some_and(|(_, before)| *before >= ours) || after.is_some_and(|(_, after)| *after <= ours)
        {
            return Err(format!(
                "the zxid mapping {theirs:#x} -> {ours:#x} is out of order: it must lie between {before:x?} and {after:x?}"
            ));
        }
        self.transactions.insert(theirs, ours);
        Ok(())
    }

    fn session(&mut self, theirs: i64, ours: i64) -> Result<(), String> {
        if (theirs == 0) != (ours == 0) {
            return Err(format!("session {theirs:#x} from ZooKeeper, {ours:#x} from Quorate"));
        }
        let known = *self.sessions.entry(theirs).or_insert(ours);
        let back = *self.sessions_back.entry(ours).or_insert(theirs);
        if (known, back) == (ours, theirs) {
            Ok(())
        } else {
            Err(format!("ZooKeeper's session {theirs:#x} mapped to {known:#x} before, but now to {ours:#x}"))
        }
    }
}

/// Returns a copy of `items` in which adjacent watch events are sorted by path and event type. All other
/// items keep their positions.
fn by_path(items: &[Item]) -> Vec<Item> {
    let mut items = items.to_vec();
    let is_event = |item: &Item| matches!(item, Item::Event { .. });
    for run in items.chunk_by_mut(|left, right| is_event(left) && is_event(right)) {
        run.sort_by_key(|item| match item {
            Item::Event { path, kind, .. } => (path.clone(), *kind),
            _ => (String::new(), 0),
        });
    }
    items
}
