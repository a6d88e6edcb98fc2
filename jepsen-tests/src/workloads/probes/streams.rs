//! Probe streams that use the wire protocols directly, without the SDK. Each is pinned to one member, and is
//! reopened there whenever it ends.

use std::fmt::Display;
use std::rc::Rc;

use prost::Message;
use quorate_proto::v1::cluster_client::ClusterClient;
use quorate_proto::v1::registry_client::RegistryClient;
use quorate_proto::v1::watch_response::News;
use quorate_proto::v1::znodes_client::ZnodesClient;
use quorate_proto::xds::aggregated_discovery_service_client::AggregatedDiscoveryServiceClient;
use quorate_proto::{v1, xds};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint};

use super::sessions::{number_in_address, number_in_data};
use super::{CHANGES, Context, LOCKS, POLL, Probe, SERVICE, Scope, Target};
use crate::observation::Observation;
use crate::zookeeper::Client as ZooKeeper;

const ASSIGNMENT: &str = "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Api {
    Watch,
    WatchService,
    Xds,
    ZooKeeper,
    Log,
}

pub(super) fn spawn(tasks: &mut JoinSet<()>, context: &Rc<Context>, target: &Target, scope: Scope) {
    let all = [
        (Api::Watch, "Znodes.Watch"),
        (Api::WatchService, "Registry.WatchService"),
        (Api::Xds, "xDS"),
        (Api::ZooKeeper, "ZooKeeper watch"),
        (Api::Log, "Cluster.Log"),
    ];
    for (api, name) in all.into_iter().filter(|(api, _)| scope == Scope::All || *api != Api::Log) {
        let probe = Probe::new(context, target, name);
        tasks.spawn_local(async move {
            loop {
                // Ignore the result. A stream that failed to open is not checked, and a stream that did open
                // has already recorded why it ended.
                let _: Option<()> = match api {
                    Api::Watch => watch(&probe).await,
                    Api::WatchService => watch_service(&probe).await,
                    Api::Xds => endpoints(&probe).await,
                    Api::ZooKeeper => zookeeper(&probe).await,
                    Api::Log => log(&probe).await,
                };
                sleep(POLL).await;
            }
        });
    }
}

/// Records the opening and the deliveries of one stream. Dropping it records that the stream closed.
pub(super) struct OpenStream<'a> {
    probe: &'a Probe,
    delivered: u64,
    error: Option<String>,
}

impl<'a> OpenStream<'a> {
    pub(super) fn new(probe: &'a Probe) -> OpenStream<'a> {
        probe.record(Observation::Opened { stream: probe.name.clone() });
        OpenStream { probe, delivered: 0, error: None }
    }

    /// Records in the history that the stream delivered a write. `numbers` holds the sequence numbers of the
    /// writes in one message, and only the highest is recorded. Does nothing if the stream has already
    /// delivered that write or a later one.
    pub(super) fn deliver(&mut self, numbers: impl IntoIterator<Item = u64>) {
        if let Some(number) = numbers.into_iter().max().filter(|number| *number > self.delivered) {
            self.delivered = number;
            self.probe.record(Observation::Delivered { number });
            self.probe.set_settled(true);
        }
    }

    /// Returns the stream's next message. If the stream has ended, stores the reason and returns `None`.
    pub(super) fn check<T>(&mut self, next: Result<Option<T>, impl Display>) -> Option<T> {
        let reason = match next {
            Ok(Some(message)) => return Some(message),
            Ok(None) => "ended without an error".to_owned(),
            Err(error) => error.to_string(),
        };
        self.error = Some(format!("{}: {reason}", self.probe.name));
        None
    }
}

impl Drop for OpenStream<'_> {
    fn drop(&mut self) {
        self.probe.record(Observation::Closed { reason: self.error.take() });
        self.probe.set_settled(false);
    }
}

/// Opens a gRPC channel with HTTP/2 keepalives. Without them, a client cannot detect that its member has lost
/// power.
async fn channel(probe: &Probe) -> Option<Channel> {
    let session_timeout = probe.context.session_timeout;
    let endpoint = Endpoint::from_shared(format!("http://{}", probe.target.client)).ok()?;
    let endpoint =
        endpoint.http2_keep_alive_interval(session_timeout / 4).keep_alive_timeout(session_timeout / 2);
    endpoint.connect_timeout(session_timeout).connect().await.ok()
}

async fn watch(probe: &Probe) -> Option<()> {
    let kind = v1::WatchKind::Persistent.into();
    let request = v1::WatchRequest { path: CHANGES.into(), kind, with_value: true, ..Default::default() };
    // Keep `client` alive, because a channel sends keepalives only while a client holds it.
    let mut client = ZnodesClient::new(channel(probe).await?);
    let mut responses = client.watch(request).await.ok()?.into_inner();
    // The first response confirms that the watch is registered.
    responses.message().await.ok()??;
    let mut stream = OpenStream::new(probe);
    loop {
        if let Some(News::Event(event)) = stream.check(responses.message().await)?.news {
            stream.deliver(event.value.and_then(|value| number_in_data(&value.data?)));
        }
    }
}

async fn watch_service(probe: &Probe) -> Option<()> {
    let request = v1::WatchServiceRequest { service: SERVICE.into(), ..Default::default() };
    let mut client = RegistryClient::new(channel(probe).await?);
    let mut responses = client.watch_service(request).await.ok()?.into_inner();
    let mut stream = OpenStream::new(probe);
    loop {
        let response = stream.check(responses.message().await)?;
        stream.deliver(response.put.iter().filter_map(|instance| number_in_address(&instance.address)));
    }
}

/// Subscribes over xDS to the endpoints of the service that the probe clients update. Records which updates
/// arrive, and acknowledges each response.
async fn endpoints(probe: &Probe) -> Option<()> {
    let request = |version_info, response_nonce| xds::DiscoveryRequest {
        node: Some(xds::Node { id: format!("probe-{}", probe.process), ..Default::default() }),
        resource_names: vec![SERVICE.into()],
        type_url: ASSIGNMENT.into(),
        version_info,
        response_nonce,
        ..Default::default()
    };
    let (requests, outbound) = mpsc::channel(16);
    requests.send(request(String::new(), String::new())).await.ok()?;
    let mut client = AggregatedDiscoveryServiceClient::new(channel(probe).await?);
    let mut responses =
        client.stream_aggregated_resources(ReceiverStream::new(outbound)).await.ok()?.into_inner();
    let mut stream = OpenStream::new(probe);
    loop {
        let response = stream.check(responses.message().await)?;
        let numbers = (response.resources.iter())
            .filter_map(|resource| xds::ClusterLoadAssignment::decode(&resource.value[..]).ok())
            .flat_map(|assignment| assignment.endpoints)
            .flat_map(|locality| locality.lb_endpoints)
            .filter_map(|entry| number_in_address(&entry.endpoint?.address?.socket_address?.address));
        stream.deliver(numbers);
        stream.check(requests.send(request(response.version_info, response.nonce)).await.map(Some))?;
    }
}

async fn log(probe: &Probe) -> Option<()> {
    let mut client = ClusterClient::new(channel(probe).await?).max_decoding_message_size(usize::MAX);
    let from_index = client.status(v1::StatusRequest {}).await.ok()?.into_inner().applied_index + 1;
    let mut responses = client.log(v1::LogRequest { from_index }).await.ok()?.into_inner();
    let mut stream = OpenStream::new(probe);
    loop {
        let part = stream.check(responses.message().await)?;
        stream.deliver(part.entries.iter().filter_map(|entry| number_in_data(&entry.commands)));
    }
}

/// Watches the `CHANGES` znode over the ZooKeeper protocol, and records which updates arrive. The watch is
/// one-shot, so it is set again after each event. Between events, the client keeps its session alive by
/// reading another znode instead of sending pings.
async fn zookeeper(probe: &Probe) -> Option<()> {
    let session_timeout = probe.context.session_timeout;
    let read_timeout = session_timeout * 2 / 3;
    let endpoints = [probe.target.zookeeper.clone()];
    let client = ZooKeeper::connect(&endpoints, session_timeout, session_timeout).await.ok()?;
    let mut stream = OpenStream::new(probe);
    loop {
        let events = client.events().await;
        let response = stream.check(timeout(read_timeout, client.get_and_watch(CHANGES)).await.map(Some))?;
        let node = stream.check(response.map(Some))?;
        stream.deliver(number_in_data(&node.data));
        while client.events().await == events {
            sleep(POLL).await;
            let response = stream.check(timeout(read_timeout, client.get(LOCKS)).await.map(Some))?;
            stream.check(response.map(Some))?;
        }
    }
}
