"""A stand-in for ClickHouse Keeper, whose open nodes have empty ACLs, and whose cversion may count only creates."""

import posixpath
import socket
import struct
import threading

# The nodes of an old and of a recent Keeper.
OLD = ["/", "/tables", "/tables/blocks"]
RECENT = [*OLD, "/keeper", "/keeper/feature_flags"]
GET_DATA, GET_ACL, GET_CHILDREN = 4, 6, 8
NO_NODE = -101


def start(paths: list[str], cversion: int) -> str:
    """Serves one client's reads of these empty nodes, and returns the address."""
    listener = socket.create_server(("127.0.0.1", 0))
    threading.Thread(target=serve, args=(listener, paths, cversion), daemon=True).start()
    return f"127.0.0.1:{listener.getsockname()[1]}"


def with_length(data: bytes) -> bytes:
    return len(data).to_bytes(4) + data


def serve(listener: socket.socket, paths: list[str], cversion: int) -> None:
    with listener, listener.accept()[0] as connection, connection.makefile("rb") as incoming:
        requests = iter(lambda: incoming.read(int.from_bytes(incoming.read(4))), b"")
        next(requests)
        # The protocol's version, the timeout, the session, its password, and whether it is read-only.
        connection.sendall(with_length(struct.pack("!iiq", 0, 30_000, 1) + with_length(bytes(16)) + b"\0"))
        for request in requests:
            connection.sendall(with_length(respond(request, paths, cversion)))


def respond(request: bytes, paths: list[str], cversion: int) -> bytes:
    xid, opcode = struct.unpack_from("!ii", request)
    # A ping has no path.
    path = request[12 : 12 + int.from_bytes(request[8:12])].decode() or "/"
    if path not in paths:
        return struct.pack("!iqi", xid, 1, NO_NODE)
    header = struct.pack("!iqi", xid, 1, 0)
    children = [posixpath.basename(child).encode() for child in paths[1:] if posixpath.dirname(child) == path]
    if opcode in (GET_DATA, GET_ACL):
        # All other fields of the stat are zero.
        stat = struct.pack("!36xi16xi8x", cversion, len(children))
        return header + with_length(b"") + stat
    if opcode == GET_CHILDREN:
        return header + len(children).to_bytes(4) + b"".join(map(with_length, children))
    return header
