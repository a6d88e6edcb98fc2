//! The state of a scripted client: its session, its connection and the writes that it has sent.

use std::collections::BTreeMap;

use quorate_core::access::acl::Identity;
use quorate_core::id::{AttachEpoch, SessionId, WriteNumber};
use quorate_core::operations::command::Operation;
use quorate_core::watches::WatcherId;

/// A client that a script refers to by name, such as `s1`.
#[derive(Clone, Debug)]
pub struct Client {
    pub session: SessionId,
    pub password: [u8; 16],
    /// How many times the session has been attached to a connection. Commands carry this epoch, so that the
    /// server can reject those from an earlier connection.
    pub epoch: AttachEpoch,
    /// The current connection. `None` after a disconnect, or once the session has moved or ended.
    pub connection: Option<Connection>,
    /// The sequence number of the session's latest write.
    pub last_number: WriteNumber,
    /// The highest sequence number among the writes for which the client has received a reply.
    pub last_replied: WriteNumber,
    /// All writes sent so far, by sequence number. The script command `resend` sends one of them again.
    pub sent: BTreeMap<WriteNumber, Operation>,
}

/// A client's connection.
#[derive(Clone, Debug)]
pub struct Connection {
    pub watcher: WatcherId,
    /// The identities authenticated on this connection.
    pub identities: Vec<Identity>,
}

/// Returns the identities that a new connection has before it authenticates: only its IP address.
pub fn initial_identities() -> Vec<Identity> {
    vec![Identity { scheme: "ip".into(), id: "10.0.0.1".into() }]
}
