//! Serves DNS over UDP.
//!
//! Clients discard a response that does not come from the address to which they sent the query. On a wildcard
//! socket, the kernel would choose the source address by its routing table. So each query's destination is
//! read from its packet information (`IP_PKTINFO`, `IPV6_PKTINFO`), and is set as the response's source.

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsRawFd;

use nix::libc::{in_pktinfo, in6_pktinfo};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt, sockopt,
};
use quorate_runtime::backoff::Backoff;
use tokio::io::Interest;
use tokio::net::UdpSocket;

use super::message::Transport;
use super::{Handler, Origin};

/// Size of the receive buffer in bytes. This is ample, because a query holds only a name and a few options.
const QUERY_BYTES_MAX: usize = 4096;

/// A received datagram's length and addresses.
struct Datagram {
    length: usize,
    source: SocketAddr,
    destination: Destination,
}

/// The local address at which a datagram arrived. It is kept as the kernel's packet information, which sets
/// the source address of the response.
enum Destination {
    V4(in_pktinfo),
    /// An IPv6 address, or an IPv4-mapped address if an IPv4 datagram arrived on a dual-stack socket.
    V6(in6_pktinfo),
}

impl Destination {
    fn address(&self) -> IpAddr {
        match self {
            Destination::V4(info) => Ipv4Addr::from(u32::from_be(info.ipi_addr.s_addr)).into(),
            Destination::V6(info) => Ipv6Addr::from(info.ipi6_addr.s6_addr).to_canonical(),
        }
    }
}

/// Binds a socket that reports the destination address of each datagram.
pub(super) async fn bind(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind(address).await?;
    match address {
        SocketAddr::V4(_) => setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?,
        SocketAddr::V6(_) => setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?,
    }
    Ok(socket)
}

/// Responds to queries until the future is dropped.
pub(super) async fn serve(socket: &UdpSocket, handler: &Handler) {
    let mut query = vec![0; QUERY_BYTES_MAX];
    let mut control = nix::cmsg_space!(in6_pktinfo);
    let mut backoff = Backoff::default();
    loop {
        let received = socket.async_io(Interest::READABLE, || receive(socket, &mut query, &mut control));
        let datagram = match received.await {
            Ok(Some(datagram)) => datagram,
            Ok(None) => continue,
            Err(error) => {
                tracing::debug!(%error, "failed to receive a DNS query");
                backoff.wait().await;
                continue;
            }
        };
        backoff.reset();
        let origin = Origin {
            client: datagram.source.ip().to_canonical(),
            server: datagram.destination.address(),
            transport: Transport::Udp,
        };
        if let Some(response) = handler(&query[..datagram.length], origin)
            && let Err(error) =
                socket.async_io(Interest::WRITABLE, || send(socket, &response, &datagram)).await
        {
            tracing::debug!(%error, client = %datagram.source, "failed to send a DNS response");
        }
    }
}

/// Receives one datagram. Returns `None` if its addresses are unknown, which happens if it arrived before
/// [`bind`] had set the socket option.
fn receive(socket: &UdpSocket, buffer: &mut [u8], control: &mut [u8]) -> io::Result<Option<Datagram>> {
    let mut buffers = [IoSliceMut::new(buffer)];
    let received =
        recvmsg::<SockaddrStorage>(socket.as_raw_fd(), &mut buffers, Some(control), MsgFlags::empty())?;
    let source = received.address.and_then(|address| {
        let v4 = address.as_sockaddr_in().map(|address| SocketAddr::V4((*address).into()));
        v4.or_else(|| address.as_sockaddr_in6().map(|address| SocketAddr::V6((*address).into())))
    });
    // The interface index is cleared, because the route back to the client may use another interface. A
    // link-local client is still reached, through the scope id in its address.
    let destination = received.cmsgs()?.find_map(|message| match message {
        ControlMessageOwned::Ipv4PacketInfo(info) => {
            Some(Destination::V4(in_pktinfo { ipi_ifindex: 0, ipi_spec_dst: info.ipi_addr, ..info }))
        }
        ControlMessageOwned::Ipv6PacketInfo(info) => {
            Some(Destination::V6(in6_pktinfo { ipi6_ifindex: 0, ..info }))
        }
        _ => None,
    });
    let length = received.bytes;
    Ok(source.zip(destination).map(|(source, destination)| Datagram { length, source, destination }))
}

fn send(socket: &UdpSocket, response: &[u8], query: &Datagram) -> io::Result<()> {
    let source = match &query.destination {
        Destination::V4(info) => ControlMessage::Ipv4PacketInfo(info),
        Destination::V6(info) => ControlMessage::Ipv6PacketInfo(info),
    };
    let client = SockaddrStorage::from(query.source);
    sendmsg(socket.as_raw_fd(), &[IoSlice::new(response)], &[source], MsgFlags::empty(), Some(&client))?;
    Ok(())
}
