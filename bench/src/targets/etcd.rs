//! A client of etcd's v3 API over tonic, generated from proto/etcd.proto.
//!
//! The `etcd-client` crate is not used because it needs protoc to build. This client is minimal: no retries,
//! no authentication token, and one HTTP/2 connection per [`Connection`].

use bytes::Bytes;
use futures_util::StreamExt;
use tokio::sync::{OnceCell, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint};

use super::{Changes, Connection, Freshness, HeldLock, ResponseFuture};
use crate::failure::Outcome;
use crate::generated::etcdserverpb::compare::{CompareTarget, TargetUnion};
use crate::generated::etcdserverpb::kv_client::KvClient;
use crate::generated::etcdserverpb::lease_client::LeaseClient;
use crate::generated::etcdserverpb::request_op::Request;
use crate::generated::etcdserverpb::watch_client::WatchClient;
use crate::generated::etcdserverpb::watch_request::RequestUnion;
use crate::generated::etcdserverpb::{
    Compare, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    WatchCreateRequest, WatchRequest,
};
use crate::generated::v3lockpb::lock_client::LockClient;
use crate::generated::v3lockpb::{LockRequest, UnlockRequest};

/// The TTL of etcd leases, in seconds. This client does not renew them, so they must outlast the longest round.
const LEASE_SECONDS: i64 = 2 * 3600;

struct Session {
    channel: Channel,
    kv: KvClient<Channel>,
    lease: std::sync::Arc<OnceCell<i64>>,
}

pub(super) async fn connect(endpoint: &str) -> Outcome<Box<dyn Connection>> {
    let channel = Endpoint::from_shared(format!("http://{endpoint}"))?.tcp_nodelay(true).connect().await?;
    let kv = KvClient::new(channel.clone());
    Ok(Box::new(Session { channel, kv, lease: Default::default() }))
}

async fn grant(channel: Channel) -> Outcome<i64> {
    let request = LeaseGrantRequest { ttl: LEASE_SECONDS };
    Ok(LeaseClient::new(channel).lease_grant(request).await?.into_inner().id)
}

fn key(path: &str) -> Bytes {
    Bytes::copy_from_slice(path.as_bytes())
}

fn creation<'a>(paths: impl Iterator<Item = &'a str>, value: &Bytes, lease: i64) -> TxnRequest {
    let mut transaction = TxnRequest::default();
    for path in paths {
        let key = key(path);
        transaction.compare.push(Compare {
            target: CompareTarget::Create.into(),
            key: key.clone(),
            target_union: Some(TargetUnion::CreateRevision(0)),
        });
        let put = Request::RequestPut(PutRequest { key, value: value.clone(), lease });
        transaction.success.push(RequestOp { request: Some(put) });
    }
    transaction
}

async fn commit(mut kv: KvClient<Channel>, transaction: TxnRequest) -> Outcome<()> {
    if kv.txn(transaction).await?.into_inner().succeeded {
        return Ok(());
    }
    Err("etcd transaction failed: a key already exists".into())
}

impl Connection for Session {
    fn responds_in_order(&self) -> bool {
        false
    }

    fn create(&self, path: &str, value: &Bytes) -> ResponseFuture<()> {
        Box::pin(commit(self.kv.clone(), creation([path].into_iter(), value, 0)))
    }

    fn create_many(&self, paths: &[String], value: &Bytes) -> ResponseFuture<()> {
        let transaction = creation(paths.iter().map(String::as_str), value, 0);
        Box::pin(commit(self.kv.clone(), transaction))
    }

    fn create_ephemeral(&self, path: &str, value: &Bytes) -> ResponseFuture<()> {
        let (channel, kv, lease) = (self.channel.clone(), self.kv.clone(), self.lease.clone());
        let (path, value) = (path.to_owned(), value.clone());
        Box::pin(async move {
            let lease = *lease.get_or_try_init(|| grant(channel)).await?;
            commit(kv, creation([path.as_str()].into_iter(), &value, lease)).await
        })
    }

    fn set(&self, path: &str, value: &Bytes) -> ResponseFuture<()> {
        let mut kv = self.kv.clone();
        let request = PutRequest { key: key(path), value: value.clone(), lease: 0 };
        Box::pin(async move { Ok(kv.put(request).await.map(drop)?) })
    }

    fn get(&self, path: &str, freshness: Freshness) -> ResponseFuture<Bytes> {
        let mut kv = self.kv.clone();
        let request = RangeRequest { key: key(path), serializable: freshness == Freshness::Local };
        Box::pin(async move {
            let found = kv.range(request).await?.into_inner().kvs.pop();
            Ok(found.ok_or("etcd read failed: the key does not exist")?.value)
        })
    }

    fn watch(&self, path: &str) -> ResponseFuture<Changes> {
        let mut client = WatchClient::new(self.channel.clone());
        let create = RequestUnion::CreateRequest(WatchCreateRequest { key: key(path) });
        let request = WatchRequest { request_union: Some(create) };
        Box::pin(async move {
            // Closing the request stream would cancel the watch, but one that never ends would leak its connection.
            let (keep_open, rest) = mpsc::channel(1);
            let requests = tokio_stream::once(request).chain(ReceiverStream::new(rest));
            let mut responses = client.watch(requests).await?.into_inner();
            match responses.message().await? {
                Some(response) if response.created => {}
                other => return Err(format!("etcd did not create the watch: {other:?}").into()),
            }
            let changes = responses.flat_map(move |response| {
                let _ = &keep_open;
                let changes: Vec<Outcome<()>> = match response {
                    Ok(response) if response.canceled => vec![Err("etcd cancelled the watch".into())],
                    Ok(response) => response.events.iter().map(|_| Ok(())).collect(),
                    Err(status) => vec![Err(status.into())],
                };
                futures_util::stream::iter(changes)
            });
            Ok(changes.boxed())
        })
    }

    fn lock(&self, path: &str) -> ResponseFuture<Box<dyn HeldLock>> {
        let (channel, lease) = (self.channel.clone(), self.lease.clone());
        let name = key(path);
        Box::pin(async move {
            let lease = *lease.get_or_try_init(|| grant(channel.clone())).await?;
            let mut client = LockClient::new(channel);
            let key = client.lock(LockRequest { name, lease }).await?.into_inner().key;
            Ok(Box::new(AcquiredLock { client, key }) as Box<dyn HeldLock>)
        })
    }

    fn close(self: Box<Self>) -> ResponseFuture<()> {
        Box::pin(async move {
            if let Some(lease) = self.lease.get() {
                let request = LeaseRevokeRequest { id: *lease };
                LeaseClient::new(self.channel.clone()).lease_revoke(request).await?;
            }
            Ok(())
        })
    }
}

struct AcquiredLock {
    client: LockClient<Channel>,
    key: Bytes,
}

impl HeldLock for AcquiredLock {
    fn release(mut self: Box<Self>) -> ResponseFuture<()> {
        Box::pin(async move {
            self.client.unlock(UnlockRequest { key: self.key }).await?;
            Ok(())
        })
    }
}
