//! The real state machine as the source and the target of a copy, without a network.

use std::future::ready;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use parking_lot::Mutex;
use quorate_core::access::acl::{AclEntry, Identity};
use quorate_core::cluster::version::NEWEST_VERSION;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{AttachEpoch, MemberId, Timestamp, WriteNumber, Zxid};
use quorate_core::kv::session::{KvSessionId, KvSessionOptions};
use quorate_core::kv::{Action, Condition, KvEntry, KvOperation, KvTransaction, LockChange, Put, layout};
use quorate_core::operations::bulk::NodeImage;
use quorate_core::operations::command::{CloseReason, Command, Create, EntryHeader, Operation, Origin};
use quorate_core::operations::reply::{ReadResult, WriteResult};
use quorate_core::operations::request::{ChildFields, ReadRequest};
use quorate_core::state::{Caller, CommandOutcome, State};
use quorate_core::tree::znode::CreateMode;
use quorate_subtree::{BatchLimits, Mode, Node, Nodes, Outcome, Reader, Tree, Walk, Writer};

/// Runs before each operation of a copy. An error interrupts the copy.
pub type Hook<'a> = &'a (dyn Fn(&Operation) -> Result<(), Error> + Sync);

pub struct Cluster(pub Mutex<State>);

pub fn ann() -> Vec<Identity> {
    vec![Identity { scheme: "user".into(), id: "ann".into() }]
}

/// Parses an ACL such as `user:ann:cdrwa,world:anyone:r`.
pub fn acl(text: &str) -> Vec<AclEntry> {
    let entry = |text: &str| {
        let parts = Vec::from_iter(text.split(':'));
        AclEntry {
            scheme: parts[0].into(),
            id: parts[1].into(),
            permissions: parts[2].parse().expect("letters"),
        }
    };
    text.split(',').map(entry).collect()
}

impl Cluster {
    pub fn new() -> Cluster {
        let cluster = Cluster(Mutex::new(State::new()));
        cluster.must(Operation::Upgrade {
            cluster_version: NEWEST_VERSION.0,
            release: String::new(),
            cluster: 7,
        });
        cluster
    }

    fn apply(
        &self,
        origin: Origin,
        identities: Vec<Identity>,
        operation: Operation,
    ) -> Result<WriteResult, Error> {
        let header = EntryHeader { time: Timestamp(1_000), entropy: [7; 16] };
        match self
            .0
            .lock()
            .apply(&header, &Command { origin, identities: identities.into(), operation })
            .outcome
        {
            CommandOutcome::Reply(reply) => reply.result,
            other => panic!("not executed: {other:?}"),
        }
    }

    fn call(&self, identities: Vec<Identity>, operation: Operation) -> Result<WriteResult, Error> {
        self.apply(Origin::Call { member: MemberId(1), ticket: 1, request: None }, identities, operation)
    }

    /// Moves the cluster's clock forward.
    pub fn advance(&self, time: Timestamp) {
        let command =
            Command { origin: Origin::Internal, identities: [].into(), operation: Operation::DigestMark };
        self.0.lock().apply(&EntryHeader { time, entropy: [0; 16] }, &command);
    }

    /// Applies an operation as the superuser.
    pub fn must(&self, operation: Operation) -> WriteResult {
        self.call(vec![Identity::superuser()], operation).expect("the superuser's write succeeds")
    }

    pub fn create(&self, path: &str, data: &str, entries: &str) {
        let (data, mode) = (Some(Bytes::from(data.to_owned())), CreateMode::Persistent);
        self.must(Operation::Create(Create { path: path.into(), data, acl: acl(entries), mode }));
    }

    /// Creates an ephemeral node in a new session.
    pub fn hold(&self, path: &str) {
        let WriteResult::SessionOpened(opened) =
            self.must(Operation::OpenSession { timeout_ms: 9, member: MemberId(1) })
        else {
            panic!("no session")
        };
        let (session, number, acknowledged) = (opened.session, WriteNumber(1), WriteNumber(0));
        let origin = Origin::Session { session, epoch: AttachEpoch(1), number, acknowledged };
        let (data, mode) = (Some("holder".into()), CreateMode::Ephemeral);
        let create = Operation::Create(Create { path: path.into(), data, acl: AclEntry::open(), mode });
        self.apply(origin, vec![Identity::superuser()], create).expect("created");
    }

    pub fn session(&self, deletes_keys: bool, lock_delay_s: u64) -> KvSessionId {
        let lock_delay_ns = lock_delay_s * 1_000_000_000;
        let options = Box::new(KvSessionOptions {
            ttl_ms: Some(10_000),
            deletes_keys,
            lock_delay_ns,
            ..Default::default()
        });
        match self.must(Operation::OpenKvSession { member: MemberId(1), options }) {
            WriteResult::SessionOpened(opened) => KvSessionId::new(opened.session, &opened.password),
            other => panic!("no session: {other:?}"),
        }
    }

    pub fn end(&self, id: KvSessionId) {
        self.must(Operation::CloseSession { session: id.session, reason: CloseReason::ByOperator });
    }

    /// Applies an action to a key. Returns whether it took effect.
    pub fn kv(&self, key: &str, action: Action) -> bool {
        let operations =
            vec![KvOperation { path: layout::path_of(key.as_bytes()), condition: Condition::None, action }];
        matches!(
            self.must(Operation::Kv(KvTransaction { operations, returns_entries: false })),
            WriteResult::Kv(Ok(_))
        )
    }

    pub fn put(&self, key: &str, value: &str, flags: u64, lock: LockChange) -> bool {
        self.kv(key, Action::Put(Put { value: value.to_owned().into(), flags, lock }))
    }

    pub fn key(&self, key: &str) -> Option<KvEntry> {
        self.0.lock().kv_get(key.as_bytes(), &[Identity::superuser()]).expect("readable")
    }

    pub fn images(&self, top: &str) -> Vec<NodeImage> {
        self.0.lock().scan(top, None).collect()
    }

    /// Connects as the admin, who makes bulk requests, or as `ann`.
    pub fn connect<'a>(&'a self, is_admin: bool, hook: Hook<'a>) -> Connection<'a> {
        let mode = match is_admin {
            true => Mode::Bulk { zxid: Zxid(self.0.lock().zxid().0 + 1), time: Timestamp(1_000) },
            false => Mode::Client { identities: ann() },
        };
        Connection { cluster: self, walk: Walk(Client(self)), mode, hook }
    }
}

struct Client<'a>(&'a Cluster);

impl Client<'_> {
    fn read(&self, request: ReadRequest) -> Result<ReadResult, Error> {
        self.0.0.lock().read(&request, &Caller { identities: &ann(), session: None })
    }
}

impl Reader for Client<'_> {
    type Error = Error;

    async fn node(&self, path: &str) -> Result<Option<(Node, bool)>, Error> {
        let get = self.read(ReadRequest::Get { path: path.into(), watch: None });
        let found = match (get, self.read(ReadRequest::GetAcl { path: path.into() })) {
            (Ok(ReadResult::Data { data, stat }), Ok(ReadResult::Acl { acl, .. })) => Some((
                Node::without_kind(NodeImage::from_stat(path.into(), data, acl, &stat)),
                stat.num_children > 0,
            )),
            (Err(error), _) if error.kind == ErrorKind::NoAuth => Some((Node::denied(path.into()), false)),
            _ => None,
        };
        Ok(found)
    }

    async fn children(&self, path: &str, after: Option<&str>) -> Result<(Vec<String>, bool), Error> {
        let list = ReadRequest::list_page(path, ChildFields::NAME, after.map(Into::into), 2);
        let page = match self.read(list) {
            Ok(ReadResult::Children { children, more, .. }) => {
                (children.into_iter().map(|child| child.name).collect(), more)
            }
            _ => (Vec::new(), false),
        };
        Ok(page)
    }
}

/// Reads small pages and writes small transactions, so that small trees cross their boundaries.
pub struct Connection<'a> {
    cluster: &'a Cluster,
    walk: Walk<Client<'a>>,
    mode: Mode,
    hook: Hook<'a>,
}

impl Tree<Error> for Connection<'_> {
    fn scan(&self, top: &str) -> Nodes<'_, Error> {
        if !matches!(self.mode, Mode::Bulk { .. }) {
            return self.walk.scan(top);
        }
        let (top, mut after) = (top.to_owned(), None::<String>);
        let pages = std::iter::from_fn(move || {
            let (page, _) = self.cluster.0.lock().scan_page(&top, after.as_deref(), 3, usize::MAX);
            after = Some(page.last()?.path.clone());
            Some(page)
        });
        stream::iter(pages.flatten().map(|image| Ok(Node::exact(image)))).boxed()
    }
}

impl Writer<Error> for Connection<'_> {
    fn mode(&self) -> &Mode {
        &self.mode
    }

    fn limits(&self) -> BatchLimits {
        BatchLimits::UpTo { operations: 5, bytes: 1 << 20 }
    }

    fn submit(&self, operation: Operation) -> BoxFuture<'_, Result<Outcome, Error>> {
        let outcome = (self.hook)(&operation).map(|()| match self.cluster.call(ann(), operation) {
            Ok(result) => {
                Outcome::Applied { skipped: quorate_core::operations::bulk::skipped(&result).len() as u64 }
            }
            Err(error) => Outcome::Rejected(error),
        });
        ready(outcome).boxed()
    }
}
