//! Resolves the host names of instances, because xDS carries only IP addresses. A slow name delays no other instance.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use quorate::Zxid;
use quorate_core::registry::ServiceName;

/// The number of lookups at a time, each of which takes a thread.
const LOOKUPS_MAX: usize = 32;

/// A host's address, or why it has none.
pub(super) type Address = Result<IpAddr, String>;

#[derive(Default)]
struct Host {
    /// `None` until the first lookup ends.
    address: Option<Address>,
    /// The services that have asked for the host since the last refresh.
    services: BTreeSet<ServiceName>,
    /// When the newest node with this host was created.
    newest: Zxid,
    /// Whether a lookup waits or runs.
    is_pending: bool,
}

#[derive(Default)]
pub(super) struct Hosts {
    by_name: BTreeMap<String, Host>,
    waiting: VecDeque<String>,
    running: FuturesUnordered<BoxFuture<'static, (String, Address)>>,
}

impl Hosts {
    /// Returns what is known of the host of a node of `service` that was `created` at that zxid.
    pub fn address(&mut self, name: &str, service: &ServiceName, created: Zxid) -> Option<Address> {
        if let Ok(ip) = name.parse() {
            return Some(Ok(ip));
        }
        let host = self.by_name.entry(name.into()).or_default();
        host.services.insert(service.clone());
        // A restarted container may have a new address under its old name.
        if created > host.newest && !host.is_pending {
            host.is_pending = true;
            self.waiting.push_front(name.into());
        }
        host.newest = host.newest.max(created);
        host.address.clone()
    }

    /// Forgets the hosts that no service has asked for since the last call, and looks the others up again.
    pub fn refresh(&mut self) {
        self.by_name.retain(|name, host| {
            let is_used = !std::mem::take(&mut host.services).is_empty();
            if is_used && !host.is_pending {
                host.is_pending = true;
                self.waiting.push_back(name.clone());
            }
            host.is_pending
        });
    }

    /// Waits until an address changes, and returns the services that use it. This is cancel safe.
    pub async fn changed(&mut self) -> BTreeSet<ServiceName> {
        loop {
            while self.running.len() < LOOKUPS_MAX
                && let Some(name) = self.waiting.pop_front()
            {
                self.running.push(Box::pin(async move {
                    let address = look_up(&name).await;
                    (name, address)
                }));
            }
            let Some((name, address)) = self.running.next().await else {
                return std::future::pending().await;
            };
            let host = self.by_name.entry(name).or_default();
            host.is_pending = false;
            // An outage of DNS must take no instance out of service.
            let keeps_address = address.is_err() && matches!(host.address, Some(Ok(_)));
            if !keeps_address && host.address.as_ref() != Some(&address) {
                host.address = Some(address);
                return host.services.clone();
            }
        }
    }
}

async fn look_up(name: &str) -> Address {
    let found = tokio::net::lookup_host((name, 0)).await.map_err(|error| error.to_string())?;
    // DNS may rotate its records, which must not move keys. IPv4 sorts first.
    found.map(|socket| socket.ip()).min().ok_or_else(|| "it has no address".into())
}
