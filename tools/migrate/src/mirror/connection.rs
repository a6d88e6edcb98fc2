//! Connects to a cluster with the most that the caller may do.

use quorate::admin::Admin;
use quorate_core::error::ErrorKind;
use quorate_subtree::{Tree, Walk, Writer};

use super::bulk::Bulk;
use super::quotas::Quotas;
use super::session::Session;
use crate::loader::Loader;
use crate::{Error, Result};

/// A cluster that a copy reads or writes.
pub enum Connection {
    /// Bulk requests, which keep all metadata.
    Exact(Box<Bulk>),
    /// A session, for a caller without the role admin.
    Plain(Walk<Session>),
}

impl Connection {
    /// Uses bulk requests if the cluster allows them, and opens `session` otherwise.
    pub async fn open<E: From<Error>>(
        admin: Admin,
        session: impl Future<Output = Result<quorate::Client, E>>,
    ) -> Result<Connection, E> {
        if let Some(connection) = Connection::exact(admin.duplicate()).await? {
            return Ok(connection);
        }
        Ok(Connection::Plain(Walk(Session::new(session.await?, Some(Quotas::new(admin))).await?)))
    }

    /// Connects for bulk requests. Returns `None` if the caller lacks the role admin.
    pub async fn exact(admin: Admin) -> Result<Option<Connection>> {
        match Loader::connect(admin.duplicate()).await {
            Ok(loader) => Ok(Some(Connection::Exact(Box::new(Bulk::new(loader, Quotas::new(admin)))))),
            Err(error) if error.is(ErrorKind::NoAuth) => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub fn tree(&self) -> &dyn Tree<Error> {
        match self {
            Connection::Exact(bulk) => &**bulk,
            Connection::Plain(walk) => walk,
        }
    }

    pub(super) fn writer(&self) -> &dyn Writer<Error> {
        match self {
            Connection::Exact(bulk) => &**bulk,
            Connection::Plain(Walk(session)) => session,
        }
    }

    pub(super) fn bulk(&self) -> Option<&Bulk> {
        match self {
            Connection::Exact(bulk) => Some(bulk),
            Connection::Plain(..) => None,
        }
    }
}
