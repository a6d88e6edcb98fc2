//! One node of a subtree file.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use quorate_core::access::acl::{AclEntry, Permissions};
use quorate_core::cluster::version::NEWEST_VERSION;
use quorate_core::id::{Timestamp, Zxid};
use quorate_core::operations::bulk::{NodeImage, NodeKind};
use quorate_core::tree::path;
use quorate_core::tree::znode::LOCK_TTL_MS;
use serde::{Deserialize, Deserializer, Serialize};

use crate::Node;
use crate::node::kind_without_versions;
use crate::tree::{absolute, relative};

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a node, such as {\"path\": \"/a\", \"value\": \"1\"}")]
pub(super) struct Entry {
    /// The path relative to the subtree's root, such as `/a/b`. Empty for the root itself.
    path: String,
    /// The data if it is UTF-8, or null. An entry without data keeps that of an existing node.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    value: Option<Option<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    acl: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    kind: Option<Kind>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    stat: Option<Counters>,
    /// Whether the export could not read the node, so that its subtree is unknown.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    denied: bool,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Kind {
    Persistent,
    Container,
    Ttl,
    Lock,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Counters {
    version: i32,
    aversion: i32,
    sequence: i32,
    czxid: u64,
    mzxid: u64,
    pzxid: u64,
    ctime_ms: i64,
    mtime_ms: i64,
}

/// Tells a field that is null from one that is absent.
fn present<'de, D: Deserializer<'de>>(field: D) -> Result<Option<Option<String>>, D::Error> {
    Option::deserialize(field).map(Some)
}

/// Returns an ACL entry as `scheme:id:permissions`.
pub fn acl_text(entry: &AclEntry) -> String {
    format!("{}:{}:{}", entry.scheme, entry.id, entry.permissions)
}

/// Describes a kind of node.
pub fn kind_text(kind: NodeKind) -> String {
    match kind {
        NodeKind::Persistent => "persistent".into(),
        NodeKind::Ephemeral(_) => "ephemeral".into(),
        NodeKind::Container => "container".into(),
        NodeKind::Ttl(LOCK_TTL_MS) => "lock".into(),
        NodeKind::Ttl(ttl_ms) => format!("ttl {ttl_ms} ms"),
    }
}

fn parse_acl(text: &str) -> Result<AclEntry, String> {
    let parts = text.split_once(':').and_then(|(scheme, rest)| Some((scheme, rest.rsplit_once(':')?)));
    let Some((scheme, (id, letters))) = parts else {
        return Err(format!("the ACL entry \"{text:.200}\" is not SCHEME:ID:PERMISSIONS"));
    };
    let permissions = if letters.is_empty() { Permissions::default() } else { letters.parse()? };
    Ok(AclEntry { permissions, scheme: scheme.into(), id: id.into() })
}

impl Entry {
    /// Describes a node of the subtree at `top`.
    pub fn new(top: &str, node: &Node, with_counters: bool) -> Entry {
        let (image, path) = (&node.image, relative(top, node.path()).to_owned());
        if node.is_denied {
            return Entry { path, denied: true, ..Entry::default() };
        }
        let (value, base64) = match image.data.as_deref().map(|data| str::from_utf8(data).map_err(|_| data)) {
            None => (Some(None), None),
            Some(Ok(text)) => (Some(Some(text.to_owned())), None),
            Some(Err(data)) => (None, Some(BASE64_STANDARD.encode(data))),
        };
        let (kind, ttl_ms) = match if with_counters { image.kind } else { kind_without_versions(image) } {
            NodeKind::Persistent | NodeKind::Ephemeral(_) => (None, None),
            NodeKind::Container => (Some(Kind::Container), None),
            NodeKind::Ttl(LOCK_TTL_MS) => (Some(Kind::Lock), None),
            NodeKind::Ttl(ttl_ms) => (Some(Kind::Ttl), Some(ttl_ms)),
        };
        let stat = (with_counters && node.has_counters).then_some(Counters {
            version: image.version,
            aversion: image.aversion,
            sequence: image.sequence,
            czxid: image.czxid.0,
            mzxid: image.mzxid.0,
            pzxid: image.pzxid.0,
            ctime_ms: image.ctime.0,
            mtime_ms: image.mtime.0,
        });
        let acl = node.has_acl.then(|| image.acl.iter().map(acl_text).collect());
        Entry { path, value, base64, acl, kind, ttl_ms, stat, denied: false }
    }

    /// Converts the entry into a node of the subtree at `top`. `has_kinds` tells whether an entry without a kind
    /// is known to be persistent.
    pub fn into_node(self, top: &str, has_kinds: bool) -> Result<Node, String> {
        if self.path == "/" || !(self.path.is_empty() || self.path.starts_with('/')) {
            return Err(format!(
                "invalid path \"{:.200}\": it must be empty for the subtree's root, or a slash and a name",
                self.path
            ));
        }
        let path = absolute(top, &self.path);
        path::validate(&path).map_err(|error| error.detail)?;
        if self.denied {
            return Ok(Node::denied(path));
        }
        let has_data = self.value.is_some() || self.base64.is_some();
        let data = match (self.value, self.base64) {
            (Some(Some(_)), Some(_)) => {
                return Err("the node has both `value` and `base64`: specify only one".into());
            }
            (_, Some(coded)) => Some(
                BASE64_STANDARD.decode(coded).map_err(|error| format!("invalid base64: {error}"))?.into(),
            ),
            (Some(text), None) => text.map(Bytes::from),
            (None, None) => Some(Bytes::new()),
        };
        let kind = match (self.kind, self.ttl_ms) {
            (None | Some(Kind::Persistent), None) => NodeKind::Persistent,
            (Some(Kind::Container), None) => NodeKind::Container,
            (Some(Kind::Lock), None) => NodeKind::Ttl(LOCK_TTL_MS),
            (Some(Kind::Ttl), Some(ttl_ms)) => NodeKind::Ttl(ttl_ms),
            _ => return Err("`ttl_ms` and the kind `ttl` must be given together".into()),
        };
        let (has_acl, has_counters) = (self.acl.is_some(), self.stat.is_some());
        let parse = |acl: Vec<String>| acl.iter().map(|text| parse_acl(text)).collect::<Result<_, _>>();
        let acl = self.acl.map_or_else(|| Ok(AclEntry::open()), parse)?;
        let mut image = NodeImage { path, data, acl, kind, ..NodeImage::default() };
        if let Some(stat) = self.stat {
            (image.version, image.aversion, image.sequence) = (stat.version, stat.aversion, stat.sequence);
            (image.czxid, image.mzxid, image.pzxid) = (Zxid(stat.czxid), Zxid(stat.mzxid), Zxid(stat.pzxid));
            (image.ctime, image.mtime) = (Timestamp(stat.ctime_ms), Timestamp(stat.mtime_ms));
        }
        // No copy writes this node, but the console used to export it.
        if image.path != path::CONFIG_PATH {
            image.validate(NEWEST_VERSION).map_err(|error| error.detail)?;
        }
        let has_kind = has_kinds || self.kind.is_some();
        Ok(Node { image, has_data, has_acl, has_kind, has_counters, is_denied: false, line: None })
    }
}
