//! The index of the whole KV store, which Consul gives to an empty result. Only changes of keys move it.

use parking_lot::Mutex;
use quorate_core::id::{Position, Zxid};
use quorate_core::kv::layout;
use quorate_core::state::State;

#[derive(Debug, Default)]
pub struct StoreIndex(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    index: Zxid,
    as_of: Zxid,
}

impl StoreIndex {
    /// Returns the zxid of the last change of any key. Reads only the changes since the last call, if they are kept.
    pub fn get(&self, state: &State) -> Zxid {
        let mut known = self.0.lock();
        if known.as_of != state.zxid() {
            let changed = match state.changes_within(layout::ROOT, Position::after(known.as_of)) {
                // A small store is quicker to read than the changes of a busy cluster.
                Ok(changes) if state.kv_prefix_exceeds(b"", super::QUICK_NODES_MAX) => {
                    changes.last().map_or(known.index, |change| change.position.zxid)
                }
                _ => state.kv_prefix_changed(b""),
            };
            *known = Known { index: changed.max(known.index), as_of: state.zxid() };
        }
        known.index
    }
}
