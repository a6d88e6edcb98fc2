//! Checks which clients can dial an instance. These rules apply to new input only, so stored records stay valid.

use std::net::{IpAddr, SocketAddr};

use super::Instance;
use super::names::bad;
use crate::error::Error;

impl Instance {
    /// Replaces an IPv4-mapped IPv6 address with the IPv4 address, which all clients dial and hash alike.
    ///
    /// # Errors
    /// `BadArguments` if the address does not identify a host that a client can connect to.
    pub fn normalize_address(&mut self) -> Result<(), Error> {
        let Ok(given) = self.address.parse::<IpAddr>() else { return Ok(()) };
        let kind = match given.to_canonical() {
            ip if ip.is_unspecified() => "a wildcard address",
            ip if ip.is_multicast() => "a multicast address",
            IpAddr::V4(ip) if ip.is_broadcast() => "the broadcast address",
            IpAddr::V6(ip) if ip.is_unicast_link_local() => "a link-local address without an interface",
            IpAddr::V6(ip) if !ip.is_loopback() && ip.to_ipv4().is_some() => {
                "an obsolete IPv4-compatible address"
            }
            ip => {
                if ip != given {
                    self.address = ip.to_string();
                }
                return Ok(());
            }
        };
        Err(bad(
            "instance.address",
            &format!("{given} is {kind}; register the address at which clients reach the instance"),
        ))
    }

    /// Returns the IP address with the named [port](Instance::port), or `None` if the instance has a host name or
    /// lacks that port.
    pub fn socket_address(&self, port: &str) -> Option<SocketAddr> {
        Some(SocketAddr::new(self.address.parse().ok()?, self.port(port)?))
    }

    /// Explains why some clients cannot call the instance at `port`, the port that its service's policy names.
    pub fn limitation(&self, port: &str) -> Option<String> {
        let id = &self.id;
        if self.port(port).is_none() {
            let port = if port.is_empty() { "main" } else { port };
            return Some(format!(
                "no load balancer can call {id}, because it has no port named {port}; register it with that port"
            ));
        }
        self.socket_address(port).is_none().then(|| {
            format!("Envoy, gRPC's xDS clients and Linkerd cannot call {id}, because it has a host name; register its IP address")
        })
    }
}
