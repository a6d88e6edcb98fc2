//! Derives the caller's Consul node (the host that owns its registrations) from its IP address. All members
//! derive the same node, so a client can use any of them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use axum::http::HeaderMap;
use quorate_coordination::auth::ip_identity;
use quorate_core::access::acl::Identity;
use quorate_core::access::roles;
use quorate_core::kv::session::CLIENT_ADDRESS;
use quorate_core::text::HostPort;
use quorate_frontends::Backend;
use xxhash_rust::xxh3::xxh3_128;

use crate::ConsulSettings;
use crate::failure::{Failure, quoted};

/// The name of the only node if `consul_shared_ids` is set.
const SHARED: &str = "shared";

/// A host that registers instances.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Node {
    /// The node's name. Service ids and check ids are unique within it.
    pub name: String,
    /// The host's address. It is the default for instances whose registration gives no address.
    pub address: String,
}

impl Node {
    /// Returns the node of a request that arrived from `remote`.
    pub fn of_caller(
        settings: &ConsulSettings,
        backend: &Backend,
        remote: IpAddr,
        headers: &HeaderMap,
    ) -> Result<Node, Failure> {
        let client = forwarded(settings, remote, headers)?.pop();
        let address = match client.unwrap_or(remote.to_canonical()) {
            // Otherwise the local callers of all members would be one node, with an address that no other host reaches.
            IpAddr::V4(Ipv4Addr::LOCALHOST) | IpAddr::V6(Ipv6Addr::LOCALHOST) => {
                member_host(backend).unwrap_or_else(|| Ipv4Addr::LOCALHOST.to_string())
            }
            address => address.to_string(),
        };
        Ok(Node { name: if settings.has_shared_ids { SHARED.into() } else { address.clone() }, address })
    }
}

/// Returns a node's id: a hash of its name in the format of a UUID.
pub fn id_of(name: &str) -> String {
    let hash = format!("{:032x}", xxh3_128(name.as_bytes()));
    [&hash[..8], &hash[8..12], &hash[12..16], &hash[16..20], &hash[20..]].join("-")
}

/// Returns the identity that owns an anonymous client's sessions, if a trusted proxy has forwarded its request. A
/// client on the proxy's own host has the proxy's address, because every host has a `localhost`.
pub fn forwarded_identity(
    settings: &ConsulSettings,
    remote: IpAddr,
    headers: &HeaderMap,
) -> Option<Identity> {
    let is_localhost = |address: &IpAddr| *address == Ipv4Addr::LOCALHOST || *address == Ipv6Addr::LOCALHOST;
    let hops = forwarded(settings, remote, headers).ok()?;
    let client = hops.into_iter().take_while(|address| !is_localhost(address)).last()?;
    Some(Identity { scheme: CLIENT_ADDRESS.into(), id: client.to_string() })
}

/// Returns the addresses that trusted proxies have forwarded, the client's last. Starts at `remote`, and follows
/// `X-Forwarded-For` from right to left for as long as the address is that of a trusted proxy.
fn forwarded(settings: &ConsulSettings, remote: IpAddr, headers: &HeaderMap) -> Result<Vec<IpAddr>, Failure> {
    let values = headers.get_all("x-forwarded-for").iter().map(|value| value.to_str().unwrap_or_default());
    let mut addresses = Vec::new();
    for hop in values.flat_map(|value| value.split(',')).map(str::trim).rev() {
        let sender = ip_identity(addresses.last().copied().or(Some(remote)));
        if !settings.proxies.iter().any(|proxy| roles::is(proxy, &sender)) {
            break;
        }
        let parsed = hop.parse::<IpAddr>().or_else(|_| hop.parse::<SocketAddr>().map(|socket| socket.ip()));
        let invalid = |_| Failure::invalid(format!("X-Forwarded-For: {} is not an IP address", quoted(hop)));
        addresses.push(parsed.map_err(invalid)?.to_canonical());
    }
    Ok(addresses)
}

/// Returns the host part of this member's peer address, or `None` if it is a loopback address.
fn member_host(backend: &Backend) -> Option<String> {
    let own = backend
        .admin
        .membership
        .members()
        .into_iter()
        .find(|member| member.id == backend.coordinator.member())?;
    let host = HostPort::split(&own.address.peer)?.bare_host();
    let is_loopback = host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback());
    (!is_loopback).then(|| host.to_owned())
}
