//! Who may do what over ZooKeeper's protocol: every operation, for a caller with a role at a path and for one without.
//! A new operation without a row here fails the test.

// Its other tests use more of it.

use crate::support::{Frame, Member, Wire, create, put_bytes, read, set};
use quorate_core::acl::digest_id;

const CREATE: i32 = 1;
const SET_DATA: i32 = 5;
const PING: i32 = 11;
const AUTH: i32 = 100;
const ADD_WATCH: i32 = 106;

const UNIMPLEMENTED: i32 = -6;
const NO_AUTH: i32 = -102;

/// What nobody else may see.
const SECRET: &[u8] = b"a-secret-value";

/// What an operation answers to callers without a role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stranger {
    /// `NoAuth`.
    Refused,
    /// It tells and changes nothing of others, so everybody may.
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

/// Every operation, about `/closed`.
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
    assert_eq!(wire.receive().expect("an answer").error, 0);
}

fn ask(wire: &mut Wire, code: i32, body: &[u8]) -> Frame {
    wire.ask(1, code, body);
    wire.receive().expect("an answer")
}

/// Whether it says `NoAuth`, itself or for a part of it.
fn refuses(answer: &Frame) -> bool {
    answer.error == NO_AUTH || has(&answer.body, &NO_AUTH.to_be_bytes())
}

fn has(body: &[u8], part: &[u8]) -> bool {
    body.windows(part.len()).any(|window| window == part)
}

/// A member where `/closed` is for the role `web`, whatever its open ACL says; and its superuser.
fn start() -> (Member, Wire) {
    let known = digest_id(b"root:secret").expect("a credential");
    let member = Member::start(&[("--super-digest", &known)]);
    let (mut root, _) = member.session();
    prove(&mut root, "root:secret");
    let role = format!("digest:{}\ncdrwa /closed", digest_id(b"web:secret").expect("a credential"));
    for (path, data) in [
        ("/closed", SECRET),
        ("/closed/gone", b""),
        ("/quorate", b""),
        ("/quorate/roles", b""),
        ("/quorate/roles/web", role.as_bytes()),
    ] {
        assert_eq!(ask(&mut root, CREATE, &create(path, data, 0)).error, 0, "{path}");
    }
    (member, root)
}

#[test]
fn nobody_gets_past_a_role_by_any_operation() {
    let (member, _root) = start();
    let rows = operations();
    for code in -20..130 {
        let row = rows.iter().find(|(known, ..)| *known == code);
        let (mut stranger, _) = member.session();
        let Some((_, body, expected)) = row else {
            // Reconfig needs a right of its own, and a check comes within a transaction only.
            let answer = ask(&mut stranger, code, &read("/closed", false));
            let is_none = matches!(answer.error, UNIMPLEMENTED | NO_AUTH) || code == 16;
            assert!(is_none, "who may do operation {code}? Add a row");
            continue;
        };
        let answer = ask(&mut stranger, code, body);
        assert_eq!(refuses(&answer), *expected == Refused, "{code}: {answer:?}");
        assert!(!has(&answer.body, SECRET), "{code} tells the secret");
    }
    for (code, body, expected) in &rows {
        let (mut web, _) = member.session();
        prove(&mut web, "web:secret");
        let answer = ask(&mut web, *code, body);
        assert!(!refuses(&answer) && (answer.error == 0 || *expected == MayAsk), "{code}: {answer:?}");
    }
}

/// CVE-2024-23944: a watch on what one may read told of what is below it and one may not. And a right that has been taken
/// away ends with the next event, not with the connection.
#[test]
fn a_watch_tells_nothing_that_its_owner_may_not_read() {
    let (member, mut root) = start();
    let (mut stranger, _) = member.session();
    let (mut web, _) = member.session();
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
