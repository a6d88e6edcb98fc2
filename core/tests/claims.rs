//! Tests sessions with claims: the member's own writes, skipped write numbers, and the place in a team's budget.

use quorate_core::access::acl::{AclEntry, Identity};
use quorate_core::access::teams;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{MemberId, WriteNumber};
use quorate_core::operations::command::{
    CloseReason, Command, Create, EntryHeader, MultiOperation, Operation, Origin,
};
use quorate_core::operations::reply::{Attachment, WriteResult};
use quorate_core::state::{CommandOutcome, State, StateLoader};
use quorate_core::tree::znode::CreateMode;

const MEMBER: MemberId = MemberId(1);
const CALL: Origin = Origin::Call { member: MEMBER, ticket: 0, request: None };

/// A state in which the team `shop` may have one session. It is reloaded from its records after every command.
struct Cluster(State);

impl Cluster {
    fn new() -> Cluster {
        let mut cluster = Cluster(State::new());
        let upgrade = Operation::Upgrade { cluster_version: 8, release: "test".into(), cluster: 1 };
        cluster.apply_as(Identity::superuser(), Origin::Internal, upgrade);
        let budget = format!("{}/shop", teams::ROOT);
        let parents =
            ["/quorate", "/quorate/roles", "/quorate/roles/.access", teams::ROOT].map(|path| (path, ""));
        for (path, data) in
            parents.into_iter().chain([("/quorate/roles/shop", "x509:CN=shop"), (&budget, "sessions=1")])
        {
            let create = Create { data: Some(data.into()), mode: CreateMode::Persistent, ..ephemeral(path) };
            cluster.apply_as(Identity::superuser(), CALL, Operation::Create(create));
        }
        cluster
    }

    fn apply_as(&mut self, identity: Identity, origin: Origin, operation: Operation) -> CommandOutcome {
        let applied = self
            .0
            .apply(&EntryHeader::default(), &Command { origin, identities: [identity].into(), operation });
        let mut loader = StateLoader::new();
        for record in self.0.all_records() {
            loader.push(&record.key, &record.value).expect("a valid record");
        }
        let loaded = loader.finish().expect("a whole state");
        assert_eq!(loaded.digest(), self.0.digest());
        assert_eq!(loaded.team_usage("shop").sessions, self.places_taken());
        self.0 = loaded;
        applied.outcome
    }

    fn apply(&mut self, origin: Origin, operation: Operation) -> CommandOutcome {
        self.apply_as(Identity { scheme: "x509".into(), id: "CN=shop".into() }, origin, operation)
    }

    fn attach(&mut self, operation: Operation) -> Attachment {
        match result(self.apply(CALL, operation)) {
            Ok(WriteResult::SessionOpened(attachment) | WriteResult::Attached(attachment)) => attachment,
            other => panic!("no session: {other:?}"),
        }
    }

    fn open(&mut self) -> Attachment {
        self.attach(Operation::OpenSessionWithClaims { timeout_ms: 4000, member: MEMBER })
    }

    fn resume(&mut self, Attachment { session, password, timeout_ms, .. }: Attachment) -> Attachment {
        self.attach(Operation::Attach { session, password, member: MEMBER, timeout_ms })
    }

    fn claim(&mut self, on: Attachment, ticket: u64, operation: Operation) -> Result<(), ErrorKind> {
        let origin = Origin::Claim { session: on.session, epoch: on.epoch, member: MEMBER, ticket };
        result(self.apply(origin, operation)).map(drop)
    }

    fn write(
        &mut self,
        on: Attachment,
        number: u64,
        acknowledged: u64,
        operation: Operation,
    ) -> CommandOutcome {
        let (number, acknowledged) = (WriteNumber(number), WriteNumber(acknowledged));
        self.apply(Origin::Session { session: on.session, epoch: on.epoch, number, acknowledged }, operation)
    }

    fn places_taken(&self) -> i64 {
        self.0.team_usage("shop").sessions
    }
}

fn result(outcome: CommandOutcome) -> Result<WriteResult, ErrorKind> {
    match outcome {
        CommandOutcome::Reply(reply) | CommandOutcome::Repeat(reply) => {
            reply.result.map_err(|error| error.kind)
        }
        CommandOutcome::Stale(error) => Err(error.kind),
        other => panic!("no reply: {other:?}"),
    }
}

fn ephemeral(path: &str) -> Create {
    Create { path: path.into(), data: None, acl: AclEntry::open(), mode: CreateMode::Ephemeral }
}

fn create(path: &str) -> Operation {
    Operation::Create(ephemeral(path))
}

fn delete(path: &str) -> Operation {
    Operation::Delete { path: path.into(), version: -1 }
}

#[test]
fn a_late_copy_of_a_claims_write_does_not_undo_its_release() {
    let mut cluster = Cluster::new();
    let session = cluster.open();
    assert_eq!(cluster.claim(session, 7, create("/a")), Ok(()));
    assert_eq!(cluster.claim(session, 9, delete("/a")), Ok(()));
    assert_eq!(cluster.claim(session, 7, create("/a")), Err(ErrorKind::RuntimeInconsistency));
    assert_eq!(cluster.0.peek("/a"), None);
}

#[test]
fn a_plain_session_can_claim_since_version_9_and_takes_one_place() {
    let mut cluster = Cluster::new();
    let session = cluster.attach(Operation::OpenSession { timeout_ms: 4000, member: MEMBER });
    assert_eq!(cluster.claim(session, 6, create("/a")), Err(ErrorKind::BadArguments));
    let upgrade = Operation::Upgrade { cluster_version: 9, release: "test".into(), cluster: 1 };
    cluster.apply_as(Identity::superuser(), Origin::Internal, upgrade);
    assert_eq!(cluster.claim(session, 7, create("/a")), Ok(()));
    assert_eq!(cluster.places_taken(), 1);
    assert_eq!(cluster.claim(session, 9, delete("/a")), Ok(()));
    assert_eq!(cluster.claim(session, 7, create("/a")), Err(ErrorKind::RuntimeInconsistency));
    assert_eq!(cluster.places_taken(), 0);
}

#[test]
fn a_new_connection_fences_the_old_member_and_counts_its_own_tickets() {
    let mut cluster = Cluster::new();
    let old = cluster.open();
    assert_eq!(cluster.claim(old, 7, create("/a")), Ok(()));
    let new = cluster.resume(old);
    assert_eq!(new.last_applied, WriteNumber(0), "a claim takes no write number");
    assert_eq!(cluster.claim(old, 8, delete("/a")), Err(ErrorKind::SessionMoved));
    assert_eq!(cluster.claim(new, 1, delete("/a")), Ok(()));
}

#[test]
fn skipped_writes_take_no_zxid_and_keep_their_replies_until_acknowledged() {
    let mut cluster = Cluster::new();
    let session = cluster.open();
    let zxid = cluster.0.zxid();
    let error = Error::new(ErrorKind::Overloaded, "throttled");
    cluster.write(session, 1, 2, Operation::SkipWrites { through: WriteNumber(5), error });
    assert_eq!(cluster.0.zxid(), zxid);
    assert_eq!(cluster.write(session, 2, 0, create("/a")), CommandOutcome::Forgotten);
    assert_eq!(result(cluster.write(session, 5, 2, create("/a"))), Err(ErrorKind::Overloaded));
    assert!(result(cluster.write(session, 6, 2, create("/a"))).is_ok());
}

#[test]
fn a_session_takes_a_place_in_the_budget_only_while_it_has_a_node() {
    let mut cluster = Cluster::new();
    let [first, second] = [cluster.open(), cluster.open()];
    let rolled_back =
        Operation::Multi(["/a", "/no/parent"].map(|path| MultiOperation::Create(ephemeral(path))).into());
    assert_eq!(cluster.claim(first, 1, rolled_back), Err(ErrorKind::NoNode));
    assert_eq!(cluster.places_taken(), 0);

    assert_eq!(cluster.claim(first, 2, create("/a")), Ok(()));
    assert_eq!(cluster.claim(second, 1, create("/b")), Err(ErrorKind::Overloaded));
    assert_eq!(cluster.claim(first, 3, delete("/a")), Ok(()));
    assert_eq!(cluster.claim(second, 2, create("/b")), Ok(()));
    assert_eq!(cluster.claim(second, 3, create("/c")), Ok(()));

    for (Attachment { session, epoch, .. }, places) in [(first, 1), (second, 0)] {
        cluster.apply(
            Origin::Internal,
            Operation::CloseSession { session, reason: CloseReason::Expired { epoch } },
        );
        assert_eq!(cluster.places_taken(), places);
    }
}
