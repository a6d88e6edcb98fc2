//! Checks a configuration's addresses without serving a port.

use std::io::ErrorKind;
use std::net::{ToSocketAddrs, UdpSocket};

use super::addresses::{is_host_and_port, is_wildcard};
use super::error::invalid;
use super::{Config, ConfigError};

/// Checks that the listen addresses resolve and differ, and that the advertised ones can be reached.
pub fn check_addresses(config: &Config, warnings: &mut Vec<String>) -> Result<(), ConfigError> {
    let listeners = [
        ("client_listen", Some(&config.client_listen)),
        ("peer_listen", Some(&config.peer_listen)),
        ("http_listen", Some(&config.http_listen)),
        ("console_listen", config.console.as_ref().map(|console| &console.listen)),
        ("consul_listen", config.consul.as_ref().map(|consul| &consul.listen)),
        ("dns_listen", config.dns.as_ref().map(|dns| &dns.listen)),
        ("zookeeper_listen", config.zookeeper_listen.as_ref()),
        ("zookeeper_tls_listen", config.zookeeper_tls_listen.as_ref()),
    ];
    let mut taken: Vec<(&str, std::net::SocketAddr)> = Vec::new();
    for (key, text) in listeners.into_iter().filter_map(|(key, text)| Some((key, text?))) {
        let mut resolved =
            text.to_socket_addrs().map_err(|error| invalid(key, format!("{text:?}: {error}")))?;
        let Some(own) = resolved.next().filter(|own| own.port() != 0) else { continue };
        for (other, at) in taken.iter().filter(|(_, at)| at.port() == own.port()) {
            if at.ip() == own.ip() || at.ip().is_unspecified() || own.ip().is_unspecified() {
                return Err(invalid(key, format!("{other} already uses port {}", own.port())));
            }
        }
        // Only a warning, because the configuration may be for another machine.
        if UdpSocket::bind((own.ip(), 0)).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable) {
            warnings.push(format!("{key}: {} is not an address of this machine", own.ip()));
        }
        taken.push((key, own));
    }
    let own = &config.replica.advertise;
    let initial = config.replica.initial_members.values().flat_map(|member| [&member.peer, &member.client]);
    let zookeeper = config.zookeeper_advertise.iter().filter(|address| !address.is_empty());
    let mut advertised = [("peer_advertise", &own.peer), ("client_advertise", &own.client)]
        .into_iter()
        .chain(zookeeper.map(|address| ("zookeeper_advertise", address)))
        .chain(initial.map(|address| ("initial_cluster", address)));
    match advertised.find(|(_, address)| !is_host_and_port(address) || is_wildcard(address)) {
        Some((key, address)) => {
            Err(invalid(key, format!("invalid address {address:?}; expected a reachable HOST:PORT")))
        }
        None => Ok(()),
    }
}
