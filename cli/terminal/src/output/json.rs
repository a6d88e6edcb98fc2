//! Shared parts of the JSON output. Field names are stable across releases.
//!
//! - times are milliseconds since the Unix epoch; zxids and versions are numbers;
//! - session ids are strings ("0x…"), because many JSON readers cannot keep all 64 bits;
//! - data is `data` if it is UTF-8, otherwise `data_base64`; both are absent if the data is null.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use quorate_core::access::acl::AclEntry;
use quorate_core::tree::znode::Stat;
use serde::Serialize;

/// A node's metadata.
#[derive(Clone, Debug, Serialize)]
pub struct StatJson {
    pub czxid: u64,
    pub mzxid: u64,
    pub pzxid: u64,
    pub ctime: i64,
    pub mtime: i64,
    pub version: i32,
    pub cversion: i32,
    pub aversion: i32,
    pub ephemeral_owner: Option<String>,
    pub data_length: i32,
    pub num_children: i32,
}

impl From<&Stat> for StatJson {
    fn from(stat: &Stat) -> StatJson {
        StatJson {
            czxid: stat.czxid.0,
            mzxid: stat.mzxid.0,
            pzxid: stat.pzxid.0,
            ctime: stat.ctime.0,
            mtime: stat.mtime.0,
            version: stat.version,
            cversion: stat.cversion,
            aversion: stat.aversion,
            ephemeral_owner: (stat.ephemeral_owner.0 != 0).then(|| stat.ephemeral_owner.to_string()),
            data_length: stat.data_length,
            num_children: stat.num_children,
        }
    }
}

/// Node data, flattened into the enclosing JSON object.
#[derive(Clone, Debug, Default, Serialize)]
pub struct DataJson {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data_base64: Option<String>,
}

impl DataJson {
    pub fn new(data: Option<&[u8]>) -> DataJson {
        let Some(bytes) = data else { return DataJson::default() };
        match std::str::from_utf8(bytes) {
            Ok(text) => DataJson { data: Some(text.into()), data_base64: None },
            Err(_) => DataJson { data: None, data_base64: Some(STANDARD.encode(bytes)) },
        }
    }
}

/// A node that was read or written.
#[derive(Clone, Debug, Serialize)]
pub struct NodeJson {
    pub path: String,
    pub zxid: u64,
    #[serde(flatten)]
    pub data: DataJson,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stat: Option<StatJson>,
}

/// The result of an operation that returns no node, such as `delete` or `sync`.
#[derive(Clone, Debug, Serialize)]
pub struct DoneJson {
    pub path: String,
    pub zxid: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<u32>,
}

/// One ACL entry.
#[derive(Clone, Debug, Serialize)]
pub struct AclEntryJson {
    pub scheme: String,
    pub id: String,
    pub permissions: String,
}

impl From<&AclEntry> for AclEntryJson {
    fn from(entry: &AclEntry) -> AclEntryJson {
        AclEntryJson {
            scheme: entry.scheme.clone(),
            id: entry.id.clone(),
            permissions: entry.permissions.to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::id::{SessionId, Timestamp, Zxid};

    use super::*;

    fn stat() -> Stat {
        Stat {
            czxid: Zxid(1),
            mzxid: Zxid(2),
            pzxid: Zxid(3),
            ctime: Timestamp(4),
            mtime: Timestamp(5),
            version: 6,
            cversion: 7,
            aversion: 8,
            ephemeral_owner: SessionId(u64::MAX),
            data_length: 9,
            num_children: 10,
        }
    }

    fn shape(document: &impl Serialize) -> String {
        serde_json::to_string(document).expect("serializes")
    }

    #[test]
    fn node_json_is_stable() {
        let node = |data: Option<&[u8]>| NodeJson {
            path: "/a".into(),
            zxid: 11,
            data: DataJson::new(data),
            stat: Some((&stat()).into()),
        };
        let stat = concat!(
            r#""stat":{"czxid":1,"mzxid":2,"pzxid":3,"ctime":4,"mtime":5,"version":6,"cversion":7,"aversion":8,"#,
            r#""ephemeral_owner":"0xffffffffffffffff","data_length":9,"num_children":10}"#
        );
        for (data, shown) in [
            (Some(&b"x"[..]), r#""data":"x","#),
            (Some(b""), r#""data":"","#),
            (Some(b"\xff"), r#""data_base64":"/w==","#),
            (None, ""),
        ] {
            assert_eq!(shape(&node(data)), format!(r#"{{"path":"/a","zxid":11,{shown}{stat}}}"#));
        }
    }

    #[test]
    fn done_json_is_stable() {
        let done = DoneJson { path: "/a".into(), zxid: 11, count: None };
        assert_eq!(shape(&done), r#"{"path":"/a","zxid":11}"#);
        let done = DoneJson { count: Some(3), ..done };
        assert_eq!(shape(&done), r#"{"path":"/a","zxid":11,"count":3}"#);
    }

    #[test]
    fn acl_entry_json_is_stable() {
        let entry = AclEntry {
            permissions: "rw".parse().expect("permissions"),
            scheme: "digest".into(),
            id: "alice:h".into(),
        };
        assert_eq!(
            shape(&AclEntryJson::from(&entry)),
            r#"{"scheme":"digest","id":"alice:h","permissions":"rw"}"#
        );
    }
}
