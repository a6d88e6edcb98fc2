//! The observer's side of ZAB, ZooKeeper's replication protocol, on one connection to the leader.
//!
//! The packets are exchanged in this order (`>` is sent to the leader, `<` is received from it):
//! ```text
//! OBSERVERINFO >  < LEADERINFO   ACKEPOCH >  < SNAP, the tree   < PROPOSAL, COMMIT, INFORM ...
//! < NEWLEADER   ACK >  < UPTODATE   ACK >  < INFORM ...
//! ```
//! The observer always reports that it has no history. It therefore cannot influence the leader's epoch, and
//! is never asked to undo transactions. It neither votes nor forwards requests.

use std::collections::VecDeque;
use std::io::{Read, Write};

use bytes::{BufMut, BytesMut};
use quorate_proto::zookeeper::jute::put_buffer;

use crate::Error;
use crate::files::snapshot::read_tree;
use crate::input::{Input, ReadError};
use crate::replica::{Replica, epoch_of};
use crate::transaction::Transaction;
use crate::tree::Tree;

const PROPOSAL: i32 = 2;
const ACK: i32 = 3;
const COMMIT: i32 = 4;
const PING: i32 = 5;
const INFORM: i32 = 8;
const COMMIT_AND_ACTIVATE: i32 = 9;
const NEW_LEADER: i32 = 10;
const UP_TO_DATE: i32 = 12;
const DIFF: i32 = 13;
const SNAP: i32 = 15;
const OBSERVER_INFO: i32 = 16;
const LEADER_INFO: i32 = 17;
const ACK_EPOCH: i32 = 18;
const INFORM_AND_ACTIVATE: i32 = 19;

const PROTOCOL_VERSION: i32 = 0x10000;
/// The server id under which the observer registers with ZooKeeper's leader. It is far higher than the ids of
/// real servers, to avoid a collision.
const SERVER_ID: u64 = 1_000_000_007;

/// Why a connection to the leader ended.
#[derive(Debug)]
pub enum Interruption {
    /// The connection was lost or rejected, for this reason. A retry may succeed.
    Disconnected(String),
    /// The leader sent data that the observer cannot handle, so the observer gives up.
    Fatal(Error),
}

impl From<ReadError> for Interruption {
    fn from(error: ReadError) -> Interruption {
        match error {
            ReadError::Truncated(_) => Interruption::Disconnected("the server closed the connection".into()),
            ReadError::Io(error) => Interruption::Disconnected(error.to_string()),
            ReadError::Corrupt(_, problem) => unexpected(problem),
        }
    }
}

fn unexpected(problem: impl std::fmt::Display) -> Interruption {
    Interruption::Fatal(Error::other(format!("cannot follow the ZooKeeper leader: {problem}")))
}

struct Packet {
    code: i32,
    zxid: u64,
    data: Vec<u8>,
}

/// A connection to a leader that has accepted the observer.
pub struct Connection<R, W> {
    input: Input<R>,
    output: W,
    /// The leader's epoch.
    pub epoch: u64,
    /// The transactions that the leader has proposed but not yet committed. An observer receives proposals
    /// only during its initial synchronization.
    proposals: VecDeque<Transaction>,
}

impl<R: Read, W: Write> Connection<R, W> {
    /// Registers with the leader.
    pub fn open(input: R, output: W) -> Result<Connection<R, W>, Interruption> {
        let mut connection =
            Connection { input: Input::new(input), output, epoch: 0, proposals: VecDeque::new() };
        let configuration_version = [0; 8];
        let info = [&SERVER_ID.to_be_bytes()[..], &PROTOCOL_VERSION.to_be_bytes(), &configuration_version];
        connection.send(OBSERVER_INFO, 0, Some(&info.concat()))?;
        if !connection.input.peek(4)?.starts_with(&LEADER_INFO.to_be_bytes()) {
            return Err(Interruption::Disconnected("the server rejected an observer connection".into()));
        }
        connection.epoch = epoch_of(connection.receive()?.zxid);
        connection.send(ACK_EPOCH, 0, Some(&0_i32.to_be_bytes()))?;
        Ok(connection)
    }

    /// Receives the leader's snapshot and the transactions that follow it, until the observer is up to date.
    /// Returns the resulting state, and the text of the ensemble's configuration. Calls `progress`
    /// periodically with the number of nodes read so far.
    pub fn synchronize(&mut self, progress: &dyn Fn(usize)) -> Result<(Replica, String), Interruption> {
        let first = self.receive()?;
        let mut replica = match first.code {
            SNAP => {
                let (tree, node_zxid) = read_tree(&mut self.input, progress)?;
                if self.input.string()? != "BenWasHere" {
                    return Err(unexpected("the snapshot is not followed by ZooKeeper's end marker"));
                }
                Replica::new(tree, first.zxid, node_zxid, None)
            }
            DIFF => Replica::new(Tree::initial(), 0, 0, None),
            code => return Err(unexpected(format!("expected a snapshot, but received packet type {code}"))),
        };
        let mut configuration = String::new();
        loop {
            let packet = self.receive()?;
            match packet.code {
                NEW_LEADER => {
                    configuration = String::from_utf8_lossy(&packet.data).into_owned();
                    self.send(ACK, self.epoch << 32, None)?;
                }
                UP_TO_DATE => {
                    self.send(ACK, self.epoch << 32, None)?;
                    return Ok((replica, configuration));
                }
                _ => {
                    if let Some(transaction) = self.handle(&packet)? {
                        replica.apply(transaction).map_err(unexpected)?;
                    }
                }
            }
        }
    }

    /// Waits for the next committed transaction, and returns it with its encoded size.
    pub fn next_transaction(&mut self) -> Result<(Transaction, usize), Interruption> {
        loop {
            let packet = self.receive()?;
            if let Some(transaction) = self.handle(&packet)? {
                return Ok((transaction, packet.data.len()));
            }
        }
    }

    /// Returns the transaction that a packet commits, if any.
    fn handle(&mut self, packet: &Packet) -> Result<Option<Transaction>, Interruption> {
        let decode = || {
            Transaction::decode(&packet.data)
                .map_err(|_| unexpected(format!("transaction {:#x} is of an unknown type", packet.zxid)))
        };
        match packet.code {
            // The response lists the sessions that this server keeps alive: none.
            PING => self.send(PING, packet.zxid, Some(&[]))?,
            PROPOSAL => self.proposals.push_back(decode()?),
            COMMIT => return Ok(self.proposals.pop_front_if(|proposal| proposal.zxid == packet.zxid)),
            INFORM => return decode().map(Some),
            // The next connection brings the new list of servers.
            COMMIT_AND_ACTIVATE | INFORM_AND_ACTIVATE => {
                return Err(Interruption::Disconnected("the ensemble was reconfigured".into()));
            }
            _ => {}
        }
        Ok(None)
    }

    fn receive(&mut self) -> Result<Packet, ReadError> {
        let (code, zxid) = (self.input.int()?, self.input.long()?);
        let data = self.input.buffer()?.unwrap_or_default().to_vec();
        for _ in 0..self.input.length()?.unwrap_or(0) {
            let _identity = (self.input.string()?, self.input.string()?);
        }
        Ok(Packet { code, zxid, data })
    }

    fn send(&mut self, code: i32, zxid: u64, data: Option<&[u8]>) -> Result<(), ReadError> {
        let mut packet = BytesMut::new();
        packet.put_i32(code);
        packet.put_u64(zxid);
        put_buffer(&mut packet, data);
        packet.put_i32(-1); // no identities
        Ok(self.output.write_all(&packet)?)
    }
}
