"""A member that is upgraded too early, beside a majority of release 0.8.0, exits and changes nothing.

The majority is a stub that knows only the handshake, so that the tests need no programs of that release.
docs/internals/formats.md describes the frames.
"""

import socketserver
import threading
from contextlib import ExitStack, suppress

from support.polling import TIMEOUT

from .recorded import PORTS, RecordedCluster, reserved_ports

HANDSHAKE_REQUEST = 12
HANDSHAKE_RESPONSE = 10


class OldPeer(socketserver.StreamRequestHandler):
    """Responds to a handshake with the caller's own fields, but as another member of 0.8.0."""

    def handle(self) -> None:
        with suppress(ConnectionError):
            if self.rfile.read(8) != b"quoratec":
                return
            self.wfile.write(b"quoratec")
            while length := int.from_bytes(self.rfile.read(4)):
                cluster, rest = split_varint(self.rfile.read(length)[1:])
                caller, callee, kind = rest[:3]
                if kind != HANDSHAKE_REQUEST:
                    return
                # Of two values for a protobuf field, the later one counts. These are the member, its release, and the
                # newest cluster version that it supports.
                greeting = split_varint(rest[3:])[1] + bytes([8, callee]) + b"\x12\x050.8.0" + bytes([32, 7])
                size = bytes([len(greeting) & 0x7F | 0x80, len(greeting) >> 7])
                frame = b"\0" + cluster + bytes([callee, caller, HANDSHAKE_RESPONSE]) + size + greeting
                self.wfile.write(len(frame).to_bytes(4) + frame)


class Listener(socketserver.ThreadingTCPServer):
    allow_reuse_address = True
    daemon_threads = True


def split_varint(data: bytes) -> tuple[bytes, bytes]:
    end = next(index for index, byte in enumerate(data) if byte < 0x80) + 1
    return data[:end], data[end:]


def test_a_member_beside_an_old_majority_exits_with_the_upgrade_step(stack: ExitStack) -> None:
    stack.enter_context(reserved_ports())
    for member in 2, 3:
        listener = stack.enter_context(Listener(("127.0.0.1", PORTS[member] + 1), OldPeer))
        threading.Thread(target=listener.serve_forever, daemon=True).start()
        stack.callback(listener.shutdown)
    early = RecordedCluster("0.8.0", 1, None)

    def stored() -> dict[str, bytes]:
        return {file.name: file.read_bytes() for file in early.directory.glob("1/log/*.seg")}

    before = stored()
    early.start(0)
    stack.callback(early.kill, 0)
    assert early.processes[0].wait(TIMEOUT) == 1
    message = (early.directory / "1.log").read_text().splitlines()[-1]
    assert "runs release 0.8.0" in message and "Upgrade all members to 0.9.1 first" in message
    assert before and stored() == before
