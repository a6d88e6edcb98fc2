//! Connects to a cluster with the most that the caller may do.

use quorate::admin::Admin;
use quorate_core::cluster::version::{ClusterVersion, NEWEST_VERSION};
use quorate_core::error::ErrorKind;
use quorate_subtree::{Tree, Walk, Writer};

use super::bulk::Bulk;
use super::quotas::Quotas;
use super::session::Session;
use crate::loader::Loader;
use crate::{Error, Result};

/// Why an exact copy is not possible.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unsupported {
    #[error("an exact copy (with node metadata) needs cluster version 3: run `quorate cluster upgrade`")]
    ClusterVersion,
    #[error("an exact copy (with node metadata) needs the role admin")]
    Role,
}

/// A cluster that a copy reads or writes.
pub enum Connection {
    /// Bulk requests, which keep all metadata.
    Exact(Box<Bulk>),
    /// A session, and the reason why bulk requests are not possible.
    Plain(Walk<Session>, Unsupported),
}

impl Connection {
    /// Uses bulk requests if the cluster allows them, and opens `session` otherwise.
    pub async fn open<E: From<Error>>(
        admin: Admin,
        session: impl Future<Output = Result<quorate::Client, E>>,
    ) -> Result<Connection, E> {
        let reason = match Connection::exact(admin.duplicate()).await? {
            Ok(connection) => return Ok(connection),
            Err(reason) => reason,
        };
        let version = if reason == Unsupported::ClusterVersion { ClusterVersion(2) } else { NEWEST_VERSION };
        Ok(Connection::Plain(
            Walk(Session::new(session.await?, version, Some(Quotas::new(admin))).await?),
            reason,
        ))
    }

    /// Connects for bulk requests, or returns why the cluster does not allow them.
    pub async fn exact(admin: Admin) -> Result<Result<Connection, Unsupported>> {
        match Loader::connect(admin.duplicate()).await {
            Ok(loader) => Ok(Ok(Connection::Exact(Box::new(Bulk::new(loader, Quotas::new(admin)))))),
            Err(error) if error.is(ErrorKind::Unimplemented) => Ok(Err(Unsupported::ClusterVersion)),
            Err(error) if error.is(ErrorKind::NoAuth) => Ok(Err(Unsupported::Role)),
            Err(error) => Err(error),
        }
    }

    pub fn tree(&self) -> &dyn Tree<Error> {
        match self {
            Connection::Exact(bulk) => &**bulk,
            Connection::Plain(walk, _) => walk,
        }
    }

    pub(super) fn writer(&self) -> &dyn Writer<Error> {
        match self {
            Connection::Exact(bulk) => &**bulk,
            Connection::Plain(Walk(session), _) => session,
        }
    }

    pub(super) fn bulk(&self) -> Option<&Bulk> {
        match self {
            Connection::Exact(bulk) => Some(bulk),
            Connection::Plain(..) => None,
        }
    }
}
