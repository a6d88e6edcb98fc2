"""Counts what a client sends, from the HTTP/2 frames of its plaintext connections."""

from collections import Counter, defaultdict
from collections.abc import Callable

from google.protobuf.message import DecodeError

from quorate.v1 import session_pb2
from support.proxy import Direction

from ..driver import LONG_TTL, TTL

PREFACE_BYTES = 24
FRAME_HEADER_BYTES = 9
MESSAGE_HEADER_BYTES = 5
# By their numbers in RFC 9113.
FRAME_TYPES = ("DATA", "HEADERS", "PRIORITY", "RST_STREAM", "SETTINGS", "PUSH_PROMISE", "PING", "GOAWAY")
FRAME_TYPES += ("WINDOW_UPDATE", "CONTINUATION")


class Traffic:
    """`sent` counts each type of frame. In place of DATA, it counts each `heartbeat` and each other `request`."""

    def __init__(self) -> None:
        self.sent: Counter[str] = Counter()
        self.received_bytes = 0
        # Runs in the proxy's thread, before the proxy forwards the heartbeat.
        self.on_heartbeat: Callable[[], None] = lambda: None

    def tap(self, direction: Direction) -> Callable[[bytes], None]:
        return Connection(self).feed if direction == "request" else self._count_received

    def _count_received(self, data: bytes) -> None:
        self.received_bytes += len(data)


class Connection:
    def __init__(self, traffic: Traffic) -> None:
        self.traffic = traffic
        self.preface_left = PREFACE_BYTES
        self.unparsed = bytearray()
        self.bodies: dict[int, bytearray] = defaultdict(bytearray)
        self.session_streams: set[int] = set()

    def feed(self, data: bytes) -> None:
        self.unparsed += data[self.preface_left :]
        self.preface_left = max(0, self.preface_left - len(data))
        while frame := take(self.unparsed, FRAME_HEADER_BYTES + int.from_bytes(self.unparsed[:3])):
            if (kind := FRAME_TYPES[frame[3]]) != "DATA":
                self.traffic.sent[kind] += 1
                continue
            stream = int.from_bytes(frame[5:9])
            body = self.bodies[stream]
            body += frame[FRAME_HEADER_BYTES:]
            while message := take(body, MESSAGE_HEADER_BYTES + int.from_bytes(body[1:5])):
                self._count(stream, message[MESSAGE_HEADER_BYTES:])

    def _count(self, stream: int, message: bytes) -> None:
        if stream not in self.session_streams:
            self.traffic.sent["request"] += 1
            if opens_session(message):
                self.session_streams.add(stream)
            return
        frame = session_pb2.ClientFrame.FromString(message)
        self.traffic.sent["request"] += len(frame.requests)
        if frame.HasField("heartbeat"):
            self.traffic.sent["heartbeat"] += 1
            self.traffic.on_heartbeat()
        elif not frame.requests:
            self.traffic.sent["acknowledgement"] += 1


def opens_session(message: bytes) -> bool:
    """Recognises `Session.Open` by its first message, because the method's name is in compressed headers."""
    try:
        connect = session_pb2.ClientFrame.FromString(message).connect
    except DecodeError:
        return False
    is_new = connect.timeout_ms in (TTL * 1000, LONG_TTL * 1000)
    return is_new or bool(connect.resume.session_id and connect.resume.password)


def take(buffer: bytearray, size: int) -> bytes:
    """Removes and returns `size` bytes, or none if the buffer has fewer."""
    if len(buffer) < size:
        return b""
    taken = bytes(buffer[:size])
    del buffer[:size]
    return taken
