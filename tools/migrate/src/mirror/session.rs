//! A cluster as any client reads and writes it: in a session, subject to ACLs, roles and quotas.

use std::future::IntoFuture;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quorate::{Client, ErrorKind, Transaction};
use quorate_core::operations::bulk::NodeImage;
use quorate_core::operations::command::{Create, Guard, MultiOperation, Operation};
use quorate_subtree::{BatchLimits, Mode, Node, Outcome, Quota, Reader, Writer};

use super::quotas::Quotas;
use crate::{Error, Result};

/// The number of children that one request lists.
const PAGE_SIZE: u32 = 1_000;
/// The size of a transaction. A client cannot read the cluster's limits, so this stays far below the defaults.
const LIMITS: BatchLimits = BatchLimits::UpTo { operations: 200, bytes: 256 << 10 };

pub struct Session {
    /// The mutex lets [`Session::reconnect`] replace an expired session.
    client: Mutex<Client>,
    mode: Mode,
    /// Absent for a session that only reads.
    quotas: Option<Quotas>,
}

impl Session {
    pub(super) async fn new(client: Client, quotas: Option<Quotas>) -> Result<Session> {
        let identities = client.identities().await.map_err(|error| Error::from_client(&error, ""))?;
        Ok(Session { client: Mutex::new(client), mode: Mode::Client { identities }, quotas })
    }

    /// Opens a new session if the old one has expired.
    pub(super) async fn reconnect(&self) -> Result {
        let successor =
            self.client().ensure_session().await.map_err(|error| Error::from_client(&error, ""))?;
        *self.client.lock() = successor;
        Ok(())
    }

    fn client(&self) -> Client {
        self.client.lock().clone()
    }
}

impl Reader for Session {
    type Error = Error;

    async fn node(&self, path: &str) -> Result<Option<(Node, bool)>> {
        let client = self.client();
        let (node, acl) = (client.get(path).into_future(), client.acl(path).into_future());
        match tokio::try_join!(node, acl) {
            Ok((node, (acl, stat))) => {
                let image = NodeImage::from_stat(path.into(), node.data, acl, &node.stat);
                let image = NodeImage { aversion: stat.aversion, ..image };
                Ok(Some((Node::without_kind(image), node.stat.num_children > 0)))
            }
            Err(error) if error.kind() == ErrorKind::NoNode => Ok(None),
            Err(error) if error.kind() == ErrorKind::NoAuth => Ok(Some((Node::denied(path.into()), false))),
            Err(error) => Err(Error::from_client(&error, path)),
        }
    }

    async fn children(&self, path: &str, after: Option<&str>) -> Result<(Vec<String>, bool)> {
        let client = self.client();
        let list = after.into_iter().fold(client.list(path), |list, after| list.after(after));
        match list.limit(PAGE_SIZE).await {
            Ok(page) => Ok((page.names().map(Into::into).collect(), page.more)),
            Err(error) if error.kind() == ErrorKind::NoNode => Ok((Vec::new(), false)),
            Err(error) => Err(Error::from_client(&error, path)),
        }
    }
}

impl Writer<Error> for Session {
    fn mode(&self) -> &Mode {
        &self.mode
    }

    fn limits(&self) -> BatchLimits {
        LIMITS
    }

    fn quotas<'a>(&'a self, top: &'a str) -> BoxFuture<'a, Result<Vec<Quota>>> {
        match &self.quotas {
            Some(quotas) => quotas.within(top),
            None => async { Ok(Vec::new()) }.boxed(),
        }
    }

    fn submit(&self, operation: Operation) -> BoxFuture<'_, Result<Outcome>> {
        let client = self.client();
        let sent = match operation {
            Operation::SetAcl { path, acl, version } => {
                client.set_acl(&path, acl).version(version).send().map(|result| result.map(drop)).boxed()
            }
            Operation::Multi(parts) => parts
                .into_iter()
                .fold(client.transaction(), append)
                .send()
                .map(|result| result.map(drop))
                .boxed(),
            _ => unreachable!("the mode allows only transactions and ACL changes"),
        };
        let outcome = sent.map(|result| match result {
            Ok(()) => Ok(Outcome::Applied { skipped: 0 }),
            Err(quorate::Error::Refused { error, .. }) => Ok(Outcome::Rejected(error)),
            Err(error) => Err(Error::from_client(&error, "")),
        });
        outcome.boxed()
    }
}

fn append(transaction: Transaction<'_>, operation: MultiOperation) -> Transaction<'_> {
    let is_null = matches!(
        operation,
        MultiOperation::Create(Create { data: None, .. }) | MultiOperation::SetData { data: None, .. }
    );
    let transaction = match operation {
        MultiOperation::Create(Create { path, data, acl, mode }) => {
            transaction.create_with(&path, data.unwrap_or_default(), mode, acl)
        }
        MultiOperation::SetData { path, data, version } => {
            transaction.set_version(&path, data.unwrap_or_default(), version)
        }
        MultiOperation::Delete { path, version } => transaction.delete_version(&path, version),
        MultiOperation::Check { path, version } => transaction.check(&path, version),
        MultiOperation::Guard(Guard::Absent { path }) => transaction.guard_absent(&path),
        MultiOperation::Guard(Guard::Created { path, zxid }) => transaction.guard_created(&path, zxid),
        MultiOperation::Guard(Guard::Modified { path, zxid }) => transaction.guard_modified(&path, zxid),
        MultiOperation::Guard(Guard::Lock { path, token }) => transaction.guard_lock(&path, token),
    };
    if is_null { transaction.without_data() } else { transaction }
}
