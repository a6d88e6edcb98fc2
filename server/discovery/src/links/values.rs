//! Mirrors configuration values, with their revisions, to linked clusters. The mirrored copies are read-only.
//!
//! ```text
//!   exporter  /quorate/config-exports/<name>/<prefix>    cluster <name> may mirror <prefix> and <prefix>.*
//!   importer  /quorate/links/<link>/values/<value>       the source cluster and zxid of a mirrored value
//! ```

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::future::join_all;
use quorate_coordination::exports::{CONFIGURATION_EXPORTS as EXPORTS, is_under};
use quorate_core::access::acl::{AclEntry, Identity};
use quorate_core::access::roles::Role;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::operations::command::{MultiOperation, Operation};
use quorate_core::operations::reply::{Child, ReadResult, children_or_empty};
use quorate_core::operations::request::{ChildFields, ReadRequest};
use quorate_core::registry::configuration::{self, MirrorStep, ROOT};
use quorate_core::registry::names::check_label;
use quorate_core::state::{Caller, State};
use quorate_core::tree::znode::CreateMode;
use quorate_proto::v1;
use tokio::time::Instant;

use super::acceptance::{Item, marker};
use super::exports::{HEARTBEAT_INTERVAL, unknown_importer};
use super::record::Link;
use super::{Links, create_readable, delete};

/// How many values are written concurrently, so that they share a sync.
const WRITES_MAX: usize = 32;

/// A configuration value with its revisions, oldest first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    /// The zxid of the value's last change.
    pub version: Zxid,
    /// The number and content of each revision.
    pub revisions: Vec<(u32, Bytes)>,
    /// Whether some clients of the exporting cluster may not read the value.
    pub is_restricted: bool,
}

impl Links {
    /// Allows the linked cluster named `to` to mirror the value `prefix` and all values named `prefix.*`.
    /// With `stop`, revokes that permission.
    ///
    /// # Errors
    /// The write fails, for example with `NoAuth` if `identities` lack permission.
    pub async fn export_values(
        &self,
        prefix: &str,
        to: &str,
        stop: bool,
        identities: &[Identity],
    ) -> Result<(), Error> {
        check_label("to", to)?;
        configuration::path(prefix)?;
        let path = format!("{EXPORTS}/{to}/{prefix}");
        if stop {
            self.revoke_export(path, identities).await?;
            return self.check_stopped(prefix, to, identities);
        }
        let above = ["/quorate".to_owned(), EXPORTS.to_owned(), format!("{EXPORTS}/{to}"), path];
        self.coordinator()
            .writes()
            .create_missing_nodes(above.map(|path| (path, CreateMode::Persistent)), identities)
            .await
    }

    /// Checks that the values under `prefix` are no longer exported to the cluster named `to`, after that
    /// export was revoked. The check is skipped if the caller may not read the values.
    ///
    /// Fails if the cluster still receives the values through a parent prefix. Also fails if the name `to`
    /// looks misspelled: nothing is exported to that cluster, but the values are exported to others.
    fn check_stopped(&self, prefix: &str, to: &str, identities: &[Identity]) -> Result<(), Error> {
        let path = configuration::path(prefix)?;
        let may_know = |state: &State| {
            state.roles_permit_read(&path, identities) || state.has_role(identities, Role::Reader)
        };
        if !self.coordinator().view().with_state(may_know) {
            return Ok(());
        }
        let exports = self.exported_values();
        let overlaps = |other: &String| is_under(prefix, other) || is_under(other, prefix);
        match exports.get(to) {
            Some(remaining) => match remaining.iter().find(|other| is_under(prefix, other)) {
                Some(parent) => {
                    let detail = format!(
                        "{prefix} is still exported to {to} as part of {parent}: stop the export of \
                         {parent} instead"
                    );
                    Err(Error::new(ErrorKind::BadArguments, detail))
                }
                None => Ok(()),
            },
            None if exports.values().flatten().any(overlaps) => Err(unknown_importer(prefix, to)),
            None => Ok(()),
        }
    }

    /// Returns the exported configuration prefixes, keyed by the name of the importing cluster.
    pub fn exported_values(&self) -> BTreeMap<String, Vec<String>> {
        let names = |path: &str| self.children(path, false).into_iter().map(|child| child.name);
        names(EXPORTS).map(|to| (to.clone(), names(&format!("{EXPORTS}/{to}")).collect())).collect()
    }

    /// Returns the names of the values exported to cluster `to`, each with the zxid of its last change.
    pub(super) fn values_for(&self, to: &str) -> BTreeMap<String, Zxid> {
        let prefixes = self.children(&format!("{EXPORTS}/{to}"), false);
        if prefixes.is_empty() {
            return BTreeMap::new();
        }
        let is_exported = |name: &str| prefixes.iter().any(|prefix| is_under(name, &prefix.name));
        let values = self.children(ROOT, false).into_iter().filter(|child| is_exported(&child.name));
        values.map(|child| (child.name, child.stat.unwrap_or_default().mzxid)).collect()
    }

    /// Reads a value and its revisions with the caller's permissions. Returns `None` if it is missing or
    /// unreadable.
    pub(super) fn value(&self, name: &str, identities: &[Identity], is_restricted: bool) -> Option<Value> {
        let path = configuration::path(name).ok()?;
        let caller = Caller { identities, session: None };
        let get = ReadRequest::Get { path: path.clone(), watch: None };
        let list = ReadRequest::list(&path, ChildFields::ALL);
        // Read the node and its children under one lock, so that they are consistent.
        let read = self
            .coordinator()
            .view()
            .with_state(|state| (state.read(&get, &caller), state.read(&list, &caller)));
        let (Ok(ReadResult::Data { stat, data }), Ok(ReadResult::Children { children, .. })) = read else {
            return None;
        };
        let revision = |child: Child| Some((configuration::parse_revision(&child.name)?, child.data?));
        // The node itself has the latest revision, even if a client has written it without adding a child.
        let latest = configuration::revision_of(stat.version);
        let earlier = children.into_iter().filter_map(revision).filter(|(revision, _)| *revision < latest);
        let revisions = earlier.chain([(latest, data.unwrap_or_default())]).collect();
        Some(Value { version: stat.mzxid, revisions, is_restricted })
    }

    /// Returns the values mirrored through `link`, each with its source cluster id and source zxid.
    pub(super) fn mirrored(&self, link: &Link) -> BTreeMap<String, (String, Zxid)> {
        let marks = self.children(&marks(link), true).into_iter();
        let mark = |child: Child| {
            let text = String::from_utf8(child.data?.into()).ok()?;
            let (cluster, version) = text.split_once(' ')?;
            Some((child.name, (cluster.to_owned(), Zxid(version.parse().ok()?))))
        };
        marks.filter_map(mark).collect()
    }

    pub(super) fn is_mirrored(&self, link: &Link, name: &str) -> bool {
        self.version(&format!("{}/{name}", marks(link))).is_some()
    }

    /// Creates or updates the local copy of a value, so that it matches the linked cluster's.
    ///
    /// # Errors
    /// `NodeExists` if a value of this name exists that was not mirrored through this link.
    pub(super) async fn mirror(
        &self,
        link: &Link,
        cluster: &str,
        name: &str,
        value: &Value,
    ) -> Result<(), Error> {
        let path = configuration::path(name)?;
        if value.revisions.is_empty() {
            return Ok(());
        }
        loop {
            let stored = self.node(&path).map(|(data, version)| (version, data.unwrap_or_default()));
            if stored.is_some() && !self.is_mirrored(link, name) {
                let detail = format!(
                    "cannot mirror configuration value {name}: a value of that name already exists; remove it with \
                     `quorate delete -r {path}`"
                );
                return Err(Error::new(ErrorKind::NodeExists, detail));
            }
            if stored.is_none() && self.version(ROOT).is_none() {
                let parents = configuration::PARENTS.map(|path| (path.to_owned(), CreateMode::Persistent));
                self.coordinator().writes().create_missing_nodes(parents, &[Identity::superuser()]).await?;
            }
            let children = self.children(&path, true);
            let children =
                children.iter().map(|child| (child.name.as_str(), child.data.as_deref().unwrap_or_default()));
            let stored = stored.as_ref().map(|(version, data)| (*version, &data[..]));
            let MirrorStep { mut operations, is_last } =
                configuration::mirror(name, &value.revisions, stored, children)?;
            let acl = self.import_acl(link, &Item::Value(name.to_owned()), value.is_restricted);
            for operation in &mut operations {
                if let MultiOperation::Create(create) = operation {
                    create.acl.clone_from(&acl);
                }
            }
            operations.extend(self.mark(link, cluster, name, if is_last { value.version } else { Zxid(0) }));
            self.coordinator().writes().write_as_superuser(Operation::Multi(operations)).await?;
            if is_last {
                return Ok(());
            }
        }
    }

    /// Removes the local copy of a value that the linked cluster has deleted or no longer exports.
    pub(super) async fn unmirror(&self, link: &Link, name: &str) -> Result<(), Error> {
        let path = configuration::path(name)?;
        let children = self.children(&path, false);
        let children = children.iter().map(|child| child.name.as_str());
        let mut operations = configuration::remove(name, self.version(&path), children)?;
        operations.push(delete(format!("{}/{name}", marks(link))));
        self.coordinator().writes().write_as_superuser(Operation::Multi(operations)).await
    }

    /// Makes the local copies of the configuration values mirrored through `link` writable, so that this
    /// cluster owns them once the link is removed. A copy stays inaccessible if the exporting cluster
    /// restricted who may read the value.
    pub(super) async fn release_mirrored_values(&self, link: &Link) -> Result<(), Error> {
        for name in self.mirrored(link).into_keys() {
            let path = configuration::path(&name)?;
            if self.acl(&path) == Some(vec![marker(link)]) {
                continue;
            }
            let revisions =
                self.children(&path, false).into_iter().map(|child| format!("{path}/{}", child.name));
            for path in revisions.chain([path.clone()]).collect::<Vec<_>>() {
                self.set_acl(path, AclEntry::open()).await?;
            }
        }
        Ok(())
    }

    /// Returns the operations that record a mirrored value's source cluster and zxid.
    fn mark(&self, link: &Link, cluster: &str, name: &str, version: Zxid) -> Vec<MultiOperation> {
        let (above, text) = (marks(link), format!("{cluster} {}", version.0));
        let path = format!("{above}/{name}");
        if self.version(&path).is_some() {
            return vec![MultiOperation::SetData { path, data: Some(text.into()), version: -1 }];
        }
        let above = self.version(&above).is_none().then(|| create_readable(above, Bytes::new()));
        above.into_iter().chain([create_readable(path, text.into())]).collect()
    }

    pub(super) fn children(&self, path: &str, with_data: bool) -> Vec<Child> {
        let list = ReadRequest::list(path, ChildFields { with_stat: true, with_data });
        children_or_empty(self.coordinator().system().read_as_superuser(&list)).unwrap_or_default()
    }

    /// Returns a node's version, or `None` if the node does not exist.
    fn version(&self, path: &str) -> Option<i32> {
        self.node(path).map(|(_, version)| version)
    }
}

fn marks(link: &Link) -> String {
    format!("{}/values", link.path())
}

/// The state of configuration mirroring for one stream from a linked cluster.
#[derive(Debug, Default)]
pub(super) struct Mirroring {
    /// The names of the values received during the initial sync. When the sync completes, any mirrored value
    /// not in this set is removed.
    synced: BTreeSet<String>,
    is_complete: bool,
    /// The changes that have not been written yet. `None` is a removal.
    waiting: BTreeMap<String, Option<Value>>,
    round: Option<Round>,
    /// The waiting values whose name a local value has, each with the remedy.
    conflicts: BTreeMap<String, String>,
    /// Values from a cluster that the link pointed to before it was replaced. They may be the last copies.
    orphans: BTreeSet<String>,
}

/// One pass over the waiting changes. On a slow disk it spans many messages, whose services do not wait for it.
#[derive(Debug)]
struct Round {
    began: Instant,
    /// The time up to which the round makes the values current, unless it began during the initial sync.
    current_at: Option<Instant>,
    left: std::vec::IntoIter<String>,
}

impl Mirroring {
    /// Takes the configuration changes out of `message`. `ancestors` are the linked cluster's ids from before its
    /// restores.
    pub(super) fn receive(
        &mut self,
        links: &Links,
        link: &Link,
        message: &mut v1::FollowResponse,
        ancestors: &[String],
    ) {
        for exported in std::mem::take(&mut message.values) {
            let v1::ValueVersion { name, version, .. } = exported.value.unwrap_or_default();
            self.orphans.remove(&name);
            if !self.is_complete {
                self.synced.insert(name.clone());
            }
            if !exported.unchanged {
                let revisions = exported
                    .revisions
                    .into_iter()
                    .map(|received| (received.revision, received.data))
                    .collect();
                self.waiting.insert(
                    name,
                    Some(Value { version: Zxid(version), revisions, is_restricted: exported.restricted }),
                );
            } else if let Some(Some(value)) = self.waiting.get_mut(&name) {
                value.is_restricted = exported.restricted;
            }
        }
        let mut gone = std::mem::take(&mut message.removed_values);
        if message.complete && !self.is_complete {
            self.is_complete = true;
            for (name, (source, _)) in
                links.mirrored(link).into_iter().filter(|(name, _)| !self.synced.contains(name))
            {
                match source == message.cluster_id
                    || message.former_cluster_ids.contains(&source)
                    || ancestors.contains(&source)
                {
                    true => gone.push(name),
                    false => _ = self.orphans.insert(name),
                }
            }
            self.synced.clear();
        }
        self.waiting.extend(gone.into_iter().map(|name| (name, None)));
    }

    /// Returns when the unfinished round began, if there is one.
    pub(super) fn writing_since(&self) -> Option<Instant> {
        self.round.as_ref().map(|round| round.began)
    }

    /// Writes the changes that were received up to `current_at`, until the next message is due. If that ends a
    /// round, returns the time up to which the values are current.
    ///
    /// # Errors
    /// The same as [`Writes::write`](quorate_coordination::Writes::write).
    pub(super) async fn write(
        &mut self,
        links: &Links,
        link: &Link,
        cluster: &str,
        current_at: Instant,
    ) -> Result<Option<Instant>, Error> {
        let began = Instant::now();
        let round = self.round.get_or_insert_with(|| Round {
            began,
            current_at: self.is_complete.then_some(current_at),
            left: Vec::from_iter(self.waiting.keys().cloned()).into_iter(),
        });
        while round.left.len() > 0 && began.elapsed() < HEARTBEAT_INTERVAL {
            // The first write also creates the parent of the marks.
            let count = if links.version(&marks(link)).is_some() { WRITES_MAX } else { 1 };
            let batch: Vec<_> =
                round.left.by_ref().take(count).filter_map(|name| self.waiting.remove_entry(&name)).collect();
            let writes = batch.into_iter().map(|(name, change)| async move {
                let result = match &change {
                    Some(value) => links.mirror(link, cluster, &name, value).await,
                    None if links.is_mirrored(link, &name) => links.unmirror(link, &name).await,
                    None => Ok(()),
                };
                (name, change, result)
            });
            for (name, change, result) in join_all(writes).await {
                self.conflicts.remove(&name);
                match result {
                    Err(error) if error.kind == ErrorKind::NodeExists => {
                        self.conflicts.insert(name.clone(), error.detail);
                        self.waiting.insert(name, change);
                    }
                    result => result?,
                }
            }
        }
        self.orphans.retain(|name| links.is_mirrored(link, name));
        Ok(self.round.take_if(|round| round.left.len() == 0).and_then(|round| round.current_at))
    }

    /// Returns a problem that an operator must resolve.
    pub(super) fn problem(&self, link: &Link) -> Option<String> {
        self.conflicts.values().next().cloned().or_else(|| {
            Some(format!(
                "values from the cluster that this link pointed to before are kept but no longer updated ({} in all, \
                 such as {}); put and export them in the linked cluster, or make them local with: quorate link remove {}",
                self.orphans.len(), self.orphans.first()?, link.name
            ))
        })
    }
}
