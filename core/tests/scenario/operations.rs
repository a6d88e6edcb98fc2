//! Parses a script's write commands, such as `create /a data=x seq` or `multi … ; …`, into operations.

use bytes::Bytes;
use quorate_core::access::acl::AclEntry;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{SessionId, Timestamp, Zxid};
use quorate_core::operations::bulk::{BulkOperation, BulkWrite, NodeImage, NodeKind};
use quorate_core::operations::command::{Create, Guard, MultiOperation, Operation};
use quorate_core::tree::znode::CreateMode;

use super::words::Words;

/// Parses a write command. Returns `None` if `verb` is not a write.
pub fn operation(verb: &str, words: &mut Words) -> Option<Operation> {
    Some(match verb {
        "create" => Operation::Create(create(words)),
        "delete" => Operation::Delete { path: words.next(), version: version(words) },
        "delete-all" => Operation::DeleteRecursive {
            path: words.next(),
            version: version(words),
            limit: words.number("limit").unwrap_or(1000),
        },
        "set" => {
            let path = words.next();
            Operation::SetData { path, data: data(words), version: version(words) }
        }
        "set-acl" => {
            let path = words.next();
            Operation::SetAcl { path, acl: acl(words), version: version(words) }
        }
        "rejected" => Operation::Rejected(Error::new(ErrorKind::TooLarge, words.next())),
        "multi" => {
            let parts = std::iter::from_fn(|| words.next_part());
            Operation::Multi(parts.map(multi_operation).collect())
        }
        "bulk" => {
            let zxid_floor = Zxid(words.number("floor").unwrap_or(0));
            let parts = std::iter::from_fn(|| words.next_part());
            Operation::Bulk(BulkWrite { zxid_floor, operations: parts.map(bulk_operation).collect() })
        }
        _ => return None,
    })
}

fn bulk_operation(mut words: Words) -> BulkOperation {
    let (verb, path, updates_parent) = (words.next(), words.next(), words.flag("update-parent"));
    let operation = match verb.as_str() {
        "put" => BulkOperation::Put { node: node_image(path, &mut words), updates_parent },
        "delete" => BulkOperation::Delete { path, updates_parent },
        "begin-import" => BulkOperation::BeginImport { path },
        "end-import" => BulkOperation::EndImport { path },
        "replace" => BulkOperation::Replace { node: node_image(path, &mut words) },
        "check" => BulkOperation::Check { path, version: words.number("version") },
        "put-session" | "delete-session" => {
            let session = SessionId(path.parse().expect("a session id"));
            match verb.as_str() {
                "put-session" => BulkOperation::PutSession { session, password: [7; 16], timeout_ms: 15_000 },
                _ => BulkOperation::DeleteSession { session },
            }
        }
        _ => panic!("unknown bulk operation: {verb}"),
    };
    words.finish();
    operation
}

fn node_image(path: String, words: &mut Words) -> NodeImage {
    let kind = match (words.number("owner"), words.number("ttl"), words.flag("container")) {
        (Some(owner), _, _) => NodeKind::Ephemeral(SessionId(owner)),
        (_, Some(ttl_ms), _) => NodeKind::Ttl(ttl_ms),
        (_, _, true) => NodeKind::Container,
        _ => NodeKind::Persistent,
    };
    let (czxid, ctime) = (words.number("czxid").unwrap_or(0), words.number("ctime").unwrap_or(0));
    NodeImage {
        path,
        data: data(words),
        acl: acl(words),
        kind,
        czxid: Zxid(czxid),
        mzxid: Zxid(words.number("mzxid").unwrap_or(czxid)),
        pzxid: Zxid(words.number("pzxid").unwrap_or(czxid)),
        ctime: Timestamp(ctime),
        mtime: Timestamp(words.number("mtime").unwrap_or(ctime)),
        version: words.number("version").unwrap_or(0),
        aversion: words.number("aversion").unwrap_or(0),
        sequence: words.number("sequence").unwrap_or(0),
    }
}

fn multi_operation(mut words: Words) -> MultiOperation {
    let operation = match words.next().as_str() {
        "create" => MultiOperation::Create(create(&mut words)),
        "delete" => MultiOperation::Delete { path: words.next(), version: version(&mut words) },
        "set" => {
            let path = words.next();
            MultiOperation::SetData { path, data: data(&mut words), version: version(&mut words) }
        }
        "check" => MultiOperation::Check { path: words.next(), version: version(&mut words) },
        "guard" => MultiOperation::Guard(guard(&mut words)),
        verb => panic!("unknown multi operation: {verb}"),
    };
    words.finish();
    operation
}

fn guard(words: &mut Words) -> Guard {
    let (kind, path) = (words.next(), words.next());
    let mut zxid = |name| Zxid(words.number(name).unwrap_or_else(|| panic!("guard {kind} needs {name}=")));
    match kind.as_str() {
        "lock" => Guard::Lock { token: zxid("token"), path },
        "modified" => Guard::Modified { zxid: zxid("zxid"), path },
        "created" => Guard::Created { zxid: zxid("zxid"), path },
        "absent" => Guard::Absent { path },
        _ => panic!("unknown guard kind: {kind}"),
    }
}

fn create(words: &mut Words) -> Create {
    let path = words.next();
    Create { path, data: data(words), acl: acl(words), mode: mode(words) }
}

fn mode(words: &mut Words) -> CreateMode {
    let ttl_ms = words.number("ttl");
    let (ephemeral, sequential) = (words.flag("eph"), words.flag("seq"));
    let container = words.flag("container");
    match (ttl_ms, ephemeral, sequential, container) {
        (None, false, false, false) => CreateMode::Persistent,
        (None, false, true, false) => CreateMode::PersistentSequential,
        (None, true, false, false) => CreateMode::Ephemeral,
        (None, true, true, false) => CreateMode::EphemeralSequential,
        (None, false, false, true) => CreateMode::Container,
        (Some(ttl_ms), false, false, false) => CreateMode::Ttl { ttl_ms },
        (Some(ttl_ms), false, true, false) => CreateMode::TtlSequential { ttl_ms },
        _ => panic!("invalid combination of ttl=, eph, seq and container"),
    }
}

/// Parses a node's data: `data=x`, `size=1000` or `null`. Defaults to empty data.
fn data(words: &mut Words) -> Option<Bytes> {
    if words.flag("null") {
        return None;
    }
    if let Some(size) = words.number("size") {
        return Some(vec![b'x'; size].into());
    }
    Some(words.option("data").unwrap_or_default().into())
}

fn version(words: &mut Words) -> i32 {
    words.number("version").unwrap_or(-1)
}

/// Parses an ACL: `acl=world:anyone:r,digest:bob:hash:cdrwa` or `acl=none`. Defaults to the open ACL.
fn acl(words: &mut Words) -> Vec<AclEntry> {
    match words.option("acl") {
        None => AclEntry::open(),
        Some(list) if list == "none" => Vec::new(),
        Some(list) => list.split(',').map(entry).collect(),
    }
}

fn entry(text: &str) -> AclEntry {
    let (who, permissions) = text.rsplit_once(':').expect("an ACL entry is scheme:id:permissions");
    let (scheme, id) = who.split_once(':').expect("an ACL entry is scheme:id:permissions");
    let permissions = permissions.parse().expect("ACL permissions are letters from cdrwa");
    AclEntry { permissions, scheme: scheme.into(), id: id.into() }
}
