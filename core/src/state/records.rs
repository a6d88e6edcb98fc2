//! Encodes the replicated state as the key-value records in which it is stored (docs/formats.md, "Records").

use bytes::Bytes;

use super::{Digest, State};
use crate::access::acl::AclEntry;
use crate::cluster::settings::Settings;
use crate::record::{ELEMENT_CHANGE, Record, RecordId, element_hash, part_count};
use crate::sessions::request_table::request_element;
use crate::tree::Tree;
use crate::tree::node::{DataStorage, NODE_HEAD_BYTES, Slot};

/// The version of the record format, stored as the first byte of the meta record.
pub(super) const RECORDS_VERSION: u8 = 1;

const META_BYTES: usize = 1 + 6 * 8 + 4;
/// The estimated stored size of a node, with its key and framing but without its name and data.
const NODE_BYTES: u64 = 100;
/// The estimated stored size of a session without its cached replies.
const SESSION_BYTES: u64 = 256;

/// Encodes the node in `slot` as the value of its storage record, and appends it to `out`. Returns false,
/// appending nothing, if the slot is vacant.
///
/// The fields have fixed widths, which are faster to encode than varints. Speed matters because every write
/// encodes nodes several times to update the state's checksum.
pub(super) fn encode_node(tree: &Tree, slot: Slot, out: &mut Vec<u8>) -> bool {
    let Some(node) = tree.get(slot) else { return false };
    let (kind, extra) = node.kind_fields();
    let mut head = [0; NODE_HEAD_BYTES];
    let mut fields = FieldWriter { head: &mut head, at: 0 };
    fields.put(node.parent.to_le_bytes());
    fields.put(node.acl.to_le_bytes());
    fields.put(node.czxid.0.to_le_bytes());
    fields.put(node.mzxid.0.to_le_bytes());
    fields.put(node.pzxid.0.to_le_bytes());
    fields.put(node.ctime.0.to_le_bytes());
    fields.put(node.mtime.0.to_le_bytes());
    fields.put(extra.to_le_bytes());
    fields.put(node.version.to_le_bytes());
    fields.put(node.aversion.to_le_bytes());
    fields.put(node.creates.to_le_bytes());
    fields.put([kind, node.data_storage() as u8]);
    fields.put(node.name_length().to_le_bytes());
    out.extend_from_slice(&head);
    out.extend_from_slice(node.text());
    if let Some(large) = tree.large(slot).filter(|_| node.data_storage() == DataStorage::Large) {
        out.extend_from_slice(&(large.data.len() as u64).to_le_bytes());
        out.extend_from_slice(&large.hash.to_le_bytes());
    }
    true
}

/// Writes consecutive fields into the fixed-size part of a record.
struct FieldWriter<'a> {
    head: &'a mut [u8],
    at: usize,
}

impl FieldWriter<'_> {
    #[inline(always)]
    fn put<const N: usize>(&mut self, field: [u8; N]) {
        self.head[self.at..self.at + N].copy_from_slice(&field);
        self.at += N;
    }
}

/// Appends the value of the settings record.
pub(super) fn encode_settings(settings: &Settings, out: &mut Vec<u8>) {
    out.extend(postcard::to_stdvec(settings).expect("settings are always serializable"));
}

/// Hashes the storage record that holds the cluster's metadata, given its encoded `value`. The state digest
/// (a checksum of the replicated state) is the sum of such hashes.
pub(super) fn cluster_element(value: &[u8]) -> u128 {
    let mut element = Vec::with_capacity(1 + value.len());
    RecordId::Cluster.put_prefix(&mut element);
    element.extend_from_slice(value);
    element_hash(&element)
}

/// Returns the value of an ACL's record.
pub(super) fn encode_acl(list: &[AclEntry]) -> Vec<u8> {
    postcard::to_stdvec(list).expect("an ACL is always serializable")
}

/// Returns the number of key-value pairs that store this ACL. Storage splits large values into 32 KiB parts,
/// each with its own key.
pub(super) fn acl_parts(list: &[AclEntry]) -> u16 {
    part_count(encode_acl(list).len())
}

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
        let changes = self.changes.block(number).into_iter().flat_map(|block| block.encodings());
        changes.fold(0, |sum, change| {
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
        RecordId::Meta.put_prefix(&mut scratch);
        self.encode_meta(&mut scratch);
        add(element_hash(&scratch));
        scratch.clear();
        RecordId::Settings.put_prefix(&mut scratch);
        encode_settings(&self.settings, &mut scratch);
        add(element_hash(&scratch));
        if let Some(cluster) = self.cluster.encode() {
            add(cluster_element(&cluster));
        }
        for id in self.acls.ids() {
            add(self.acl_element(id));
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
        let mut head = [0; META_BYTES];
        let mut fields = FieldWriter { head: &mut head, at: 0 };
        fields.put([RECORDS_VERSION]);
        fields.put(self.zxid.0.to_le_bytes());
        fields.put(self.time.0.to_le_bytes());
        fields.put(self.session_last.to_le_bytes());
        fields.put(self.requests.floor.0.to_le_bytes());
        fields.put(self.changes.numbers().end.to_le_bytes());
        fields.put(self.changes.floor.zxid.0.to_le_bytes());
        fields.put(self.changes.floor.ordinal.to_le_bytes());
        out.extend_from_slice(&head);
    }

    /// Hashes the storage record of the ACL `id`. The state digest (a checksum of the replicated state) is
    /// the sum of such hashes.
    pub(super) fn acl_element(&self, id: crate::access::acl_table::AclId) -> u128 {
        let mut element = Vec::new();
        RecordId::Acl(id).put_prefix(&mut element);
        element.extend(encode_acl(self.acls.list(id)));
        element_hash(&element)
    }
}
