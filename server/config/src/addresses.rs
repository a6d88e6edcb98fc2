//! Parses `initial_cluster`, and derives advertised addresses from listen addresses.

use std::collections::BTreeMap;
use std::net::IpAddr;

use quorate_consensus::peers::table::AdvertisedAddress;
use quorate_core::text::HostPort;
use quorate_frontends::hosts::AllowedHosts;
use quorate_storage::types::MemberAddress;

use super::ConfigError;
use super::error::invalid;

/// Returns whether `host:port` is a wildcard address, which can be listened on but not connected to.
pub(super) fn is_wildcard(address: &str) -> bool {
    let host = HostPort::split(address).map_or(address, |address| address.host);
    matches!(host, "" | "*" | "0.0.0.0" | "[::]" | "::")
}

/// Returns the host names that an HTTP listener on `listen` accepts.
pub(super) fn allowed_hosts(names: Option<&str>, listen: &str) -> AllowedHosts {
    match names {
        Some(names) => AllowedHosts::named(names),
        None if is_loopback(listen) => AllowedHosts::default(),
        None => AllowedHosts::any(),
    }
}

/// Returns whether `address` has the form `HOST:PORT`.
pub(super) fn is_host_and_port(address: &str) -> bool {
    HostPort::parse(address).is_some_and(HostPort::has_valid_host)
}

/// Formats a listen address as ZooKeeper advertises it: a wildcard becomes 0.0.0.0, which clients replace
/// with the server's host.
pub(super) fn zookeeper_address(address: &str) -> String {
    match HostPort::split(address) {
        Some(HostPort { port, .. }) if is_wildcard(address) => format!("0.0.0.0:{port}"),
        _ => address.to_owned(),
    }
}

/// Returns the address to advertise for a listen address, replacing a wildcard host with the machine's host
/// name.
pub(super) fn advertised_address(address: &str) -> String {
    match HostPort::split(address) {
        Some(HostPort { port, .. }) if is_wildcard(address) => {
            format!("{}:{port}", rustix::system::uname().nodename().to_string_lossy())
        }
        _ => address.to_owned(),
    }
}

/// Returns whether `host:port` is a loopback address.
pub(super) fn is_loopback(address: &str) -> bool {
    let host = HostPort::split(address).map_or(address, HostPort::bare_host);
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.to_canonical().is_loopback())
}

/// Parses the value of `initial_cluster`, such as `1=peer/client,2=peer/client`.
pub(super) fn parse_initial_members(text: &str) -> Result<BTreeMap<u64, MemberAddress>, ConfigError> {
    let mut initial_members = BTreeMap::new();
    for part in text.split(',').map(str::trim) {
        let parsed = part.split_once('=').and_then(|(id, addresses)| {
            let id: u64 = id.trim().parse().ok().filter(|id| *id > 0)?;
            let (peer, client) = addresses.split_once('/')?;
            Some((id, peer.trim().to_owned(), client.trim().to_owned()))
        });
        let Some((id, peer, client)) = parsed else {
            return Err(invalid(
                "initial_cluster",
                format!("invalid entry {part:?}; expected ID=PEER_HOST:PORT/CLIENT_HOST:PORT"),
            ));
        };
        let address = MemberAddress { name: format!("member-{id}"), peer, client, http: String::new() };
        if initial_members.insert(id, address).is_some() {
            return Err(invalid("initial_cluster", format!("lists member {id} twice")));
        }
    }
    Ok(initial_members)
}

/// Fills in `addresses.peer` from `peer` and `addresses.client` from `client`. Fields that are already set
/// are kept, and wildcard addresses are never used.
pub(super) fn fill_addresses(addresses: &mut AdvertisedAddress, peer: &str, client: &str) {
    for (announced, address) in [(&mut addresses.peer, peer), (&mut addresses.client, client)] {
        if announced.is_empty() && !is_wildcard(address) {
            *announced = address.to_owned();
        }
    }
}
