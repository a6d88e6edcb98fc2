//! Tests authorization of every ZooKeeper operation: without a certificate, with a certificate from an
//! untrusted CA, without a role on the path, and with one. The test fails if a new operation has no row here.

use quorate_core::acl::digest_id;

use crate::support::{Frame, Member, Session, Wire, create, has, put_bytes, read, set};
use crate::zookeeper_tls::{self, Authority, connect};

const CREATE: i32 = 1;
const SET_DATA: i32 = 5;
const GET_ACL: i32 = 6;
const SET_ACL: i32 = 7;
const PING: i32 = 11;
const RECONFIG: i32 = 16;
const AUTH: i32 = 100;
const ADD_WATCH: i32 = 106;

const UNIMPLEMENTED: i32 = -6;
const NO_AUTH: i32 = -102;

/// A value that only clients with the role may read.
const SECRET: &[u8] = b"a-secret-value";

/// The expected outcome of an operation for a caller without a role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stranger {
    /// The operation fails with `NoAuth`.
    Refused,
    /// The operation is allowed, because it neither reveals nor changes other clients' data.
    MayAsk,
}

use Stranger::{MayAsk, Refused};

fn record(parts: &[&[u8]]) -> Vec<u8> {
    parts.concat()
}

fn text(text: &str) -> Vec<u8> {
    let mut record = Vec::new();
    put_bytes(&mut record, Some(text.as_bytes()));
    record
}

const ANY: &[u8] = &[0xff; 4];

/// Returns the opcode, a request on `/closed` and the expected outcome of every operation.
fn operations() -> Vec<(i32, Vec<u8>, Stranger)> {
    let acl = record(&[&[0, 0, 0, 1, 0, 0, 0, 31], &text("world"), &text("anyone")]);
    let header = |code: i32, is_end: u8| record(&[&code.to_be_bytes(), &[is_end], ANY]);
    let multi = |code, body: &[u8]| record(&[&header(code, 0), body, &header(-1, 1)]);
    vec![
        (1, create("/closed/a", b"", 0), Refused),
        (2, record(&[&text("/closed/gone"), ANY]), Refused),
        (3, read("/closed", false), Refused),
        (4, read("/closed", false), Refused),
        (5, set("/closed", SECRET), Refused),
        (6, text("/closed"), Refused),
        (7, record(&[&text("/closed"), &acl, ANY]), Refused),
        (8, read("/closed", false), Refused),
        (9, text("/closed"), MayAsk),
        (11, vec![], MayAsk),
        (12, read("/closed", false), Refused),
        (14, multi(SET_DATA, &set("/closed", SECRET)), Refused),
        (15, create("/closed/b", b"", 0), Refused),
        (18, record(&[&text("/closed"), &[0, 0, 0, 3]]), MayAsk),
        (17, record(&[&text("/closed"), &[0, 0, 0, 3]]), MayAsk),
        (19, create("/closed/c", b"", 4), Refused),
        (21, record(&[&create("/closed/d", b"", 5), &1000_i64.to_be_bytes()]), Refused),
        (22, multi(4, &read("/closed", false)), Refused),
        (100, record(&[&[0; 4], &text("digest"), &text("stranger:secret")]), MayAsk),
        (101, record(&[&[0; 8], &[0, 0, 0, 1], &text("/closed"), &[0; 8]]), MayAsk),
        (103, text("/closed"), MayAsk),
        (104, text("/closed"), Refused),
        (105, record(&[&[0; 8], &[0, 0, 0, 1], &text("/closed"), &[0; 16]]), MayAsk),
        (106, record(&[&text("/closed"), &[0, 0, 0, 1]]), MayAsk),
        (107, vec![], MayAsk),
        (-11, vec![], MayAsk),
    ]
}

fn prove(wire: &mut Wire, credential: &str) {
    wire.ask(-4, AUTH, &record(&[&[0; 4], &text("digest"), &text(credential)]));
    assert_eq!(wire.receive().expect("a response").error, 0);
}

fn ask(wire: &mut Wire, code: i32, body: &[u8]) -> Frame {
    wire.ask(1, code, body);
    wire.receive().expect("a response")
}

/// Returns whether the response, or one of its multi results, is `NoAuth`.
fn refuses(answer: &Frame) -> bool {
    answer.error == NO_AUTH || has(&answer.body, &NO_AUTH.to_be_bytes())
}

/// A member on which `/closed` is restricted to the role `web`, despite its open ACL.
struct Guarded {
    member: Member,
    authority: Authority,
    _folder: tempfile::TempDir,
}

impl Guarded {
    /// Connects with a client certificate for `name`.
    fn connect(&self, name: &str) -> Wire {
        connect(&self.member, &self.authority, Some(self.authority.certify(name)))
    }

    /// Connects with a client certificate for `name` and opens a session.
    fn session(&self, name: &str) -> Wire {
        let mut wire = self.connect(name);
        wire.greet(&Session::default()).expect("a connect response");
        wire
    }
}

/// Starts the member, and also returns a superuser session.
fn start() -> (Guarded, Wire) {
    let known = digest_id(b"root:secret").expect("a credential");
    let (folder, authority) =
        (tempfile::tempdir().expect("a temporary directory"), Authority::new("authority"));
    let flags = [("--super-digest", &*known), ("--admin-access", "roles"), ("--zookeeper-reconfig", "true")];
    let member = zookeeper_tls::start(folder.path(), &authority, &flags);
    let (mut root, _) = member.session();
    prove(&mut root, "root:secret");
    let web = digest_id(b"web:secret").expect("a credential");
    let role = format!("x509:CN=web,O=tests\ndigest:{web}\ncdrwa /closed");
    for (path, data) in [
        ("/closed", SECRET),
        ("/closed/gone", b""),
        ("/quorate", b""),
        ("/quorate/roles", b""),
        ("/quorate/roles/web", role.as_bytes()),
        ("/quorate/roles/operator", b"x509:CN=operator,O=tests"),
    ] {
        assert_eq!(ask(&mut root, CREATE, &create(path, data, 0)).error, 0, "{path}");
    }
    (Guarded { member, authority, _folder: folder }, root)
}

#[test]
fn no_operation_passes_without_a_certificate_of_the_authority() {
    let (guarded, _root) = start();
    let foreign = Authority::new("foreign");
    for (code, body, _) in operations() {
        for own in [None, Some(foreign.certify("web"))] {
            let mut wire = connect(&guarded.member, &guarded.authority, own);
            assert!(wire.greet(&Session::default()).is_none());
            wire.ask(1, code, &body);
            wire.expect_end();
        }
    }
}

#[test]
fn nobody_gets_past_a_role_by_any_operation() {
    let (guarded, _root) = start();
    let rows = operations();
    for code in -20..130 {
        let row = rows.iter().find(|(known, ..)| *known == code);
        let mut stranger = guarded.session("stranger");
        let Some((_, body, expected)) = row else {
            // Reconfig requires a separate permission, and a check is valid only inside a multi.
            let body = match code {
                RECONFIG => record(&[ANY, &text("9"), ANY, ANY, ANY]),
                _ => read("/closed", false),
            };
            let is_none = matches!(ask(&mut stranger, code, &body).error, UNIMPLEMENTED | NO_AUTH);
            assert!(is_none, "opcode {code} has no row in operations(); add one");
            continue;
        };
        let answer = ask(&mut stranger, code, body);
        assert_eq!(refuses(&answer), *expected == Refused, "{code}: {answer:?}");
        assert!(!has(&answer.body, SECRET), "opcode {code} leaks the secret");
    }
    for (code, body, expected) in &rows {
        let answer = ask(&mut guarded.session("web"), *code, body);
        assert!(!refuses(&answer) && (answer.error == 0 || *expected == MayAsk), "{code}: {answer:?}");
    }
}

/// Guards against CVE-2024-23944, in which a watch on a readable node revealed changes to unreadable
/// descendants. Also checks that revoking a permission affects the next event, without a reconnect.
#[test]
fn a_watch_tells_nothing_that_its_owner_may_not_read() {
    let (guarded, mut root) = start();
    let (mut stranger, _) = guarded.member.session();
    let (mut web, _) = guarded.member.session();
    prove(&mut web, "web:secret");
    for wire in [&mut stranger, &mut web] {
        let answer = ask(wire, ADD_WATCH, &record(&[&text("/"), &[0, 0, 0, 1]]));
        assert_eq!(answer.error, 0);
    }
    let hears = |wire: &mut Wire| {
        wire.ask(-2, PING, &[]);
        let mut paths = Vec::new();
        while let Some(event) = wire.receive().filter(|frame| frame.xid == -1) {
            paths.push(String::from_utf8_lossy(&event.body[12..]).into_owned());
        }
        paths
    };
    let change = |root: &mut Wire, path: &str| assert_eq!(ask(root, SET_DATA, &set(path, b"x")).error, 0);
    for path in ["/closed", "/closed/gone", "/quorate"] {
        change(&mut root, path);
    }
    assert_eq!(hears(&mut stranger), ["/quorate"]);
    assert_eq!(hears(&mut web), ["/closed", "/closed/gone", "/quorate"]);

    let nobody = ask(&mut root, SET_DATA, &set("/quorate/roles/web", b"cdrwa /closed"));
    assert_eq!(nobody.error, 0);
    change(&mut root, "/closed");
    change(&mut root, "/quorate");
    assert_eq!(hears(&mut web), ["/quorate"]);
    assert_eq!(ask(&mut web, 4, &read("/closed", false)).error, NO_AUTH);
}

/// Guards against CVE-2019-0201, in which getACL revealed password hashes to any client.
#[test]
fn an_acl_tells_its_values_only_to_those_who_administer_the_node() {
    let (guarded, mut root) = start();
    let ann = digest_id(b"ann:secret").expect("a credential");
    let entry = |permissions: u8, scheme, id| record(&[&[0, 0, 0, permissions], &text(scheme), &text(id)]);
    let acl = record(&[&[0, 0, 0, 2], &entry(31, "digest", &ann), &entry(1, "x509", "CN=bob,O=tests")]);
    assert_eq!(ask(&mut root, CREATE, &create("/hers", b"", 0)).error, 0);
    assert_eq!(ask(&mut root, SET_ACL, &record(&[&text("/hers"), &acl, ANY])).error, 0);
    for (name, expected) in [("eve", (NO_AUTH, false)), ("bob", (0, false)), ("ann", (0, true))] {
        let mut wire = guarded.session(name);
        prove(&mut wire, &format!("{name}:secret"));
        let answer = ask(&mut wire, GET_ACL, &text("/hers"));
        assert_eq!((answer.error, has(&answer.body, ann.as_bytes())), expected, "{name}");
    }
}

/// A role node lists password hashes just as an ACL does, so it must not reveal them either.
#[test]
fn a_role_hides_its_hashes_from_clients() {
    let (guarded, mut root) = start();
    let web = digest_id(b"web:secret").expect("a credential");
    let role = read("/quorate/roles/web", false);
    assert!(has(&ask(&mut root, 4, &role).body, web.as_bytes()));
    assert_eq!(ask(&mut guarded.session("stranger"), 4, &role).error, NO_AUTH);
}

#[test]
fn words_that_show_sessions_and_paths_need_an_operator() {
    let (guarded, mut root) = start();
    assert_eq!(ask(&mut root, CREATE, &create("/closed/ephemeral", b"", 1)).error, 0);
    for word in ["dump", "cons", "wchc", "wchp", "crst", "srst"] {
        for refusal in [guarded.member.word(word), guarded.connect("web").word(word)] {
            assert!(refusal.contains("needs the role operator"), "{word}: {refusal}");
        }
        assert!(!guarded.connect("operator").word(word).contains("needs the role"), "{word}");
    }
    assert!(guarded.connect("operator").word("dump").contains("/closed/ephemeral"));
    assert!(guarded.member.word("mntr").contains("zk_version"));
}
