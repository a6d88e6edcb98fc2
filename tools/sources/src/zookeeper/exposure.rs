//! Warns of a node through which any client can add an address to a service.
//!
//! ACLs are not inherited, and Curator creates each node with an open one. So a protected path proves nothing about the
//! nodes below it. This check runs beside the follower, and delays no instance.

use std::collections::BTreeSet;

use futures_util::stream::{self, Stream};
use quorate::{Client, Consistency, ErrorKind, Permissions, Result, Zxid};
use quorate_core::tree::path::join;
use tokio::time::sleep;

use super::ZooKeeper;
use crate::registry::children;

/// Identifies one ACL by its node's path, `czxid` and `aversion`.
type AclVersion = (String, Zxid, i32);

struct Exposure {
    client: Client,
    settings: ZooKeeper,
    /// The instances' ACLs that the last complete check has found closed, and that need not be read again.
    closed: BTreeSet<AclVersion>,
    last_warning: Option<String>,
}

/// Checks the nodes at each scan, and yields a warning whenever it differs from the last one.
pub(super) fn warnings(client: Client, settings: ZooKeeper) -> impl Stream<Item = String> {
    let exposure = Exposure { client, settings, closed: BTreeSet::new(), last_warning: None };
    stream::unfold(exposure, |mut exposure| async move { Some((exposure.next().await, exposure)) })
}

impl Exposure {
    async fn next(&mut self) -> String {
        loop {
            // The follower reports failures.
            if let Ok(warning) = self.check().await
                && warning != self.last_warning
            {
                self.last_warning.clone_from(&warning);
                if let Some(warning) = warning {
                    return warning;
                }
            }
            sleep(self.settings.rescan_interval).await;
        }
    }

    async fn check(&mut self) -> Result<Option<String>> {
        self.client = self.client.ensure_session().await?;
        let path = self.settings.path.clone();
        if self.client.exists(&path).consistency(Consistency::Session).await?.is_none() {
            return Ok(Some(format!("{path} does not exist yet, so there are no instances")));
        }
        let open_node = self.find_open_node(&path).await?;
        let namespace = &self.settings.namespace;
        Ok(open_node.map(|node| {
            format!(
                "{node} has an open ACL: unless a role's rule protects {path}, any client can attract the traffic of \
                 the namespace {namespace}"
            )
        }))
    }

    /// Returns the first node in which any client may create a service or an instance, or replace an address.
    async fn find_open_node(&mut self, root: &str) -> Result<Option<String>> {
        if self.is_open(root, Permissions::CREATE).await? {
            return Ok(Some(root.into()));
        }
        let mut closed = BTreeSet::new();
        for service in children(&self.client, root, Consistency::Session)
            .await?
            .into_iter()
            .filter(|child| child.stat.is_some())
        {
            let directory = join(root, &service.name);
            if self.is_open(&directory, Permissions::CREATE).await? {
                return Ok(Some(directory));
            }
            for node in children(&self.client, &directory, Consistency::Session).await? {
                let Some(stat) = node.stat else { continue };
                let path = join(&directory, &node.name);
                let version = (path.clone(), stat.czxid, stat.aversion);
                if !self.closed.contains(&version) && self.is_open(&path, Permissions::WRITE).await? {
                    return Ok(Some(path));
                }
                closed.insert(version);
            }
        }
        self.closed = closed;
        Ok(None)
    }

    /// Returns whether any client has `permission`, or may grant it to itself.
    async fn is_open(&self, path: &str, permission: Permissions) -> Result<bool> {
        let acl = match self.client.acl(path).await {
            Err(error) if matches!(error.kind(), ErrorKind::NoNode | ErrorKind::NoAuth) => return Ok(false),
            read => read?.0,
        };
        let is_enough =
            |granted: Permissions| granted.intersects(permission) || granted.intersects(Permissions::ADMIN);
        Ok(acl.iter().any(|entry| entry.scheme == "world" && is_enough(entry.permissions)))
    }
}
