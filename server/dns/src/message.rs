//! Decodes DNS queries and encodes their responses: the header, EDNS (RFC 6891) and truncation.
//!
//! Every query gets a response, even if it is malformed or unsupported (RFC 8906). Only messages that are
//! shorter than a header, or are responses themselves, are ignored.

use hickory_proto::ProtoError;
use hickory_proto::op::{
    Edns, Header, Message, MessageType, Metadata, OpCode, Query, ResponseCode, emit_message_parts,
};
use hickory_proto::rr::rdata::opt::EdnsOption;
use hickory_proto::rr::{DNSClass, RData, Record};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder, BinEncodable, BinEncoder};

/// Maximum size of a UDP response without EDNS.
const UDP_BYTES: u16 = 512;
/// Maximum size of a UDP response with EDNS, chosen to avoid IP fragmentation.
const EDNS_BYTES_MAX: u16 = 1232;
/// The size of the smallest answer, an A record.
const ANSWER_BYTES_MIN: usize = 16;
/// The EDNS option code of "Extended DNS Error" (RFC 8914).
const EXTENDED_ERROR: u16 = 15;
/// A compression pointer to the question's name, which follows the 12 bytes of the header.
const QUESTION_POINTER: u16 = 0xC000 | 12;

/// The protocol over which a query arrived. It determines the response's size limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// The limit is the query's EDNS payload size, or 512 bytes without EDNS.
    Udp,
    /// The limit is 65,535 bytes.
    Tcp,
}

/// A decoded query.
#[derive(Debug)]
pub struct Request {
    metadata: Metadata,
    /// The query's question, if it has exactly one.
    question: Option<Query>,
    edns: Option<Edns>,
    is_malformed: bool,
    transport: Transport,
}

/// The contents of a response.
#[derive(Debug, Default)]
pub struct Response {
    /// The response code.
    pub code: ResponseCode,
    /// The data of the answer records. Each record has the name that was queried.
    pub answers: Vec<RData>,
    /// The TTL of the answers, in seconds.
    pub ttl: u32,
    /// The SOA record of a negative response.
    pub authority: Option<Record>,
    /// The additional section: address records for the host names that SRV or NS answers point to.
    pub additionals: Vec<Record>,
    /// The code and text of an extended error. It is sent only if the query uses EDNS.
    pub extended_error: Option<(u16, String)>,
}

impl From<ResponseCode> for Response {
    fn from(code: ResponseCode) -> Response {
        Response { code, ..Response::default() }
    }
}

impl Request {
    /// Decodes a message. Returns `None` if it must be ignored.
    pub fn decode(bytes: &[u8], transport: Transport) -> Option<Request> {
        let mut decoder = BinDecoder::new(bytes);
        let Header { metadata, counts } = Header::read(&mut decoder).ok()?;
        // Responding to a response could make two servers loop forever.
        if metadata.message_type == MessageType::Response {
            return None;
        }
        let question = (counts.queries == 1).then(|| Query::read(&mut decoder).ok()).flatten();
        let (edns, is_malformed) = match Message::from_vec(bytes) {
            Ok(message) => (message.edns, false),
            // The fault is probably in the OPT record. FORMERR without an OPT record would signal to the client
            // that this server does not support EDNS (RFC 6891, section 7).
            Err(_) => ((question.is_some() && counts.additionals > 0).then(Edns::new), true),
        };
        Some(Request { metadata, question, edns, is_malformed, transport })
    }

    /// Returns the question.
    ///
    /// # Errors
    /// The response code for a query that is malformed or unsupported.
    pub fn question(&self) -> Result<&Query, ResponseCode> {
        if self.edns.as_ref().is_some_and(|edns| edns.version() > 0) {
            return Err(ResponseCode::BADVERS);
        }
        if self.metadata.op_code != OpCode::Query {
            return Err(ResponseCode::NotImp);
        }
        self.question.as_ref().filter(|_| !self.is_malformed).ok_or(ResponseCode::FormErr)
    }

    /// Returns an upper bound on the number of answers that fit in the response, so that the caller need not
    /// build more.
    pub fn answers_max(&self) -> usize {
        usize::from(self.bytes_max()) / ANSWER_BYTES_MIN
    }

    /// Encodes `response` within the size limit. Additional records are dropped first, then answers. A
    /// response that cannot be encoded is replaced by SERVFAIL.
    pub fn encode(&self, response: &Response) -> Option<Vec<u8>> {
        let encoded = self.encode_within_limit(response).or_else(|error| {
            tracing::debug!(%error, "failed to encode a DNS response");
            self.encode_within_limit(&ResponseCode::ServFail.into())
        });
        encoded.ok()
    }

    fn bytes_max(&self) -> u16 {
        match (self.transport, &self.edns) {
            (Transport::Tcp, _) => u16::MAX,
            (Transport::Udp, Some(edns)) => edns.max_payload().clamp(UDP_BYTES, EDNS_BYTES_MAX),
            (Transport::Udp, None) => UDP_BYTES,
        }
    }

    fn encode_within_limit(&self, response: &Response) -> Result<Vec<u8>, ProtoError> {
        let (mut bytes, mut header) = self.emit(response, &response.answers, &response.additionals)?;
        if header.truncation && !response.additionals.is_empty() {
            (bytes, header) = self.emit(response, &response.answers, &[])?;
        }
        // The TC flag makes a UDP client retry over TCP. A TCP client has no such fallback, so it gets the
        // answers that fit, without the flag.
        if header.truncation && self.transport == Transport::Tcp {
            (bytes, _) = self.emit(response, &response.answers[..header.counts.answers.into()], &[])?;
        }
        Ok(bytes)
    }

    /// Encodes as many records as fit. The returned header has the TC flag if any were omitted.
    fn emit(
        &self,
        response: &Response,
        answers: &[RData],
        additionals: &[Record],
    ) -> Result<(Vec<u8>, Header), ProtoError> {
        let mut metadata = Metadata::response_from_request(&self.metadata);
        metadata.response_code = response.code;
        metadata.authoritative = matches!(response.code, ResponseCode::NoError | ResponseCode::NXDomain);
        let edns = self.edns.as_ref().map(|requested| {
            let mut edns = Edns::new();
            edns.set_max_payload(EDNS_BYTES_MAX).set_dnssec_ok(requested.flags().dnssec_ok);
            if let Some((code, text)) = &response.extended_error {
                let data = [&code.to_be_bytes(), text.as_bytes()].concat();
                edns.options_mut().insert(EdnsOption::Unknown(EXTENDED_ERROR, data));
            }
            edns
        });
        let answers: Vec<Answer<'_>> =
            answers.iter().map(|data| Answer { data, ttl: response.ttl }).collect();
        let mut bytes = Vec::with_capacity(UDP_BYTES.into());
        let mut encoder = BinEncoder::new(&mut bytes);
        encoder.set_max_size(self.bytes_max());
        let header = emit_message_parts(
            &metadata,
            &mut self.question.iter(),
            &mut answers.iter(),
            &mut response.authority.iter(),
            &mut additionals.iter(),
            edns.as_ref(),
            None,
            &mut encoder,
        )?;
        Ok((bytes, header))
    }
}

/// An answer record that encodes its name as a compression pointer to the question.
///
/// It is used instead of [`Record`] because the hickory DNS library compresses only the first 120 names of a
/// message. With the remaining names uncompressed, a TCP response would hold only a third as many addresses.
struct Answer<'a> {
    data: &'a RData,
    ttl: u32,
}

impl BinEncodable for Answer<'_> {
    fn emit(&self, encoder: &mut BinEncoder<'_>) -> Result<(), ProtoError> {
        encoder.emit_u16(QUESTION_POINTER)?;
        self.data.record_type().emit(encoder)?;
        DNSClass::IN.emit(encoder)?;
        encoder.emit_u32(self.ttl)?;
        let length = encoder.place::<u16>()?;
        self.data.emit(encoder)?;
        // The encoder's size limit ensures that the length fits.
        let data_bytes = encoder.len_since_place(&length) as u16;
        length.replace(encoder, data_bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    /// A query for the A records of `Web.internal`, without EDNS.
    const QUERY: &[u8] = b"\0\x07\x01\0\0\x01\0\0\0\0\0\0\x03Web\x08internal\0\0\x01\0\x01";

    fn respond(query: &[u8], transport: Transport, addresses: u32) -> Message {
        let request = Request::decode(query, transport).expect("a query");
        let answers = (0..addresses).map(|number| RData::A(Ipv4Addr::from(number).into())).collect();
        let response = match request.question() {
            Ok(_) => Response { answers, ..Response::default() },
            Err(code) => code.into(),
        };
        Message::from_vec(&request.encode(&response).expect("a response")).expect("a valid response")
    }

    #[test]
    fn a_full_tcp_response_holds_four_thousand_addresses_and_is_not_marked_truncated() {
        let response = respond(QUERY, Transport::Tcp, 5000);
        assert_eq!((response.answers.len(), response.truncation), (4094, false));
        assert_eq!(response.answers[4093].name.to_ascii(), "Web.internal.");
        let response = respond(QUERY, Transport::Udp, 5000);
        assert_eq!((response.answers.len(), response.truncation), (30, true));
    }

    #[test]
    fn a_query_that_is_cut_short_gets_a_format_error() {
        for length in 12..QUERY.len() {
            let response = respond(&QUERY[..length], Transport::Udp, 1);
            assert_eq!((response.id, response.response_code), (7, ResponseCode::FormErr), "{length}");
        }
    }

    #[test]
    fn responses_and_fragments_of_a_header_are_ignored() {
        let response = respond(QUERY, Transport::Udp, 1).to_vec().expect("a valid response");
        assert!(Request::decode(&response, Transport::Udp).is_none());
        assert!(Request::decode(&QUERY[..11], Transport::Udp).is_none());
    }
}
