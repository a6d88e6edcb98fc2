//! The Kubernetes sync, fed with scripted events. tests/third_party/kubernetes tests it with a real API server.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use quorate::proto::HealthRequest;
use quorate::proto::cluster_client::ClusterClient;
use quorate::recipes::Lock;
use quorate::testing::DevCluster;
use quorate::{AclEntry, Client};
use quorate_backup::Silent;
use quorate_core::registry::source::{self, SourceRecord};
use quorate_core::registry::{Entry, Instance, Mode};
use quorate_runtime::tasks::TaskGuard;
use quorate_sources::Options as CommonOptions;
use quorate_sources::kubernetes::Options;
use quorate_sources::kubernetes::objects::{Endpoint, Event, Kubernetes, ObjectName, Port, Service, Slice};
use tokio::sync::broadcast;
use tokio_stream::wrappers::BroadcastStream;

use crate::eventually;

/// The API server of one namespace, `shop`. Other namespaces are empty.
#[derive(Clone)]
struct Api {
    /// What a new watch receives first.
    history: Arc<Mutex<Vec<Event>>>,
    live: broadcast::Sender<Event>,
}

impl Api {
    fn with(objects: impl IntoIterator<Item = Event>) -> Api {
        let api = Api { history: Arc::default(), live: broadcast::Sender::new(1024) };
        api.send(objects.into_iter().chain([Event::Listed]));
        api
    }

    fn send(&self, events: impl IntoIterator<Item = Event>) {
        for event in events {
            let mut history = self.history.lock();
            if matches!(event, Event::Failed(_)) {
                history.clear();
            }
            history.push(event.clone());
            // There may be no watch yet.
            let _ = self.live.send(event);
        }
    }

    fn kubernetes(&self) -> Kubernetes {
        let api = self.clone();
        Box::new(move |scope| {
            if scope.as_deref().is_some_and(|namespace| namespace != "shop") {
                return stream::iter([Event::Listed]).chain(stream::pending()).boxed();
            }
            let live =
                BroadcastStream::new(api.live.subscribe()).map(|event| event.expect("no event is lost"));
            stream::iter(api.history.lock().clone()).chain(live).boxed()
        })
    }
}

fn name(name: &str) -> ObjectName {
    ObjectName { namespace: "shop".into(), name: name.into() }
}

fn service(own: &str, annotations: &[(&str, &str)]) -> Event {
    let annotations = annotations.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
    Event::Service(
        name(own),
        Some(Service {
            annotations,
            ports: vec!["http".into(), "admin".into()],
            family: "IPv4".into(),
            ..Service::default()
        }),
    )
}

fn pod(number: u8) -> Endpoint {
    Endpoint { address: format!("10.0.0.{number}"), pod: Some(format!("p{number}")), ..Endpoint::default() }
}

/// Returns the slice `SERVICE` or `SERVICE-SUFFIX`.
fn slice(own: &str, endpoints: impl IntoIterator<Item = Endpoint>) -> Event {
    let port = |name: &str, number| Port { name: name.into(), number, protocol: "kubernetes.io/h2c".into() };
    let endpoints = Vec::from_iter(endpoints);
    let family =
        if endpoints.iter().any(|endpoint| endpoint.address.contains(':')) { "IPv6" } else { "IPv4" };
    let service = own.split('-').next().unwrap_or(own).into();
    Event::Slice(
        name(own),
        Some(Slice {
            service,
            family: family.into(),
            ports: vec![port("admin", 9000), port("http", 8080)],
            endpoints,
        }),
    )
}

fn failures(count: usize) -> Vec<Event> {
    vec![Event::Failed("connection refused".into()); count]
}

fn options(source: &str) -> Options {
    options_with(source, |_| {})
}

fn options_with(source: &str, change: impl FnOnce(&mut CommonOptions)) -> Options {
    let stale_after = Duration::from_secs(3600);
    let mut common = CommonOptions { source: source.into(), stale_after, ..CommonOptions::default() };
    change(&mut common);
    Options { common, ..Options::default() }
}

struct Fixture {
    cluster: DevCluster,
    client: Client,
}

impl Fixture {
    async fn start() -> Fixture {
        let cluster =
            DevCluster::start_program(env!("CARGO_BIN_EXE_quorated")).await.expect("the member starts");
        Fixture { client: cluster.client().await.expect("connected"), cluster }
    }

    async fn sync(&self, api: &Api, options: Options) -> (TaskGuard, Client) {
        let session = self.cluster.client().await.expect("connected");
        let mut client = session.clone();
        let kubernetes = api.kubernetes();
        let task = async move {
            panic!("{}", quorate_sources::kubernetes::run(&mut client, &kubernetes, &options, &Silent).await)
        };
        (TaskGuard::spawn("syncer", task), session)
    }

    /// Returns a service's instances by their pods' names.
    async fn entries(&self, service: &str) -> BTreeMap<String, Entry> {
        let listed = self
            .client
            .list(&format!("/quorate/registry/shop/{service}/instances"))
            .with_stat()
            .with_data()
            .await;
        let children = listed.into_iter().flat_map(|listed| listed.children);
        let entries = children.filter_map(|child| Entry::decode(&child.data?, &child.stat?).ok());
        entries
            .map(|entry| (entry.instance.metadata.get("pod").unwrap_or(&entry.instance.id).clone(), entry))
            .collect()
    }

    async fn expect(&self, service: &str, expected: &str) {
        let describe = |(pod, entry): (String, Entry)| {
            format!("{pod}:{}{}", entry.instance.status().name(), if entry.is_stale { ",stale" } else { "" })
        };
        eventually(
            async || Vec::from_iter(self.entries(service).await.into_iter().map(describe)).join(" "),
            expected,
        )
        .await;
    }

    async fn expect_finding(&self, expected: &str) {
        let channel =
            Client::builder().endpoints([self.cluster.endpoint()]).channel().await.expect("connected");
        let is_reported = async || {
            let health =
                ClusterClient::new(channel.clone()).health(HealthRequest::default()).await.expect("a report");
            health
                .into_inner()
                .findings
                .iter()
                .any(|finding| finding.cause == "source" && finding.what.contains(expected))
        };
        eventually(is_reported, true).await;
    }

    async fn record(&self) -> SourceRecord {
        let node = self.client.get(&source::path("east")).await.expect("the source exists");
        SourceRecord::decode(&node.data.unwrap_or_default()).unwrap_or_default()
    }

    async fn add_vm(&self) {
        self.client.create(&web("vm"), Instance::new("vm", "10.1.0.1", 80).encode()).await.expect("created");
    }
}

fn web(id: &str) -> String {
    format!("/quorate/registry/shop/web/instances/{id}")
}

#[tokio::test]
async fn ports_zones_conditions_and_annotations_carry_over() {
    let fixture = Fixture::start().await;
    let api = Api::with([
        service("web", &[("weight", "heavy")]),
        slice("web-a", [Endpoint { address: "fd00::1".into(), ..pod(1) }]),
        slice(
            "web-b",
            [
                Endpoint { zone: "EU_1.b".into(), ..pod(1) },
                Endpoint { ready: Some(true), serving: Some(false), ..pod(2) },
                Endpoint { ready: Some(true), is_terminating: true, ..pod(3) },
                Endpoint { address: "0.0.0.0".into(), ..pod(4) },
            ],
        ),
        service("canary", &[("name", "web"), ("weight", "3"), ("release", "v2"), ("port", "admin")]),
        slice("canary", [pod(5)]),
    ]);
    let _syncer = fixture.sync(&api, options("east")).await;
    fixture.expect("web", "p1:passing p2:critical p3:draining p5:passing").await;
    let entries = fixture.entries("web").await;
    let [plain, unready, canary] = ["p1", "p2", "p5"].map(|pod| &entries[pod].instance);
    assert_eq!(
        (plain.endpoint(""), plain.port("admin"), &*plain.protocol),
        ("10.0.0.1:8080".into(), Some(9000), "h2c")
    );
    assert!(plain.locality.zone.starts_with("eu-1-b-") && unready.is_withheld());
    assert_eq!((canary.port(""), canary.weight, &*canary.version), (Some(9000), 3, "v2"));
    eventually(async || fixture.record().await.notes.len(), 2).await;

    api.send([service("canary", &[]), service("web", &[("sync", "false")])]);
    fixture.expect("canary", "p5:passing").await;
    fixture.expect("web", "").await;
    eventually(async || fixture.record().await.notes.len(), 0).await;
}

#[tokio::test]
async fn only_a_complete_list_deletes_and_only_the_sources_own_instances() {
    let fixture = Fixture::start().await;
    let east = Api::with([
        service("web", &[]),
        slice("web", [pod(1), pod(2)]),
        service("old", &[]),
        slice("old", [pod(3)]),
    ]);
    let west = Api::with([service("web", &[]), slice("web", [pod(9)])]);
    let namespaces = ["shop".into(), "pay".into()].into();
    let _syncers = [
        fixture.sync(&east, options_with("east", |common| common.namespaces = namespaces)).await,
        fixture.sync(&west, options("west")).await,
    ];
    fixture.expect("web", "p1:passing p2:passing p9:passing").await;
    fixture.expect("old", "p3:passing").await;
    fixture.add_vm().await;
    let before = fixture.entries("web").await;

    // The new list has the Service, but not yet its slice.
    east.send(failures(4).into_iter().chain([service("web", &[])]));
    fixture.expect_finding("cannot read the namespace shop").await;
    assert_eq!(fixture.entries("web").await, before);
    east.send([slice("web", [pod(1)]), Event::Listed]);
    fixture.expect("web", "p1:passing p9:passing vm:passing").await;
    fixture.expect("old", "").await;
    assert_eq!(fixture.entries("web").await["p1"], before["p1"], "an unchanged pod is not written");
}

#[tokio::test]
async fn a_new_syncer_removes_what_is_gone_or_no_longer_selected() {
    let fixture = Fixture::start().await;
    let api = Api::with([
        service("web", &[("sync", "true")]),
        slice("web", [pod(1), pod(2)]),
        service("db", &[]),
        slice("db", [pod(3)]),
    ]);
    let first = fixture.sync(&api, options("east")).await;
    fixture.expect("web", "p1:passing p2:passing").await;
    fixture.expect("db", "p3:passing").await;
    drop(first);

    api.send([slice("web", [pod(1)])]);
    let second = fixture.sync(&api, Options { is_opt_in: true, ..options("east") }).await;
    fixture.expect("web", "p1:passing").await;
    fixture.expect("db", "").await;
    fixture.cluster.expire_session(&second.1).await.expect("expired");
    api.send([slice("web", [pod(4)])]);
    fixture.expect("web", "p4:passing").await;
    drop(second);

    let _third =
        fixture.sync(&api, options_with("east", |common| common.namespaces = ["pay".into()].into())).await;
    fixture.expect("web", "").await;
}

#[tokio::test]
async fn a_standby_takes_over_from_a_syncer_that_cannot_read_kubernetes() {
    let fixture = Fixture::start().await;
    let [one, other] = [1, 2].map(|number| Api::with([service("web", &[]), slice("web", [pod(number)])]));
    let _first = fixture.sync(&one, options("east")).await;
    fixture.expect("web", "p1:passing").await;
    let _second = fixture.sync(&other, options("east")).await;
    let lock = source::lock_path("east");
    eventually(async || fixture.client.list(&lock).await.expect("listed").children.len(), 2).await;
    fixture.expect("web", "p1:passing").await;
    one.send(failures(4));
    fixture.expect("web", "p2:passing").await;
}

#[tokio::test]
async fn the_writes_of_a_syncer_that_is_not_the_holder_are_rejected() {
    let fixture = Fixture::start().await;
    let lock = source::lock_path("east");
    let earlier = Lock::new(&fixture.client, &lock).acquire().await.expect("acquired");
    let first_in_line = earlier.path().to_owned();
    let api = Api::with([service("web", &[]), slice("web", [pod(1)])]);
    let _syncer = fixture.sync(&api, options("east")).await;
    eventually(async || fixture.client.list(&lock).await.expect("listed").children.len(), 2).await;
    earlier.release().await.expect("released");
    fixture.expect("web", "p1:passing").await;

    // The syncer keeps its own node, and so does not notice that another one holds the lock now.
    let taken = fixture.client.create(&first_in_line, "").await.expect("created").stat.czxid;
    api.send([slice("web", [pod(2)])]);
    // Rejected writes have zxids too.
    eventually(async || fixture.client.sync("/").await.expect("synced").0 >= taken.0 + 2, true).await;
    assert!(fixture.entries("web").await.keys().eq(["p1"]));
}

#[tokio::test]
async fn maintenance_lasts_a_deletion_is_undone_and_a_denial_blocks_nothing_else() {
    let fixture = Fixture::start().await;
    let api = Api::with([service("web", &[]), slice("web", [pod(1), pod(2)])]);
    let _syncer = fixture.sync(&api, options("east")).await;
    fixture.expect("web", "p1:passing p2:passing").await;
    let entries = fixture.entries("web").await;
    let paused = Instance { mode: Mode::Maintenance, ..entries["p1"].instance.clone() };
    let edits = fixture
        .client
        .transaction()
        .set(&web(&paused.id), paused.encode())
        .delete(&web(&entries["p2"].instance.id));
    edits.await.expect("written");
    fixture.expect("web", "p1:maintenance p2:passing").await;

    let closed = "/quorate/registry/shop/db";
    fixture.client.create(closed, "").acl(AclEntry::readable()).await.expect("created");
    api.send([service("db", &[]), slice("db", [pod(3)]), slice("web", [pod(1)])]);
    fixture.expect_finding("cannot update shop/db").await;
    fixture.expect("web", "p1:maintenance").await;
    fixture.client.delete(closed).await.expect("deleted");
    fixture.expect("db", "p3:passing").await;
    eventually(async || fixture.record().await.failures.len(), 0).await;
}

#[tokio::test]
async fn a_source_without_a_syncer_is_the_last_resort_until_it_returns_or_is_removed() {
    let fixture = Fixture::start().await;
    let api =
        Api::with([service("web", &[]), slice("web", [pod(1), Endpoint { ready: Some(false), ..pod(2) }])]);
    let syncer = fixture
        .sync(&api, options_with("east", |common| common.stale_after = Duration::from_millis(1)))
        .await;
    fixture.expect("web", "p1:passing p2:critical").await;
    eventually(async || fixture.record().await.stale_after_ms, 1).await;
    fixture.add_vm().await;
    drop(syncer);
    fixture.expect("web", "p1:critical,stale p2:critical,stale vm:passing").await;
    fixture.expect_finding("east has no working syncer: its instances are stale").await;
    fixture.client.delete(&web("vm")).await.expect("deleted");
    fixture.expect("web", "p1:passing,stale p2:critical,stale").await;

    fixture.add_vm().await;
    let syncer = fixture.sync(&api, options("east")).await;
    fixture.expect("web", "p1:passing p2:critical vm:passing").await;
    drop(syncer);
    fixture.expect_finding("no working syncer").await;
    let removed = SourceRecord { is_removed: true, ..SourceRecord::default() };
    fixture.client.set(&source::path("east"), removed.encode()).await.expect("written");
    eventually(async || fixture.client.exists(&source::path("east")).await, Ok(None)).await;
    assert!(fixture.entries("web").await.keys().eq(["vm"]));
}

#[tokio::test]
async fn a_namespace_that_cannot_be_read_becomes_stale() {
    let fixture = Fixture::start().await;
    let objects = [service("web", &[]), slice("web", [pod(1)])];
    let api = Api::with(objects.clone());
    let namespaces = ["shop".into(), "pay".into()].into();
    let _syncer = fixture
        .sync(
            &api,
            options_with("east", |common| {
                common.namespaces = namespaces;
                common.stale_after = Duration::ZERO;
            }),
        )
        .await;
    fixture.expect("web", "p1:passing").await;
    fixture.add_vm().await;
    api.send(failures(4));
    fixture.expect("web", "p1:critical,stale vm:passing").await;
    api.send(objects.into_iter().chain([Event::Listed]));
    fixture.expect("web", "p1:passing vm:passing").await;
}

#[tokio::test]
async fn an_operators_drain_lasts_as_long_as_the_pod() {
    let fixture = Fixture::start().await;
    let api = Api::with([service("web", &[]), slice("web", [pod(1)])]);
    let _syncer = fixture.sync(&api, options("east")).await;
    fixture.expect("web", "p1:passing").await;
    let stored = async || fixture.entries("web").await["p1"].instance.clone();
    let drained = Instance { mode: Mode::Draining { window_ms: 600_000 }, ..stored().await };
    fixture.client.set(&web(&drained.id), drained.encode()).await.expect("written");
    eventually(async || stored().await.mode, Mode::Draining { window_ms: 0 }).await;
    api.send([slice("web", [Endpoint { address: "10.0.0.2".into(), ..pod(1) }])]);
    fixture.expect("web", "p1:passing").await;
}
