//! Tracks the connected xDS clients, with their subscriptions, ACKs and NACKs, for `Cluster.ListXdsClients`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use prometheus::{IntCounter, IntGauge};
use quorate_core::registry::ServiceName;
use quorate_core::text::escape;
use quorate_proto::v1;
use quorate_runtime::environment::Environment;
use quorate_runtime::metrics::Metrics;

/// Text from a client is cut off after this many characters.
const TEXT_CHARS_MAX: usize = 1000;
/// Only this many warnings are listed for one client.
const WARNINGS_MAX: usize = 8;

/// The xDS clients connected to this member. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Clients {
    table: Arc<Mutex<ClientTable>>,
    environment: Environment,
    connected: IntGauge,
    nacks: IntCounter,
}

#[derive(Debug, Default)]
struct ClientTable {
    last: u64,
    clients: BTreeMap<u64, v1::XdsClient>,
    warnings: BTreeMap<u64, BTreeMap<ServiceName, Arc<[String]>>>,
    /// The clients that cannot follow a ring of ids. Their `warnings` have an entry for each service that they use.
    without_id_hashing: BTreeSet<u64>,
}

/// A handle to one client's entry in [`Clients`]. Dropping it removes the entry.
#[derive(Debug)]
pub struct ClientHandle {
    clients: Clients,
    number: u64,
}

impl Clients {
    /// Creates an empty client table and registers its metrics.
    pub fn new(metrics: &Metrics, environment: Environment) -> Clients {
        let connected = IntGauge::new("quorate_xds_clients", "Number of connected xDS clients.");
        let nacks =
            IntCounter::new("quorate_xds_refusals_total", "Responses that xDS clients rejected (NACKs).");
        Clients {
            table: Arc::default(),
            environment,
            connected: metrics.add(connected),
            nacks: metrics.add(nacks),
        }
    }

    /// Adds a newly connected client and returns the handle to its entry.
    pub fn register(&self, address: Option<SocketAddr>) -> ClientHandle {
        let client = v1::XdsClient {
            address: address.map(|address| address.to_string()).unwrap_or_default(),
            connected_ms: self.environment.wall_clock().0,
            ..Default::default()
        };
        let mut table = self.table.lock();
        table.last += 1;
        let number = table.last;
        table.clients.insert(number, client);
        self.connected.inc();
        ClientHandle { clients: self.clone(), number }
    }

    /// Returns all clients, oldest connection first.
    pub fn all(&self) -> Vec<v1::XdsClient> {
        let table = self.table.lock();
        let with_warnings = |(number, client): (&u64, &v1::XdsClient)| {
            let services = table.warnings.get(number).into_iter().flatten();
            let listed = services.clone().filter(|_| table.without_id_hashing.contains(number));
            let services_without_id_hashing = listed.map(|(service, _)| service.to_string()).collect();
            let mut all = services.flat_map(|(service, texts)| texts.iter().map(move |text| (service, text)));
            let mut warnings: Vec<String> =
                all.by_ref().take(WARNINGS_MAX).map(|(service, text)| format!("{service}: {text}")).collect();
            let more = all.count();
            warnings.extend((more > 0).then(|| format!("{more} more warnings; see `quorate service show`")));
            v1::XdsClient { warnings, services_without_id_hashing, ..client.clone() }
        };
        table.clients.iter().map(with_warnings).collect()
    }
}

impl ClientHandle {
    fn update(&self, change: impl FnOnce(&mut v1::XdsClient)) {
        let mut table = self.clients.table.lock();
        if let Some(client) = table.clients.get_mut(&self.number) {
            change(client);
        }
    }

    /// Records the client's node id and user agent, and whether it can follow a ring of ids.
    pub fn name(&self, node: &str, program: &str, hashes_ids: bool) {
        if !hashes_ids {
            self.clients.table.lock().without_id_hashing.insert(self.number);
        }
        self.update(|client| (client.node, client.program) = (shortened(node), shortened(program)));
    }

    /// Records how many resources of type `kind` the client subscribes to.
    pub fn record_subscriptions(&self, kind: &str, count: usize) {
        self.update(|client| _ = client.subscriptions.insert(kind.into(), count as u64));
    }

    /// Records that `count` instances were omitted from the endpoint assignment `name`. An instance is
    /// omitted if it lacks the port that the service's policy selects, or if its address is a host name,
    /// which xDS clients do not accept.
    pub fn left_out(&self, name: &str, count: usize) {
        self.update(|client| match count {
            0 => _ = client.left_out.remove(name),
            _ => _ = client.left_out.insert(name.into(), count as u64),
        });
    }

    /// Replaces the warnings about the client's use of `service`.
    pub fn record_warnings(&self, service: ServiceName, texts: Arc<[String]>) {
        let mut table = self.clients.table.lock();
        let is_listed = table.without_id_hashing.contains(&self.number);
        let warnings = table.warnings.entry(self.number).or_default();
        match texts.is_empty() && !is_listed {
            true => warnings.remove(&service),
            false => warnings.insert(service, texts),
        };
    }

    /// Drops the warnings about all but these services.
    pub fn retain_warnings(&self, services: &BTreeSet<ServiceName>) {
        let mut table = self.clients.table.lock();
        table.warnings.entry(self.number).or_default().retain(|name, _| services.contains(name));
    }

    /// Records an ACK, and clears any earlier NACK for this resource type.
    pub fn record_ack(&self, kind: &str) {
        let now = self.clients.environment.wall_clock().0;
        self.update(|client| {
            client.accepted_ms = Some(now);
            client.refusals.remove(kind);
        });
    }

    /// Records a NACK with the client's error message, and logs it unless it is a repetition.
    pub fn record_nack(&self, kind: &str, why: &str) {
        self.clients.nacks.inc();
        let client_error = shortened(why);
        self.update(|client| {
            if client.refusals.get(kind) == Some(&client_error) {
                return;
            }
            tracing::warn!(
                node = &*escape(&client.node),
                address = client.address,
                "xDS client rejected a {} response (NACK): {}",
                kind,
                escape(&client_error)
            );
            client.refusals.insert(kind.into(), client_error.clone());
        });
    }
}

fn shortened(text: &str) -> String {
    text.chars().take(TEXT_CHARS_MAX).collect()
}

impl Drop for ClientHandle {
    fn drop(&mut self) {
        let mut table = self.clients.table.lock();
        table.clients.remove(&self.number);
        table.warnings.remove(&self.number);
        table.without_id_hashing.remove(&self.number);
        self.clients.connected.dec();
    }
}
