//! Lists the replicated state as the [records](crate::record) in which it is stored, and sums their digest.

use bytes::Bytes;

use super::{Digest, State};
use crate::record::meta::{META_BYTES, Meta, encode_acl, encode_settings};
use crate::record::node::encode_node;
use crate::record::{ELEMENT_CHANGE, Record, RecordId, element_hash};
use crate::sessions::request_table::request_element;
use crate::tree::node::Slot;

/// The estimated stored size of a node, with its key and framing but without its name and data.
const NODE_BYTES: u64 = 100;
/// The estimated stored size of a session without its cached replies.
const SESSION_BYTES: u64 = 256;

impl State {
    /// Returns all records, sorted by key. Equal states produce identical bytes.
    pub fn all_records(&self) -> impl Iterator<Item = Record> + '_ {
        [RecordId::Meta, RecordId::Settings]
            .into_iter()
            .chain(self.acls.ids().map(RecordId::Acl))
            .chain(self.tree.occupied().map(RecordId::Node))
            .chain(self.tree.large_slots().map(RecordId::Data))
            .chain(self.sessions.keys().copied().map(RecordId::Session))
            .chain(self.requests.iter().map(|(id, _)| RecordId::Request(id.clone())))
            .chain(self.changes.numbers().map(RecordId::Changes))
            .chain([RecordId::Cluster])
            .filter_map(|id| Some(id.parts(self.record(&id)?)))
            .flatten()
    }

    /// Estimates the total size of all records with their keys, in constant time. Apply must not depend on it.
    pub fn record_bytes(&self) -> u64 {
        self.tree.count() * NODE_BYTES
            + self.tree.name_bytes()
            + self.tree.data_bytes()
            + self.acls.total_weight()
            + self.sessions.len() as u64 * SESSION_BYTES
            + self.journal.reply_bytes
            + self.requests.bytes()
            + self.changes.bytes()
    }

    /// Returns the value of a record, or `None` if the record does not exist.
    pub(super) fn record(&self, id: &RecordId) -> Option<Bytes> {
        let mut value = Vec::with_capacity(128);
        match id {
            RecordId::Meta => self.encode_meta(&mut value),
            RecordId::Settings => encode_settings(&self.settings, &mut value),
            RecordId::Acl(id) => value = self.acls.contains(*id).then(|| encode_acl(self.acls.list(*id)))?,
            RecordId::Node(slot) => return encode_node(&self.tree, *slot, &mut value).then(|| value.into()),
            RecordId::Data(slot) => return self.tree.large(*slot).map(|large| large.data.clone()),
            RecordId::Session(id) => self.sessions.get(id)?.encode(&mut value),
            RecordId::Request(id) => value.extend_from_slice(&self.requests.get(id)?.reply),
            RecordId::Changes(number) => value.extend_from_slice(self.changes.block(*number)?.bytes()),
            RecordId::Cluster => value = self.cluster.encode()?,
        }
        Some(value.into())
    }

    /// Computes the digest from scratch, from the contents of all records.
    pub fn recompute_digest(&self) -> Digest {
        self.recompute_digest_with(self.tree.occupied(), |number| self.recompute_block_hash(number))
    }

    /// Sums the hashes of the changes in block `number` of the change log, which stores recent node changes
    /// in numbered blocks. Returns 0 if the block has been evicted.
    pub(super) fn recompute_block_hash(&self, number: u64) -> u128 {
        let mut scratch = vec![ELEMENT_CHANGE];
        let changes = self.changes.block(number).into_iter().flat_map(|block| block.changes());
        changes.fold(0, |sum, (_, change)| {
            scratch.truncate(1);
            scratch.extend_from_slice(change);
            sum.wrapping_add(element_hash(&scratch))
        })
    }

    /// Computes the state digest (a checksum of the replicated state), with two inputs that let the caller do
    /// the expensive hashing beforehand, in small steps.
    ///
    /// `nodes` lists the tree nodes to hash; the caller adds the hashes of all other nodes to the result.
    /// `block_hash` must return the hash of a block of the change log, given the block's number.
    pub(super) fn recompute_digest_with(
        &self,
        nodes: impl Iterator<Item = Slot>,
        block_hash: impl Fn(u64) -> u128,
    ) -> Digest {
        let mut digest = 0u128;
        let mut scratch = Vec::new();
        let mut add = |hash: u128| digest = digest.wrapping_add(hash);
        add(self.meta_element());
        add(self.element(RecordId::Settings));
        add(self.element(RecordId::Cluster));
        for id in self.acls.ids() {
            add(self.element(RecordId::Acl(id)));
        }
        for slot in nodes {
            scratch.clear();
            RecordId::Node(slot).put_prefix(&mut scratch);
            encode_node(&self.tree, slot, &mut scratch);
            add(element_hash(&scratch));
        }
        for (id, session) in &self.sessions {
            add(session.recompute_hash(*id));
        }
        for (id, entry) in self.requests.iter() {
            add(request_element(id, &entry.reply, &mut scratch));
        }
        self.changes.numbers().map(block_hash).for_each(add);
        Digest(digest)
    }

    /// Appends the value of the meta record to `out`. This storage record holds the format version and the
    /// state's counters, such as the last zxid and the last session id.
    pub(super) fn encode_meta(&self, out: &mut Vec<u8>) {
        let meta = Meta {
            zxid: self.zxid,
            time: self.time,
            session_last: self.session_last,
            requests_floor: self.requests.floor,
            blocks_end: self.changes.numbers().end,
            changes_floor: self.changes.floor,
        };
        meta.encode(out);
    }

    /// Hashes the meta record.
    pub(super) fn meta_element(&self) -> u128 {
        let mut element = Vec::with_capacity(1 + META_BYTES);
        RecordId::Meta.put_prefix(&mut element);
        self.encode_meta(&mut element);
        element_hash(&element)
    }

    /// Returns the hash that an ACL, the settings or the cluster record adds to the digest, or 0 if the record
    /// does not exist.
    pub(super) fn element(&self, id: RecordId) -> u128 {
        self.record(&id).map_or(0, |value| id.element(&value))
    }
}
