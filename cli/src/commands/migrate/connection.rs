//! Implements the `Cluster` trait, through which a migration from ZooKeeper reads and writes the target
//! cluster. It wraps `Loader`, the bulk-write client that `quorate import` also uses.

use std::collections::BTreeMap;

use quorate_core::error::ErrorKind;
use quorate_core::id::Zxid;
use quorate_core::operations::bulk::{BulkOperation, NodeImage};
use quorate_migrate::Cluster;
use quorate_proto::v1;

use crate::api::{Api, Call};
use crate::bulk::{Loader, Scan};
use crate::context::Context;
use crate::failure::{Failure, Outcome};

pub struct Connection {
    loader: Loader,
    api: Api,
}

impl Connection {
    pub async fn open(context: &Context) -> Outcome<Connection> {
        Ok(Connection {
            loader: Loader::connect_for_migration(context).await?,
            api: context.duplicate()?.api,
        })
    }
}

impl Cluster for Connection {
    type Error = Failure;
    type Cursor = Option<Scan>;

    fn is_guard_failure(error: &Failure) -> bool {
        error.is(ErrorKind::BadVersion)
    }

    fn imports(&self) -> &[String] {
        self.loader.imports()
    }

    fn rejection(&self, node: &NodeImage) -> Option<String> {
        self.loader.check(node).err().map(|error| error.detail.to_string())
    }

    fn set_guard(&mut self, guard: BulkOperation) {
        self.loader.set_guard(guard);
    }

    async fn push(&mut self, operation: BulkOperation) -> Outcome {
        self.loader.push(operation).await
    }

    async fn flush(&mut self, zxid_floor: Zxid) -> Outcome<Vec<String>> {
        self.loader.raise_zxid(zxid_floor);
        self.loader.flush().await?;
        Ok(self.loader.take_skipped())
    }

    async fn node(&mut self, path: &str) -> Outcome<Option<NodeImage>> {
        self.loader.node(path).await
    }

    async fn next_node(&mut self, cursor: &mut Option<Scan>) -> Outcome<Option<NodeImage>> {
        self.loader.next_node(cursor.get_or_insert_with(|| Scan::new("/"))).await
    }

    async fn sessions(&mut self) -> Outcome<BTreeMap<u64, u32>> {
        let request = v1::ListSessionsRequest {};
        let listed = self.api.cluster(Call::Read, async |client| client.list_sessions(request).await).await?;
        Ok(listed
            .into_inner()
            .sessions
            .iter()
            .map(|session| (session.session_id, session.timeout_ms))
            .collect())
    }
}

impl From<quorate_migrate::Error> for Failure {
    fn from(error: quorate_migrate::Error) -> Failure {
        let failure = match error.kind {
            quorate_migrate::ErrorKind::Invalid => Failure::other(error.message),
            quorate_migrate::ErrorKind::Unreachable => Failure::unavailable(error.message),
            quorate_migrate::ErrorKind::Conflict => Failure::conflict(error.message),
        };
        error.hint.into_iter().fold(failure, Failure::with_hint)
    }
}
