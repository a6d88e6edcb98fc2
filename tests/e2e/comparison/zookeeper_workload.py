"""Generates requests in ZooKeeper's protocol. It uses only kazoo's encoding, because a client's retries hide errors."""

import socket
import struct
from collections.abc import Iterator
from operator import methodcaller
from random import Random
from typing import Any

from kazoo.protocol import serialization as wire
from kazoo.security import OPEN_ACL_UNSAFE, READ_ACL_UNSAFE

from support.polling import TIMEOUT

from .member import HOME, TTL_MS, Member
from .workload import Outcome, Step, Workload, stable

EVENT_XID = -1
AUTH_XID = -4


class ZooKeeper(Workload):
    steps_per_round = 400

    def __init__(self, member: Member) -> None:
        super().__init__(member)
        self.connection: socket.socket | None = None
        self.session = (0, bytes(16))
        member.stack.callback(self.disconnect)

    def steps(self, chance: Random) -> Iterator[Step]:
        had_wrong_token = False
        for _ in range(100):
            action = chance.choices(["request", "connect", "delete", "budget"], [20, 2, 1, 1])[0]
            if action == "connect" or not self.connection:
                kind = chance.choice(["new", "resumed"]) if self.session[0] else "new"
                other = chance.choice(list(self.member.tokens))
                callers = chance.choice([["team"], ["team"], [other], [other, "team"]])
                had_wrong_token = had_wrong_token and kind == "resumed"
                situation = f"{kind} session after a wrong token" if had_wrong_token else f"{kind} session"
                yield Step(f"login ({situation}, {', '.join(callers)})", "", methodcaller("log_in", kind, callers))
                had_wrong_token = had_wrong_token or "truncated" in callers
            elif action == "delete":
                yield self.deletion_step(chance)
            elif action == "budget":
                yield self.budget_step(chance)
            else:
                request = random_request(chance)
                yield Step(type(request).__name__, request, methodcaller("call", request))

    def log_in(self, kind: str, callers: list[str]) -> Outcome:
        """Connects, authenticates as each caller, and reads. Returns the statuses up to the first error."""
        self.disconnect()
        self.connection = socket.create_connection(("127.0.0.1", self.member.cluster.ports["zookeeper"][0]), TIMEOUT)
        session = self.session if kind == "resumed" else (0, bytes(16))
        self.send(wire.Connect(0, 0, TTL_MS, *session, False).serialize())
        granted, _ = wire.Connect.deserialize(self.receive(), 0)
        self.session = (granted.session_id, granted.passwd)
        if not granted.time_out:
            self.disconnect()
            return {"status": "expired"}
        logins = [wire.Auth(0, "token", self.member.tokens[caller]) for caller in callers if caller != "anonymous"]
        statuses = []
        for request in [*logins, wire.Exists(HOME, None)]:
            statuses.append(self.call(request)["status"])
            if statuses[-1] != "OK":
                self.disconnect()
                break
        return {"status": ",".join(statuses), "timeout_ms": granted.time_out}

    def call(self, request: Any) -> Outcome:
        """Returns the reply, and the events that precede it."""
        events = []
        xid = AUTH_XID if isinstance(request, wire.Auth) else 1
        try:
            self.send(struct.pack("!ii", xid, request.type) + request.serialize())
            while True:
                frame = self.receive()
                header, offset = wire.ReplyHeader.deserialize(frame, 0)
                if header.xid != EVENT_XID:
                    break
                events.append(wire.Watch.deserialize(frame, offset)[0])
        except ConnectionError:
            self.disconnect()
            return {"status": "disconnected"}
        if isinstance(request, wire.Close):
            self.disconnect()
        if header.err:
            return {"status": str(header.err), "events": events}
        reply = request.deserialize(frame, offset) if hasattr(request, "deserialize") else None
        return {"status": "OK", "events": events, "reply": stable(reply)}

    def disconnect(self) -> None:
        if self.connection:
            self.connection.close()
            self.connection = None

    def send(self, frame: bytes) -> None:
        if not self.connection:
            raise ConnectionError
        self.connection.sendall(len(frame).to_bytes(4) + frame)

    def receive(self) -> bytes:
        return self.read(int.from_bytes(self.read(4)))

    def read(self, length: int) -> bytes:
        data = b""
        while len(data) < length:
            if not self.connection or not (part := self.connection.recv(length - len(data))):
                raise ConnectionError
            data += part
        return data


def random_request(chance: Random) -> Any:
    path = HOME + chance.choice(["/a", "/a", "/a", "/a/b", "/c", "/c", "//"])
    data = chance.choice([None, b"", b"value"])
    version = chance.choice([-1, -1, 0, 1])
    acl: list[Any] = chance.choices([OPEN_ACL_UNSAFE, READ_ACL_UNSAFE, []], [10, 1, 1])[0]
    create = wire.Create(path, data, acl, chance.choice([0, 0, 0, 1, 2, 3]))
    writes = [create, create, wire.SetData(path, data, version), wire.Delete(path, version)]
    weighted = [
        (16, chance.choice(writes)),
        (16, chance.choice([wire.Exists, wire.GetData, wire.GetChildren2])(path, chance.random() < 0.7)),
        (4, chance.choice([wire.GetACL(path), wire.SetACL(path, acl, version), wire.Sync(path)])),
        (3, wire.Transaction(chance.choices([*writes, wire.CheckVersion(path, version)], k=2))),
        (1, wire.Close()),
    ]
    weights, requests = zip(*weighted, strict=True)
    return chance.choices(requests, weights)[0]
