//! Converts between the SDK's values and the classes of `quorate._types`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::PyType;
use quorate::config::Revision;
use quorate::recipes::{CacheChange, CacheUpdate, CachedNode, Item, Leader, Member};
use quorate::registry::{Entry, Shard, ShardEvent};
use quorate::{AclEntry, CreateMode, EventKind, Node, NodeEvent, SessionEvent, Stat, Value, WriteResult};

use crate::error::{Error, Result};
use crate::shards::Lease;

pub fn seconds(name: &str, value: f64) -> Result<Duration> {
    Duration::try_from_secs_f64(value).map_err(|_| {
        Error::bad_arguments(format!("{name} must be a finite number of seconds, at least 0, not {value}"))
    })
}

pub fn time_limit(timeout: Option<f64>) -> Result<Duration> {
    timeout.map_or(Ok(Duration::MAX), |timeout| seconds("timeout", timeout))
}

/// An ACL, as each entry's scheme, id and permissions.
pub type Acl = Vec<(String, String, String)>;

pub fn acl(entries: Acl) -> Result<Vec<AclEntry>> {
    let entries = entries.into_iter().map(|(scheme, id, permissions)| {
        Ok(AclEntry { scheme, id, permissions: permissions.parse().map_err(Error::bad_arguments)? })
    });
    entries.collect()
}

/// The options of a create: ephemeral, sequential, container, TTL and ACL.
#[derive(FromPyObject)]
pub struct CreateOptions(bool, bool, bool, Option<f64>, Option<Acl>);

impl CreateOptions {
    pub fn parse(self) -> Result<(CreateMode, Vec<AclEntry>)> {
        let CreateOptions(ephemeral, sequential, container, ttl, entries) = self;
        let ttl = ttl.map(|ttl| seconds("ttl", ttl)).transpose()?;
        let ttl_ms = ttl.map(|ttl| i64::try_from(ttl.as_millis()).unwrap_or(i64::MAX));
        let mode = match (ephemeral, sequential, container, ttl_ms) {
            (false, false, false, None) => CreateMode::Persistent,
            (false, true, false, None) => CreateMode::PersistentSequential,
            (true, false, false, None) => CreateMode::Ephemeral,
            (true, true, false, None) => CreateMode::EphemeralSequential,
            (false, false, true, None) => CreateMode::Container,
            (false, false, false, Some(ttl_ms)) => CreateMode::Ttl { ttl_ms },
            (false, true, false, Some(ttl_ms)) => CreateMode::TtlSequential { ttl_ms },
            _ => {
                return Err(Error::bad_arguments(
                    "ephemeral, container and ttl exclude each other, and a container is not sequential",
                ));
            }
        };
        Ok((mode, entries.map_or_else(|| Ok(AclEntry::open()), acl)?))
    }
}

/// A value of the SDK on its way to Python.
pub struct Export<T>(pub T);

pub fn export_all<T>(values: Vec<T>) -> Vec<Export<T>> {
    values.into_iter().map(Export).collect()
}

/// An instance, and the name of the port that its service's policy selects.
pub type Endpoint = (Arc<Entry>, String);

/// Calls a class of `quorate._types` with its fields in order.
macro_rules! construct {
    ($py:ident, $class:literal, $($field:expr),+) => {{
        static CLASS: PyOnceLock<Py<PyType>> = PyOnceLock::new();
        CLASS.import($py, "quorate._types", $class)?.call1(($($field,)+))
    }};
}

macro_rules! export {
    ($type:ty, |$py:ident, $value:pat_param| $convert:expr) => {
        impl<'py> IntoPyObject<'py> for Export<$type> {
            type Target = PyAny;
            type Output = Bound<'py, PyAny>;
            type Error = PyErr;

            fn into_pyobject(self, $py: Python<'py>) -> PyResult<Self::Output> {
                let $value = self.0;
                $convert
            }
        }
    };
}

export!(Stat, |py, stat| construct!(
    py,
    "Stat",
    stat.czxid.0,
    stat.mzxid.0,
    stat.pzxid.0,
    stat.ctime.0 as f64 / 1000.0,
    stat.mtime.0 as f64 / 1000.0,
    stat.version,
    stat.cversion,
    stat.aversion,
    stat.ephemeral_owner.0,
    stat.data_length,
    stat.num_children
));

export!(Node, |py, node| {
    construct!(py, "Node", node.data.as_deref().unwrap_or_default(), Export(node.stat), node.zxid.0)
});

export!(CachedNode, |py, CachedNode { data, stat }| {
    Export(Node { data, stat, zxid: stat.mzxid }).into_pyobject(py)
});

export!(CacheChange, |py, change| {
    construct!(py, "CacheChange", change.path, change.old.map(Export), change.new.map(Export))
});

export!(CacheUpdate, |py, update| construct!(py, "CacheUpdate", update.zxid.0, export_all(update.changes)));

export!(Item, |py, item| construct!(py, "Item", item.path, &item.data[..], item.token.0));

export!(Member, |py, member| {
    construct!(py, "Member", member.path, member.data.as_deref().unwrap_or_default(), member.token.0)
});

export!(Revision, |py, revision| {
    let time = revision.time.0 as f64 / 1000.0;
    construct!(py, "Revision", revision.number, &revision.data[..], revision.zxid.0, time)
});

export!(SessionEvent, |py, event| {
    construct!(py, "SessionEvent", format!("{:?}", event.state).to_lowercase(), event.session_id.0)
});

export!(ShardEvent, |py, event| {
    let kind = match event {
        ShardEvent::Acquired(_) => "acquired",
        ShardEvent::Revoked(_) => "revoked",
        _ => "lost",
    };
    construct!(py, "ShardEvent", kind, Lease::new(event.lease().clone()))
});

export!((Shard, String), |py, (shard, port)| {
    let instance = |entry: Arc<Entry>| Export((entry, port.clone()));
    let token = shard.holder.as_ref().map(|holder| holder.token.0);
    let holder = shard.holder.and_then(|holder| holder.entry);
    construct!(py, "Shard", shard.number, holder.map(instance), token, shard.moving_to.map(instance))
});

export!(AclEntry, |py, entry| construct!(py, "Acl", entry.scheme, entry.id, entry.permissions.to_string()));

export!(Leader, |py, leader| {
    construct!(py, "Leader", leader.value.as_deref().unwrap_or_default(), leader.token.0)
});

export!(WriteResult, |py, result| match result {
    WriteResult::Created { path, .. } => path.into_bound_py_any(py),
    WriteResult::DataSet(stat) => Export(stat).into_pyobject(py),
    _ => Ok(py.None().into_bound(py)),
});

export!(NodeEvent, |py, event| {
    let data = match &event.value {
        Some(Value::Kept(data)) => Some(data.as_deref().unwrap_or_default()),
        _ => None,
    };
    let (kind, data) = match event.kind {
        EventKind::NodeCreated => ("created", data),
        EventKind::NodeDataChanged => ("changed", data),
        EventKind::NodeDeleted => ("deleted", None),
        EventKind::NodeChildrenChanged => ("children", None),
    };
    let position = (event.position.zxid.0, event.position.ordinal);
    construct!(py, "Event", kind, event.path, data, Export(event.stat), position)
});

export!(Endpoint, |py, (entry, port)| {
    let instance = &entry.instance;
    construct!(
        py,
        "Instance",
        &instance.id,
        &instance.address,
        instance.port(&port).unwrap_or(0),
        instance.endpoint(&port),
        instance.status().name(),
        instance.weight,
        &instance.version,
        &instance.locality.zone,
        &instance.ports,
        instance.tags().collect::<Vec<_>>(),
        instance.user_metadata().collect::<BTreeMap<_, _>>()
    )
});
