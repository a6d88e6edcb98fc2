"""Queries a member's DNS port, for suites that have no DNS client."""

import socket
import struct

NOERROR, REFUSED = 0, 5


def dns_code(port: int, name: str) -> int:
    """Returns the response code for the addresses of SERVICE.NAMESPACE."""
    return dns_response(port, name)[3] & 15


def dns_response(port: int, name: str, timeout: float = 30) -> bytes:
    """Returns the whole response to that query."""
    labels = b"".join(bytes([len(label)]) + label.encode() for label in f"{name}.svc.quorate.internal.".split("."))
    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.settimeout(timeout)
        udp.sendto(struct.pack("!6H", 1, 0, 1, 0, 0, 0) + labels + struct.pack("!2H", 1, 1), ("127.0.0.1", port))
        return udp.recv(512)
