//! Reads the quotas that apply to a copy.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate::admin::Admin;
use quorate_proto::v1;
use quorate_subtree::Quota;
use tokio::sync::Mutex;

use crate::Result;

/// The quotas of a cluster.
pub(super) struct Quotas(Box<Mutex<Admin>>);

impl Quotas {
    pub fn new(admin: Admin) -> Quotas {
        Quotas(Box::new(Mutex::new(admin)))
    }

    /// Returns those within `top`.
    pub fn within<'a>(&'a self, top: &'a str) -> BoxFuture<'a, Result<Vec<Quota>>> {
        let quota = |v1::QuotaUse { path, kind, used, most, places }| {
            Some(Quota { path, places, counts_nodes: kind == "nodes", used: used?, limit: most? })
        };
        async move {
            let listed = self.0.lock().await.list_subtree_quotas(top).await?;
            Ok(listed.quotas.into_iter().filter_map(quota).collect())
        }
        .boxed()
    }
}
