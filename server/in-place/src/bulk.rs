//! The `Bulk` service for the importing member itself, whose client ports are still closed.

use std::collections::BTreeMap;

use quorate_core::access::acl::Identity;
use quorate_core::error::Error as Rejection;
use quorate_core::id::Zxid;
use quorate_core::operations::bulk::{self, BulkWrite};
use quorate_core::operations::command::{Operation, RequestId};
use quorate_core::operations::request::Consistency;
use quorate_core::state::State;
use quorate_frontends::Backend;
use quorate_grpc::bulk::describe;
use quorate_migrate::{BulkApi, Result};
use quorate_proto::v1;
use quorate_runtime::environment::Environment;

/// The limits of one read, during which the state is locked.
const PAGE_NODES: usize = 2_000;
const PAGE_BYTES: usize = 1 << 20;

/// Reads are local: `open` brings the member up to date, and it is the only writer afterwards.
#[derive(Clone)]
pub struct LocalBulk {
    pub backend: Backend,
    pub environment: Environment,
}

impl LocalBulk {
    fn with_state<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        self.backend.coordinator.view().with_state(read)
    }
}

impl BulkApi for LocalBulk {
    async fn open(&mut self) -> Result<v1::DescribeBulkResponse> {
        let coordinator = &self.backend.coordinator;
        coordinator.reads().wait_fresh(Consistency::Linearizable).await?;
        Ok(self.with_state(|state| v1::DescribeBulkResponse {
            zxid: state.zxid().0,
            imports: state.cluster().imports.iter().cloned().collect(),
            ..describe(coordinator.limits())
        }))
    }

    async fn read(&mut self, request: &v1::BulkReadRequest) -> Result<v1::BulkReadResponse> {
        let limit = if request.limit == 0 { PAGE_NODES } else { request.limit as usize };
        let (nodes, more) = self
            .with_state(|state| state.scan_page(&request.path, request.after.as_deref(), limit, PAGE_BYTES));
        Ok(v1::BulkReadResponse { nodes: nodes.into_iter().map(Into::into).collect(), more })
    }

    async fn write(&mut self, request: v1::BulkWriteRequest) -> Result<v1::BulkWriteResponse> {
        let coordinator = &self.backend.coordinator;
        let operations = request.operations.into_iter().map(TryInto::try_into).collect::<Result<_, _>>();
        let write = BulkWrite {
            zxid_floor: Zxid(request.zxid_floor),
            operations: operations.map_err(Rejection::from)?,
        };
        let id = RequestId { issued: coordinator.view().cluster_time(), nonce: self.environment.entropy() };
        let written =
            coordinator.writes().write(vec![Identity::superuser()], Operation::Bulk(write), Some(id));
        let reply = written.await?;
        Ok(v1::BulkWriteResponse { zxid: reply.zxid.0, skipped: bulk::skipped(&reply.result?) })
    }

    async fn session_timeouts(&mut self) -> Result<BTreeMap<u64, u32>> {
        Ok(self.with_state(|state| state.sessions().map(|view| (view.session.0, view.timeout_ms)).collect()))
    }
}
