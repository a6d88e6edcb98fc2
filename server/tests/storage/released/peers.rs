//! Tests that peer messages recorded from the last release decode to the same values and re-encode unchanged.
//!
//! Each recorded message is stored with its expected decoded value, as JSON. To generate these values for a
//! release, run the ignored test `write_down_what_messages_mean` once on that release's commit.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;

use openraft::raft::{AppendEntriesRequest, StreamAppendResult};
use quorate_consensus::bootstrap::Hello;
use quorate_consensus::peers::messages::{
    Envelope, PeerRequest, PeerResponse, SnapshotOffer, decode, encode,
};
use quorate_storage::types::{TypeConfig, Vote};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{LAST, released};

/// A recorded message.
#[derive(Serialize, Deserialize)]
struct Message {
    method: String,
    way: String,
    /// The encoded message, in hexadecimal.
    bytes: String,
    #[serde(default)]
    means: String,
}

/// Decodes a message. Returns its value as JSON and its encoding by the current code.
fn read(message: &Message) -> (String, Vec<u8>) {
    let bytes = &from_hex(&message.bytes);
    match (message.method.as_str(), message.way.as_str()) {
        ("Call", "request") => read_as::<PeerRequest>(bytes),
        ("Call", _) => read_as::<PeerResponse>(bytes),
        ("Append", "request") => read_as::<AppendEntriesRequest<TypeConfig>>(bytes),
        ("Append", _) => read_as::<StreamAppendResult<TypeConfig>>(bytes),
        ("Propose", "request") => read_as::<Vec<bytes::Bytes>>(bytes),
        // A reading of the leader's clock.
        ("Propose", _) => read_as::<u64>(bytes),
        ("Snapshot", "request") => read_as::<SnapshotOffer>(bytes),
        ("Snapshot", _) => read_as::<Vote>(bytes),
        (method, way) => panic!("unknown message type: {method} {way}"),
    }
}

fn read_as<M: Serialize + DeserializeOwned>(bytes: &[u8]) -> (String, Vec<u8>) {
    let (envelope, message) = decode::<M>(bytes).expect("a message of a release is readable");
    let mut means = serde_json::to_string(&(&envelope, &message)).expect("a message is plain data");
    let mut encoded = encode(&envelope, &message).to_vec();
    // The types of extensions are private, so only their position is checked here. Mixed clusters exchange them.
    if let Some(extension) = bytes.get(encoded.len()..).filter(|rest| !rest.is_empty()) {
        write!(means, " with extension {extension:?}").expect("writing to a String cannot fail");
        encoded.extend(extension);
    }
    (means, encoded)
}

fn from_hex(text: &str) -> Vec<u8> {
    let byte = |at: usize| u8::from_str_radix(&text[at..at + 2], 16).expect("hexadecimal");
    (0..text.len()).step_by(2).map(byte).collect()
}

fn messages() -> Vec<Message> {
    let text = fs::read_to_string(released(LAST, "peers.jsonl")).expect("readable");
    text.lines().map(|line| serde_json::from_str(line).expect("a message a line")).collect()
}

#[test]
fn released_peer_messages_round_trip() {
    let mut kinds = BTreeSet::new();
    for message in messages() {
        let (means, bytes) = read(&message);
        assert_eq!(means, message.means, "{} {} {}", message.method, message.way, message.bytes);
        assert!(bytes == from_hex(&message.bytes), "re-encodes to different bytes: {means}");
        kinds.insert((message.method, message.way));
    }
    kinds.remove(&("Propose".to_owned(), "answer".to_owned()));
    assert_eq!(kinds.len(), 7, "the fixture covers all message types: {kinds:?}");
}

/// Checks the encoding of messages that healthy members rarely send. The expected enum variant numbers are
/// those of release 0.1.0.
#[test]
fn rare_peer_messages_keep_their_encoding() {
    let envelope = Envelope { cluster: 1, from: 2, to: 3 };
    let differs = PeerRequest::StopIfDiverged { mark: 4, majority: 5 };
    assert_eq!(encode(&envelope, &differs)[..], [1, 2, 3, 9, 4, 5]);
    assert_eq!(encode(&envelope, &PeerResponse::Hello(Hello::NoQuorum))[..], [1, 2, 3, 7, 2]);
}

#[test]
#[ignore = "run only to create the fixture of a new release, on its commit"]
fn write_down_what_messages_mean() {
    let mut text = String::new();
    for mut message in messages() {
        if message.means.is_empty() {
            message.means = read(&message).0;
        }
        let line = serde_json::to_string(&message).expect("plain data");
        writeln!(text, "{line}").expect("writing to a String cannot fail");
    }
    fs::write(released(LAST, "peers.jsonl"), text).expect("written");
}
