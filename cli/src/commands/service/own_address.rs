//! Chooses the address that `service register` publishes.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use quorate_core::text::HostPort;
use tokio::net::{UdpSocket, lookup_host};

use crate::context::Context;
use crate::failure::{Failure, Outcome};

/// The value of `--address` that selects the address from which this host reaches the cluster.
const AUTO: &str = "auto";

/// Returns the address to publish for `--address`.
pub(super) async fn choose(context: &Context, given: Option<&str>) -> Outcome<String> {
    match given {
        Some(AUTO) => towards_cluster(context).await.map(|address| address.to_string()).ok_or_else(|| {
            Failure::usage(
                "--address auto: no endpoint has a network address with a route; pass this host's address",
            )
        }),
        Some(address) => Ok(address.into()),
        // Callers of a cluster on other hosts could not reach a loopback address.
        None => {
            let own = towards_cluster(context).await.filter(|own| !own.is_loopback());
            Ok(own.unwrap_or(Ipv4Addr::LOCALHOST.into()).to_string())
        }
    }
}

/// Returns the local address of the route to the first endpoint that has one.
async fn towards_cluster(context: &Context) -> Option<IpAddr> {
    for endpoint in context.api.admin.endpoints().iter().filter(|endpoint| !endpoint.starts_with("unix:")) {
        let authority =
            endpoint.split_once("://").map_or(&endpoint[..], |(_, rest)| rest).trim_end_matches('/');
        let host = HostPort::with_optional_port(authority).bare_host();
        // Any port will do, because connecting a UDP socket only selects the route, and sends nothing.
        let Ok(Ok(members)) = tokio::time::timeout(context.timeout(), lookup_host((host, 1))).await else {
            continue;
        };
        for member in members {
            if let Ok(own) = local_address(member).await {
                return Some(own);
            }
        }
    }
    None
}

async fn local_address(member: SocketAddr) -> std::io::Result<IpAddr> {
    let any: IpAddr =
        if member.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(member).await?;
    Ok(socket.local_addr()?.ip())
}
