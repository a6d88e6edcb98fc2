//! The record of a session, and the elements by which it counts in the digest.

use super::{ELEMENT_REPLY, RecordId, element_hash};
use crate::codec::primitives::{DecodeError, Reader, put_bytes, put_u64};
use crate::codec::reply::results_in;
use crate::id::{AttachEpoch, MemberId, SessionId, WriteNumber};
use crate::injected_bugs::{InjectedBug, is_injected};
use crate::sessions::Session;

/// The size in bytes of the fixed part of a session's record.
const HEAD_BYTES: usize = 16 + 3 * 8 + 4;

impl Session {
    /// Returns an upper bound on the encoded size in bytes.
    pub fn encoded_length_max(&self) -> usize {
        let mut optional = Vec::new();
        self.encode_optional(&mut optional);
        HEAD_BYTES + 10 + self.cached_bytes() as usize + self.reply_count() * 5 + optional.len()
    }

    /// Appends the value of the session's record.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.encode_head(out);
        if is_injected(InjectedBug::RepliesNotStored) {
            return put_u64(out, 0);
        }
        put_u64(out, self.reply_count() as u64);
        for (_, reply) in self.replies_after(WriteNumber(0)) {
            put_bytes(out, reply);
        }
        self.encode_optional(out);
    }

    /// Decodes the value of a session's record.
    pub fn decode(id: SessionId, value: &[u8]) -> Result<Session, DecodeError> {
        let mut reader = Reader::new(value, "session record");
        let password = reader.array()?;
        let member = MemberId(u64::from_le_bytes(reader.array()?));
        let epoch = AttachEpoch(reader.counter()?);
        let last_applied = reader.counter()?;
        let timeout_ms = u32::from_le_bytes(reader.array()?);
        let count = reader.u64()?;
        let mut session = Session::new(password, member, timeout_ms);
        session.epoch = epoch;
        session.last_applied = WriteNumber(last_applied.checked_sub(count).ok_or(reader.error())?);
        let mut scratch = Vec::new();
        for _ in 0..count {
            let reply = reader.bytes()?;
            let results = results_in(reply);
            session.applied(id, results, |out| out.extend_from_slice(reply), &mut scratch);
        }
        if !reader.is_empty() {
            let kv = reader.bytes()?;
            if !kv.is_empty() {
                session.kv = Some(postcard::from_bytes(kv).map_err(|_| reader.error())?);
            }
            // An empty field only holds the place for the next one.
            if kv.is_empty() || !reader.is_empty() {
                session.silent_ms = reader.u32()?;
            }
            if !reader.is_empty() {
                let team = str::from_utf8(reader.bytes()?).map_err(|_| reader.error())?;
                session.team = (!team.is_empty()).then(|| team.into());
            }
            if !reader.is_empty() {
                session.last_claim_ticket = Some(reader.u64()?);
            }
        }
        session.rehash(id, &mut scratch);
        reader.finish()?;
        Ok(session)
    }

    /// Hashes the session without its cached replies.
    pub fn head_element(&self, id: SessionId, scratch: &mut Vec<u8>) -> u128 {
        scratch.clear();
        RecordId::Session(id).put_prefix(scratch);
        self.encode_head(scratch);
        self.encode_optional(scratch);
        element_hash(scratch)
    }

    fn encode_head(&self, out: &mut Vec<u8>) {
        let mut head = [0; HEAD_BYTES];
        head[..16].copy_from_slice(&self.password);
        head[16..24].copy_from_slice(&self.member.0.to_le_bytes());
        head[24..32].copy_from_slice(&self.epoch.0.to_le_bytes());
        head[32..40].copy_from_slice(&self.last_applied.0.to_le_bytes());
        head[40..].copy_from_slice(&self.timeout_ms.to_le_bytes());
        out.extend_from_slice(&head);
    }

    /// Appends the fields that later cluster versions added, up to the last one that is set.
    fn encode_optional(&self, out: &mut Vec<u8>) {
        let has_later_fields = self.silent_ms > 0 || self.team.is_some() || self.last_claim_ticket.is_some();
        if let Some(kv) = &self.kv {
            put_bytes(out, &postcard::to_stdvec(kv).expect("a session is always serializable"));
        } else if has_later_fields {
            put_bytes(out, &[]);
        }
        if has_later_fields {
            put_u64(out, self.silent_ms.into());
        }
        if self.team.is_some() || self.last_claim_ticket.is_some() {
            put_bytes(out, self.team.as_deref().unwrap_or_default().as_bytes());
        }
        if let Some(ticket) = self.last_claim_ticket {
            put_u64(out, ticket);
        }
    }
}

/// Hashes a cached reply.
pub(crate) fn reply_element(id: SessionId, number: WriteNumber, reply: &[u8], scratch: &mut Vec<u8>) -> u128 {
    start_element(id, number, scratch);
    scratch.extend_from_slice(reply);
    element_hash(scratch)
}

/// Replaces the contents of `scratch` with the prefix under which a cached reply is hashed: a tag byte, the
/// session id and the write's sequence number. Returns the length of the prefix. The caller then appends the
/// reply and hashes the buffer.
pub(crate) fn start_element(id: SessionId, number: WriteNumber, scratch: &mut Vec<u8>) -> usize {
    let mut head = [0; 17];
    head[0] = ELEMENT_REPLY;
    head[1..9].copy_from_slice(&id.0.to_be_bytes());
    head[9..].copy_from_slice(&number.0.to_be_bytes());
    scratch.clear();
    scratch.extend_from_slice(&head);
    head.len()
}
