//! The environment of a script: one member's state and watches, and the scripted clients. Like a real member,
//! it applies a command, delivers the events and then sends the reply, all in one step.

use std::collections::BTreeMap;

use quorate_core::access::acl::{self, Identity, Permissions};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{AttachEpoch, MemberId, SessionId, Timestamp, WriteNumber};
use quorate_core::operations::command::{Command, EntryHeader, Operation, Origin, RequestId};
use quorate_core::operations::reply::{Attachment, WriteReply, WriteResult};
use quorate_core::state::{Applied, CommandOutcome, ExpirableId, ExpirableNode, State, StateLoader};
use quorate_core::watches::{WatcherId, Watches, events_by_watcher};

use super::client::{Client, Connection, initial_identities};
use super::operations::operation;
use super::show::{self, Detail};
use super::words::Words;

/// Whether to simulate a restart between script commands, by serializing the state and loading it again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restarts {
    Never,
    AfterEveryCommand,
}

/// The state, watches and clients that a script operates on.
pub struct World {
    pub state: State,
    pub watches: Watches,
    pub clients: BTreeMap<String, Client>,
    /// Copies of the metadata of TTL and container nodes, by path, taken by the script command `scan`. The
    /// command `leader expire` uses the copy, so a script can test a node that changes between scan and
    /// expiry.
    pub scanned: BTreeMap<String, ExpirableNode>,
    /// The leader's clock, in milliseconds.
    pub clock: i64,
    /// The TTL and container nodes, as known from the changes that the state has reported.
    expirable: BTreeMap<ExpirableId, ExpirableNode>,
    restarts: Restarts,
    commands: u64,
    last_watcher: u64,
    output: Vec<String>,
}

impl World {
    /// Creates an empty cluster without clients.
    pub fn new(restarts: Restarts) -> World {
        World {
            state: State::new(),
            watches: Watches::default(),
            clients: BTreeMap::new(),
            scanned: BTreeMap::new(),
            expirable: BTreeMap::new(),
            clock: 1000,
            restarts,
            commands: 0,
            last_watcher: 0,
            output: Vec::new(),
        }
    }

    /// Runs one line of a script.
    pub fn run(&mut self, line: &str) {
        let mut words = Words::new(line);
        let who = words.next();
        match who.as_str() {
            "tick" => {
                self.clock += words.next().parse::<i64>().expect("`tick` requires a number of milliseconds")
            }
            "clock" => self.clock = words.next().parse().expect("`clock` requires a time in milliseconds"),
            "leader" => self.leader(&mut words),
            "cluster" => self.show_cluster(),
            "scan" => self.scan(&words.next()),
            "unary" => self.unary(&mut words),
            "state" => self.show_counts(),
            "watches" => self.show_watches(),
            "expirable" => self.show_expirable(),
            "restart" => self.restart(),
            name => self.client(name, &mut words),
        }
        words.finish();
        let (incremental, recomputed) = (self.state.digest(), self.state.recompute_digest());
        assert_eq!(
            incremental, recomputed,
            "the incremental digest differs from the recomputed one after {line:?}"
        );
        if self.restarts == Restarts::AfterEveryCommand {
            self.restart();
        }
    }

    /// Returns the output since the previous call, and clears it.
    pub fn take_output(&mut self) -> Vec<String> {
        let lines = std::mem::take(&mut self.output);
        lines.iter().flat_map(|line| line.split('\n')).map(str::to_owned).collect()
    }

    /// Appends a line to the output, prefixed with the name of its source.
    pub fn print(&mut self, who: &str, what: impl AsRef<str>) {
        self.output.push(format!("{who}: {}", what.as_ref()));
    }

    /// Simulates a restart: serializes the state to key-value records and loads it from them.
    fn restart(&mut self) {
        let mut loader = StateLoader::new();
        for record in self.state.all_records() {
            loader.push(&record.key, &record.value).expect("load a record");
        }
        let loaded = loader.finish().expect("finish loading the state");
        assert_eq!(loaded.digest(), self.state.digest(), "a reload changed the digest");
        self.state = loaded;
        self.expirable.clear();
        self.check_expirable_changes();
    }

    /// Checks that the state has reported every change of a TTL or container node.
    fn check_expirable_changes(&mut self) {
        while let Some(id) = self.state.take_expirable_change() {
            self.expirable.remove(&id);
            self.expirable.extend(self.state.expirable_node(id).map(|node| (id, node)));
        }
        assert_eq!(
            Vec::from_iter(self.expirable.values().cloned()),
            Vec::from_iter(self.state.expirable_nodes())
        );
    }

    /// Applies a command and prints the watch events that it triggers. The caller prints the reply
    /// afterwards.
    pub fn apply(&mut self, origin: Origin, identities: Vec<Identity>, operation: Operation) -> Applied {
        self.commands += 1;
        let mut entropy = [0; 16];
        entropy[..8].copy_from_slice(&self.commands.to_be_bytes());
        let header = EntryHeader { time: Timestamp(self.clock), entropy };
        let applied =
            self.state.apply(&header, &Command { origin, identities: identities.into(), operation });
        self.check_expirable_changes();
        let World { watches, clients, output, .. } = self;
        for change in &applied.changes {
            watches.match_change(change, &mut |body, matched, list| {
                for (watcher, event) in events_by_watcher(&body, matched) {
                    let subscriber = clients.iter().find_map(|(name, client)| {
                        let connection = client.connection.as_ref()?;
                        (connection.watcher == watcher).then_some((name, connection))
                    });
                    let (name, connection) = subscriber.expect("every watch belongs to a connected client");
                    if acl::permits(list, Permissions::READ, &connection.identities) {
                        output.push(format!("{name} <- {}", show::event(&event)));
                    }
                }
            });
        }
        applied
    }

    /// Disconnects all clients of a session that a command has just ended. Does nothing if `ended` is `None`.
    /// Call this after printing the reply to that command.
    pub fn close_ended_session(&mut self, ended: Option<SessionId>) {
        let Some(session) = ended else { return };
        let names: Vec<String> = self
            .clients
            .iter()
            .filter(|(_, client)| client.session == session && client.connection.is_some())
            .map(|(name, _)| name.clone())
            .collect();
        for name in names {
            self.disconnect(&name);
            self.print(&name, "connection closed");
        }
    }

    /// Drops the connection of client `name` and removes its watches. The session stays open.
    pub fn disconnect(&mut self, name: &str) {
        let client = self.clients.get_mut(name).unwrap_or_else(|| panic!("{name} has no session"));
        if let Some(connection) = client.connection.take() {
            self.watches.remove_watcher(connection.watcher);
        }
    }

    fn client(&mut self, name: &str, words: &mut Words) {
        let detail = if words.flag("full") { Detail::Full } else { Detail::Short };
        let verb = words.next();
        match verb.as_str() {
            "open" => self.open(name, words),
            "attach" => self.attach(name, words),
            "drop" => self.disconnect(name),
            "auth" => self.auth(name, &words.next()),
            "resend" => self.resend(name, words, detail),
            _ => {
                let (number, epoch) = (words.number("number"), words.number("epoch"));
                let acknowledged = words.number("ack").unwrap_or(0);
                let client = self.clients.get(name).unwrap_or_else(|| panic!("{name} has no session"));
                let operation = match verb.as_str() {
                    "close" => Some(Operation::CloseSession {
                        session: client.session,
                        reason: quorate_core::operations::command::CloseReason::ByOwner,
                    }),
                    "set-setting" => Some(Operation::Set(super::leader::setting(words))),
                    verb => operation(verb, words),
                };
                match operation {
                    Some(operation) => {
                        let number = number.map_or(client.last_number.next(), WriteNumber);
                        let epoch = epoch.map_or(client.epoch, AttachEpoch);
                        self.write(name, number, epoch, acknowledged, operation, detail);
                    }
                    None => self.read(name, &verb, words, detail),
                }
            }
        }
    }

    fn open(&mut self, name: &str, words: &mut Words) {
        let timeout_ms = words.number("timeout").unwrap_or(10_000);
        let member = MemberId(words.number("member").unwrap_or(1));
        let operation = Operation::OpenSession { timeout_ms, member };
        let reply = self.call(None, initial_identities(), operation);
        self.connected(name, reply);
    }

    fn attach(&mut self, name: &str, words: &mut Words) {
        let client = self.clients.get(name).unwrap_or_else(|| panic!("{name} has no session")).clone();
        let timeout_ms = words.number("timeout").unwrap_or(10_000);
        let member = MemberId(words.number("member").unwrap_or(1));
        let session = words.number("session").map_or(client.session, SessionId);
        let password = if words.flag("wrong-password") { [9; 16] } else { client.password };
        let last_replied_number = words.number("ack").map_or(client.last_replied, WriteNumber);
        // Reject the attach if the client has seen a newer zxid than the state, as a real member does before
        // proposing it.
        if words.number("seen").is_some_and(|seen| self.state.zxid().0 < seen) {
            return self.print(name, show::error_code(&ErrorKind::MemberBehind.into()));
        }
        let operation = Operation::Attach { session, password, member, timeout_ms };
        let reply = self.call(None, initial_identities(), operation);
        let is_attached = matches!(&reply, Ok(WriteReply { result: Ok(_), .. }));
        if is_attached && client.connection.is_some() {
            self.disconnect(name);
            self.print(name, "older connection closed: SessionMoved -118");
        }
        self.connected(name, reply);
        if is_attached {
            for (number, reply) in self.state.replies_after(session, last_replied_number) {
                let reply = show::write_reply(&reply, Detail::Short);
                self.print(name, format!("resent reply {}: {reply}", number.0));
            }
        }
    }

    /// Prints the reply to a request that opens or resumes a session. On success, gives the client `name` a
    /// new connection.
    fn connected(&mut self, name: &str, reply: Result<WriteReply, Error>) {
        let reply = reply.expect("a call without a request id is always executed");
        self.print(name, show::write_reply(&reply, Detail::Short));
        if let Ok(WriteResult::SessionOpened(attachment) | WriteResult::Attached(attachment)) = reply.result {
            self.last_watcher += 1;
            let watcher = WatcherId(self.last_watcher);
            let connection = Connection { watcher, identities: initial_identities() };
            let Attachment { session, password, epoch, last_applied, .. } = attachment;
            let known = self.clients.remove(name).filter(|client| client.session == session);
            let client = Client {
                session,
                password,
                epoch,
                connection: Some(connection),
                last_number: last_applied,
                last_replied: known.as_ref().map_or(WriteNumber(0), |client| client.last_replied),
                sent: known.map(|client| client.sent).unwrap_or_default(),
            };
            self.clients.insert(name.to_owned(), client);
        }
    }

    fn auth(&mut self, name: &str, identity: &str) {
        let (scheme, id) = identity.split_once(':').unwrap_or((identity, ""));
        let client = self.clients.get_mut(name).unwrap_or_else(|| panic!("{name} has no session"));
        let connection = client.connection.as_mut().expect("auth needs a connection");
        connection.identities.push(Identity { scheme: scheme.into(), id: id.into() });
    }

    fn resend(&mut self, name: &str, words: &mut Words, detail: Detail) {
        let acknowledged = words.number("ack").unwrap_or(0);
        let client = self.clients.get(name).unwrap_or_else(|| panic!("{name} has no session"));
        let number = words.number("number").map_or_else(
            || *client.sent.last_key_value().expect("resend needs an earlier write").0,
            WriteNumber,
        );
        let operation =
            client.sent.get(&number).expect("resend needs the number of an earlier write").clone();
        let epoch = words.number("epoch").map_or(client.epoch, AttachEpoch);
        self.write(name, number, epoch, acknowledged, operation, detail);
    }

    fn write(
        &mut self,
        name: &str,
        number: WriteNumber,
        epoch: AttachEpoch,
        acknowledged: u64,
        operation: Operation,
        detail: Detail,
    ) {
        let client = self.clients.get_mut(name).unwrap_or_else(|| panic!("{name} has no session"));
        let identities = client
            .connection
            .as_ref()
            .map_or_else(initial_identities, |connection| connection.identities.clone());
        client.sent.insert(number, operation.clone());
        let session = client.session;
        let origin = Origin::Session { session, epoch, number, acknowledged: WriteNumber(acknowledged) };
        let applied = self.apply(origin, identities, operation);
        let client = self.clients.get_mut(name).expect("the client was found earlier");
        if matches!(applied.outcome, CommandOutcome::Reply(_) | CommandOutcome::Repeat(_)) {
            client.last_number = client.last_number.max(number);
            client.last_replied = client.last_replied.max(number);
        }
        self.print(name, outcome(&applied.outcome, detail));
        self.close_ended_session(applied.ended_session);
    }

    /// Applies a write that belongs to no session. Returns `Err` if the write was rejected before execution,
    /// and so consumed no zxid. Other failures are reported inside the reply.
    fn call(
        &mut self,
        request: Option<RequestId>,
        identities: Vec<Identity>,
        operation: Operation,
    ) -> Result<WriteReply, Error> {
        let origin = Origin::Call { member: MemberId(1), ticket: self.commands, request };
        let applied = self.apply(origin, identities, operation);
        match applied.outcome {
            CommandOutcome::Reply(reply) => Ok(reply),
            CommandOutcome::Stale(error) => Err(error),
            other => panic!("unexpected outcome of a call: {other:?}"),
        }
    }

    /// Runs a write without a session, such as `unary request=r1 issued=1000 create /a`.
    fn unary(&mut self, words: &mut Words) {
        let detail = if words.flag("full") { Detail::Full } else { Detail::Short };
        let request = words.option("request").map(|name| {
            let mut nonce = [0; 16];
            nonce[..name.len()].copy_from_slice(name.as_bytes());
            RequestId { issued: Timestamp(words.number("issued").unwrap_or(self.clock)), nonce }
        });
        let verb = words.next();
        let operation = match verb.as_str() {
            "close-session" => self.close_operation(words),
            "open-session" => Operation::OpenSession { timeout_ms: 10_000, member: MemberId(1) },
            verb => operation(verb, words).unwrap_or_else(|| panic!("unary {verb} is not a write")),
        };
        let origin = Origin::Call { member: MemberId(1), ticket: self.commands, request };
        let applied = self.apply(origin, initial_identities(), operation);
        self.print("unary", outcome(&applied.outcome, detail));
        self.close_ended_session(applied.ended_session);
    }
}

/// Formats the outcome of applying a command.
pub fn outcome(outcome: &CommandOutcome, detail: Detail) -> String {
    match outcome {
        CommandOutcome::Reply(reply) => show::write_reply(reply, detail),
        CommandOutcome::Repeat(reply) => format!("duplicate: {}", show::write_reply(reply, detail)),
        CommandOutcome::Forgotten => "forgotten: the client had acknowledged the reply".into(),
        CommandOutcome::Gap { expected } => format!("gap: resend from {}", expected.0),
        CommandOutcome::Stale(error) => format!("not applied: {}", show::error_code(error)),
    }
}
