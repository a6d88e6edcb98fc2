//! Who is connected over xDS, what each has, and what it has refused.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use prometheus::{IntCounter, IntGauge};
use quorate_proto::v1;

use super::resources::Kind;
use quorate_runtime::environment::Environment;
use quorate_runtime::metrics::Metrics;

/// All clients of one member. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Clients {
    known: Arc<Mutex<Known>>,
    environment: Environment,
    connected: IntGauge,
    refusals: IntCounter,
}

#[derive(Debug, Default)]
struct Known {
    last: u64,
    clients: BTreeMap<u64, v1::XdsClient>,
}

/// One client's place among them. Dropping it takes it off.
#[derive(Debug)]
pub struct Place {
    clients: Clients,
    number: u64,
}

impl Clients {
    /// Nobody yet.
    pub fn new(metrics: &Metrics, environment: Environment) -> Clients {
        let connected = IntGauge::new("quorate_xds_clients", "Clients that follow services over xDS.");
        let refusals =
            IntCounter::new("quorate_xds_refusals_total", "Answers that such clients have refused.");
        Clients {
            known: Arc::default(),
            environment,
            connected: metrics.add(connected),
            refusals: metrics.add(refusals),
        }
    }

    /// Somebody has connected.
    pub fn enter(&self, address: Option<SocketAddr>) -> Place {
        let client = v1::XdsClient {
            address: address.map(|address| address.to_string()).unwrap_or_default(),
            connected_ms: self.environment.wall_clock().0,
            ..Default::default()
        };
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        known.last += 1;
        let number = known.last;
        known.clients.insert(number, client);
        self.connected.inc();
        Place { clients: self.clone(), number }
    }

    /// All of them, those that came first first.
    pub fn all(&self) -> Vec<v1::XdsClient> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner).clients.values().cloned().collect()
    }
}

impl Place {
    fn note(&self, change: impl FnOnce(&mut v1::XdsClient)) {
        let mut known = self.clients.known.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(client) = known.clients.get_mut(&self.number) {
            change(client);
        }
    }

    /// It says who it is.
    pub fn name(&self, node: &str, program: &str) {
        self.note(|client| (client.node, client.program) = (node.into(), program.into()));
    }

    /// It is subscribed to so many resources of a type.
    pub fn subscribed(&self, kind: Kind, count: usize) {
        self.note(|client| _ = client.subscriptions.insert(kind.name().into(), count as u64));
    }

    /// Instances of a service have host names, which clients do not take.
    pub fn left_out(&self, name: &str, count: usize) {
        self.note(|client| _ = client.left_out.insert(name.into(), count as u64));
    }

    /// It has accepted an answer.
    pub fn accepted(&self, kind: Kind) {
        let now = self.clients.environment.wall_clock().0;
        self.note(|client| {
            client.accepted_ms = Some(now);
            client.refusals.remove(kind.name());
        });
    }

    /// It has refused an answer.
    pub fn refused(&self, kind: Kind, why: &str) {
        self.clients.refusals.inc();
        let why: String = why.chars().take(1000).collect();
        self.note(|client| {
            tracing::warn!(
                node = client.node,
                address = client.address,
                "an xDS client refuses {}s: {why}",
                kind.name()
            );
            client.refusals.insert(kind.name().into(), why.clone());
        });
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.clients.known.lock().unwrap_or_else(PoisonError::into_inner).clients.remove(&self.number);
        self.clients.connected.dec();
    }
}
