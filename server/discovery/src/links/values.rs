//! Configuration that a linked cluster mirrors: read-only there, with its revisions.
//!
//! ```text
//!   here   /quorate/config-exports/<name>/<prefix>    the cluster that links itself as <name> mirrors <prefix> and <prefix>.*
//!   there  /quorate/links/<link>/values/<value>       which value came by the link, of which cluster and transaction
//! ```
//!
//! A value's revision follows from its node's version, so a mirrored node is set as often as the other one was.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_core::acl::{AclEntry, Identity};
use quorate_core::command::{MultiOperation, Operation};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::registry::configuration::{self, ROOT};
use quorate_core::registry::names::check_label;
use quorate_core::reply::{Child, ReadResult};
use quorate_core::request::ReadRequest;
use quorate_core::state::Caller;
use quorate_core::znode::CreateMode;
use quorate_proto::v1;

use super::record::Link;
use super::{Links, create_readable, delete};

/// What others may mirror is below.
const EXPORTS: &str = "/quorate/config-exports";
/// A transaction sets a value so often at most.
const SETS_MAX: i32 = 5_000;

/// A value with its revisions, the latest last.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    /// The transaction that set it.
    pub version: Zxid,
    /// Numbers and contents.
    pub revisions: Vec<(u32, Bytes)>,
}

impl Links {
    /// Lets the cluster that links itself as `to` mirror the values with this name or below it, or no longer.
    ///
    /// # Errors
    /// Those of any write, as this caller.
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
            return self.withdraw(path, identities).await;
        }
        let above = ["/quorate".to_owned(), EXPORTS.to_owned(), format!("{EXPORTS}/{to}"), path];
        self.coordinator.make_nodes(above.map(|path| (path, CreateMode::Persistent)), identities).await
    }

    /// What each linked cluster may mirror, by its name.
    pub fn exported_values(&self) -> BTreeMap<String, Vec<String>> {
        let names = |path: &str| self.children(path, false).into_iter().map(|child| child.name);
        names(EXPORTS).map(|to| (to.clone(), names(&format!("{EXPORTS}/{to}")).collect())).collect()
    }

    /// The values that a linked cluster may mirror, each with the transaction that set it.
    pub(super) fn values_for(&self, to: &str) -> BTreeMap<String, Zxid> {
        let prefixes = self.children(&format!("{EXPORTS}/{to}"), false);
        if prefixes.is_empty() {
            return BTreeMap::new();
        }
        let is_exported = |name: &str| {
            prefixes.iter().any(|prefix| {
                name.strip_prefix(&prefix.name).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
            })
        };
        let values = self.children(ROOT, false).into_iter().filter(|child| is_exported(&child.name));
        values.map(|child| (child.name, child.stat.unwrap_or_default().mzxid)).collect()
    }

    /// A value as this caller may see it.
    pub(super) fn value(&self, name: &str, identities: &[Identity]) -> Option<Value> {
        let path = configuration::path(name).ok()?;
        let caller = Caller { identities, session: None };
        let (get, list) = (ReadRequest::Get { path: path.clone(), watch: None }, list(&path, true));
        // Both at one moment.
        let read = self
            .coordinator
            .local()
            .with_state(|state| (state.read(&get, &caller), state.read(&list, &caller)));
        let (Ok(ReadResult::Data { stat, .. }), Ok(ReadResult::Children { children, .. })) = read else {
            return None;
        };
        let revision = |child: Child| Some((child.name.parse().ok()?, child.data?));
        let revisions: Vec<_> = children.into_iter().filter_map(revision).collect();
        (!revisions.is_empty()).then_some(Value { version: stat.mzxid, revisions })
    }

    /// The values that came by a link: of which cluster, and of which of its transactions.
    pub(super) fn mirrored(&self, link: &Link) -> BTreeMap<String, (String, Zxid)> {
        let marks = self.children(&marks(link), true).into_iter();
        let mark = |child: Child| {
            let text = String::from_utf8(child.data?.into()).ok()?;
            let (cluster, version) = text.split_once(' ')?;
            Some((child.name, (cluster.to_owned(), Zxid(version.parse().ok()?))))
        };
        marks.filter_map(mark).collect()
    }

    fn is_mirrored(&self, link: &Link, name: &str) -> bool {
        self.version(&format!("{}/{name}", marks(link))).is_some()
    }

    /// Lets a value stand here as it stands in the other cluster.
    ///
    /// # Errors
    /// `NodeExists` if there is a value of this name that did not come by the link.
    pub(super) async fn mirror(
        &self,
        link: &Link,
        cluster: &str,
        name: &str,
        value: &Value,
    ) -> Result<(), Error> {
        let path = configuration::path(name)?;
        let is_marked = self.is_mirrored(link, name);
        let Some((last, contents)) = value.revisions.last() else { return Ok(()) };
        let wanted = i32::try_from(*last).unwrap_or(i32::MAX) - 1;
        loop {
            let standing = self.version(&path);
            if standing.is_some() && !is_marked {
                let detail = format!(
                    "there is a configuration value {name} here that is not the other cluster's: quorate delete -r {path} makes \
                     room for that"
                );
                return Err(Error::new(ErrorKind::NodeExists, detail));
            }
            let mut operations = Vec::new();
            let mut kept: BTreeSet<String> =
                self.children(&path, false).into_iter().map(|child| child.name).collect();
            // The other cluster went back to a backup: its revisions begin earlier.
            let mut version = standing.filter(|version| *version <= wanted);
            if standing.is_some() && version.is_none() {
                operations.extend(kept.iter().map(|revision| delete(format!("{path}/{revision}"))));
                operations.push(delete(path.clone()));
                kept.clear();
            }
            if version.is_none() {
                if self.version(ROOT).is_none() {
                    let parents = ["/quorate", ROOT].map(|path| (path.to_owned(), CreateMode::Persistent));
                    self.coordinator.make_nodes(parents, &[Identity::superuser()]).await?;
                }
                operations.push(create_readable(path.clone(), contents.clone()));
                version = Some(0);
            }
            let now = version.unwrap_or(0);
            let next = wanted.min(now.saturating_add(SETS_MAX));
            for step in now..next {
                // Only the last one is seen.
                let data = (step + 1 == next).then(|| contents.clone());
                operations.push(MultiOperation::SetData { path: path.clone(), data, version: -1 });
            }
            let revisions: BTreeMap<String, &Bytes> =
                value.revisions.iter().map(|(number, data)| (format!("{number:010}"), data)).collect();
            let over = kept.iter().filter(|name| !revisions.contains_key(*name));
            operations.extend(over.map(|revision| delete(format!("{path}/{revision}"))));
            let missing = revisions.iter().filter(|(name, _)| !kept.contains(*name));
            operations.extend(
                missing.map(|(name, data)| create_readable(format!("{path}/{name}"), Bytes::clone(data))),
            );
            operations.extend(self.mark(link, cluster, name, value.version));
            self.coordinator
                .write(vec![Identity::superuser()], Operation::Multi(operations), None)
                .await?
                .result?;
            if next == wanted {
                return Ok(());
            }
        }
    }

    /// Removes a value that the other cluster has or shows no more.
    pub(super) async fn unmirror(&self, link: &Link, name: &str) -> Result<(), Error> {
        let path = configuration::path(name)?;
        let revisions =
            self.children(&path, false).into_iter().map(|child| delete(format!("{path}/{}", child.name)));
        let standing = self.version(&path).map(|_| delete(path.clone()));
        let operations =
            revisions.chain(standing).chain([delete(format!("{}/{name}", marks(link)))]).collect();
        self.coordinator
            .write(vec![Identity::superuser()], Operation::Multi(operations), None)
            .await?
            .result?;
        Ok(())
    }

    /// Leaves the values of a link that goes to this cluster, which may change them from now on.
    pub(super) async fn keep_values(&self, link: &Link) -> Result<(), Error> {
        for name in self.mirrored(link).into_keys() {
            let path = configuration::path(&name)?;
            let revisions =
                self.children(&path, false).into_iter().map(|child| format!("{path}/{}", child.name));
            for path in revisions.chain([path.clone()]).collect::<Vec<_>>() {
                let open = Operation::SetAcl { path, acl: AclEntry::open(), version: -1 };
                match self.coordinator.write(vec![Identity::superuser()], open, None).await?.result {
                    Err(error) if error.kind != ErrorKind::NoNode => return Err(error),
                    _ => {}
                }
            }
        }
        Ok(())
    }

    /// Notes that a value came by a link.
    fn mark(&self, link: &Link, cluster: &str, name: &str, version: Zxid) -> Vec<MultiOperation> {
        let (above, text) = (marks(link), format!("{cluster} {}", version.0));
        let path = format!("{above}/{name}");
        if self.version(&path).is_some() {
            return vec![MultiOperation::SetData { path, data: Some(text.into()), version: -1 }];
        }
        let above = self.version(&above).is_none().then(|| create_readable(above, Bytes::new()));
        above.into_iter().chain([create_readable(path, text.into())]).collect()
    }

    fn children(&self, path: &str, with_data: bool) -> Vec<Child> {
        match self.coordinator.peek(&list(path, with_data)) {
            Ok(ReadResult::Children { children, .. }) => children,
            _ => Vec::new(),
        }
    }

    /// A node's version, if it is there.
    fn version(&self, path: &str) -> Option<i32> {
        match self.coordinator.peek(&ReadRequest::Exists { path: path.into(), watch: None }) {
            Ok(ReadResult::Exists(stat)) => Some(stat.version),
            _ => None,
        }
    }
}

fn marks(link: &Link) -> String {
    format!("{}/values", link.path())
}

fn list(path: &str, with_data: bool) -> ReadRequest {
    ReadRequest::List { path: path.into(), after: None, limit: 0, with_stat: true, with_data, watch: None }
}

/// What a conversation with the other cluster has said of its values.
#[derive(Debug, Default)]
pub(super) struct Mirroring {
    /// All values that it has named. Once it has named all, what is not among them is no longer for this cluster.
    named: BTreeSet<String>,
    is_complete: bool,
    /// Values that could not stand here yet.
    waiting: BTreeMap<String, Value>,
}

impl Mirroring {
    /// Takes in what a message says of values. Gives the first problem that somebody has to solve here.
    ///
    /// # Errors
    /// As any write's.
    pub(super) async fn take_in(
        &mut self,
        links: &Links,
        link: &Link,
        message: &mut v1::FollowResponse,
    ) -> Result<Option<String>, Error> {
        for exported in std::mem::take(&mut message.values) {
            let v1::ValueVersion { name, version } = exported.value.unwrap_or_default();
            if !self.is_complete {
                self.named.insert(name.clone());
            }
            if !exported.unchanged {
                let revisions =
                    exported.revisions.into_iter().map(|told| (told.revision, told.data)).collect();
                self.waiting.insert(name, Value { version: Zxid(version), revisions });
            }
        }
        let mut gone = std::mem::take(&mut message.removed_values);
        if message.complete && !self.is_complete {
            self.is_complete = true;
            let known = links.mirrored(link).into_keys();
            gone.extend(known.filter(|name| !self.named.contains(name)));
            self.named.clear();
        }
        for name in gone {
            self.waiting.remove(&name);
            if links.is_mirrored(link, &name) {
                links.unmirror(link, &name).await?;
            }
        }
        let mut problem = None;
        for (name, value) in std::mem::take(&mut self.waiting) {
            match links.mirror(link, &message.cluster_id, &name, &value).await {
                Ok(()) => {}
                Err(error) if error.kind == ErrorKind::NodeExists => {
                    problem.get_or_insert(error.detail);
                    self.waiting.insert(name, value);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(problem)
    }
}
