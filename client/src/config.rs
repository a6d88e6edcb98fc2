//! Named configuration values with their last 32 revisions, as `quorate config` and the console manage them.
//!
//! Names are cluster-wide: a client's chroot does not apply.

use bytes::Bytes;
use futures_util::{Stream, stream};
use quorate_core::error::{Error as Rejection, ErrorKind};
use quorate_core::id::{Timestamp, Zxid};
use quorate_core::operations::command::Operation;
use quorate_core::registry::configuration;
use quorate_core::tree::path::join;
use quorate_core::tree::znode::Stat;

use crate::chroot::Chroot;
use crate::client::Client;
use crate::error::{Error, Result, if_exists, rejected};
use crate::recipes::require_stat;

/// A configuration value. Returned by [`Client::config`].
///
/// Its methods fail if the session has ended, or with `NoAuth` if the client lacks a permission. A write whose
/// future is dropped may or may not be applied.
///
/// ```
/// # quorate_fake::with_client(async |client| {
/// let timeouts = client.config("billing.timeouts")?;
/// let good = timeouts.put("read: 2s").await?;
/// timeouts.put_if("read: 2ms", good).await?;
/// assert_eq!(timeouts.rollback(good).await?, 3);
/// assert_eq!(timeouts.history().await?[2].data, "read: 2s");
/// timeouts.delete().await?;
/// assert_eq!(timeouts.get().await?, None);
/// # Ok(())
/// # });
/// ```
#[derive(Clone, Debug)]
pub struct Config {
    client: Client,
    name: String,
    path: String,
}

/// One revision of a configuration value.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Revision {
    /// The revision's number, counted from 1.
    pub number: u32,
    /// The value.
    pub data: Bytes,
    /// The transaction that wrote the revision.
    pub zxid: Zxid,
    /// The time of that transaction.
    pub time: Timestamp,
}

impl Revision {
    fn new(number: u32, data: Option<Bytes>, stat: Stat) -> Revision {
        Revision { number, data: data.unwrap_or_default(), zxid: stat.mzxid, time: stat.mtime }
    }
}

impl Client {
    /// Returns the configuration value `name`, which need not exist yet.
    ///
    /// # Errors
    /// `BadArguments` or `TooLarge` unless `name` consists of DNS labels, separated by dots.
    pub fn config(&self, name: &str) -> Result<Config> {
        let path = configuration::path(name).map_err(rejected)?;
        Ok(Config { client: Client { chroot: Chroot::new("/")?, ..self.clone() }, name: name.into(), path })
    }
}

impl Config {
    /// Returns the current revision, or `None` if the value does not exist.
    pub async fn get(&self) -> Result<Option<Revision>> {
        let Some(node) = if_exists(self.client.get(&self.path).await)? else { return Ok(None) };
        Ok(Some(Revision::new(configuration::revision_of(node.stat.version), node.data, node.stat)))
    }

    /// Writes a new revision, and returns its number.
    ///
    /// # Errors
    /// `TooLarge` for more than 64 KiB.
    pub async fn put(&self, data: impl Into<Bytes>) -> Result<u32> {
        self.write(data.into(), None).await
    }

    /// Like [`Config::put`], but only if `revision` is the current one. 0 means that the value must not exist.
    ///
    /// # Errors
    /// `BadVersion` if another revision is current.
    pub async fn put_if(&self, data: impl Into<Bytes>, revision: u32) -> Result<u32> {
        self.write(data.into(), Some(revision)).await
    }

    /// Returns the retained revisions, oldest first.
    pub async fn history(&self) -> Result<Vec<Revision>> {
        let list = if_exists(self.client.list(&self.path).with_stat().with_data().await)?;
        let mut revisions = Vec::new();
        for child in list.into_iter().flat_map(|list| list.children) {
            if let Some(number) = configuration::parse_revision(&child.name) {
                let stat = require_stat(&join(&self.path, &child.name), child.stat)?;
                revisions.push(Revision::new(number, child.data, stat));
            }
        }
        Ok(revisions)
    }

    /// Writes the data of an earlier revision as a new revision, and returns the new number.
    ///
    /// # Errors
    /// `NoNode` if `revision` is not retained.
    pub async fn rollback(&self, revision: u32) -> Result<u32> {
        let path = configuration::revision_path(&self.name, revision).map_err(rejected)?;
        let Some(node) = if_exists(self.client.get(&path).await)? else {
            let detail = format!("{} has no revision {revision}", self.name);
            return Err(rejected(Rejection::new(ErrorKind::NoNode, detail)));
        };
        self.put(node.data.unwrap_or_default()).await
    }

    /// Deletes the value with all its revisions. The next write has the revision 1.
    ///
    /// # Errors
    /// `NoNode` if the value does not exist.
    pub async fn delete(&self) -> Result<()> {
        self.client.delete_recursive(&self.path).await.map(drop)
    }

    /// Returns a stream of the current revision and later ones, which ends with its first error. It may skip a
    /// revision that is soon replaced.
    pub async fn watch(&self) -> Result<impl Stream<Item = Result<Option<Revision>>> + Unpin + use<>> {
        let start = (self.clone(), self.client.watch(&self.path).await?, None);
        Ok(Box::pin(stream::try_unfold(start, |(config, mut watch, last)| async move {
            loop {
                let current = config.get().await?;
                if last.as_ref() != Some(&current) {
                    return Ok(Some((current.clone(), (config, watch, Some(current)))));
                }
                watch.next().await.unwrap_or(Err(Error::Closed))?;
            }
        })))
    }

    async fn write(&self, data: Bytes, expected: Option<u32>) -> Result<u32> {
        let mut last_conflict = None;
        loop {
            let list = if_exists(self.client.list(&self.path).await)?;
            let stat = list.as_ref().map(|list| list.stat);
            // If no other client has written, the same conflict would recur.
            if let Some((_, error)) = last_conflict.take().filter(|(before, _)| *before == stat) {
                return Err(error);
            }
            let version = stat.map(|stat| stat.version);
            let current = version.map_or(0, configuration::revision_of);
            if let Some(expected) = expected.filter(|expected| *expected != current) {
                let detail = format!("{} is at revision {current}, not {expected}", self.name);
                return Err(rejected(Rejection::new(ErrorKind::BadVersion, detail)));
            }
            let retained: Vec<&str> = list.iter().flat_map(|list| list.names()).collect();
            let (revision, operations) =
                configuration::put(&self.name, data.clone(), version, retained).map_err(rejected)?;
            let Err(error) =
                self.client.write(Operation::Multi(operations), |response, _| response.map(drop)).await
            else {
                return Ok(revision);
            };
            match error.kind() {
                ErrorKind::NoNode if stat.is_none() => self.client.ensure_path(configuration::ROOT).await?,
                ErrorKind::BadVersion | ErrorKind::NodeExists | ErrorKind::NoNode => {
                    last_conflict = Some((stat, error))
                }
                _ => return Err(error),
            }
        }
    }
}
