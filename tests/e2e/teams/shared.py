"""A cluster that several teams share, and a team's clients of each protocol on a host of their own."""

import http.client
import json
import logging
import queue
import subprocess
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Self

import grpc
from kazoo.client import KazooClient

from quorate.v1 import common_pb2, session_pb2, session_pb2_grpc
from support.cluster import Cluster
from support.command_line import Quorate
from support.polling import TIMEOUT
from support.proxy import Proxy

MEMORY_CAP = 768 << 20

# kazoo logs every connection that a member closes.
logging.getLogger("kazoo").setLevel(logging.CRITICAL)


class RefusedError(Exception):
    """A request has failed with this message."""


class Shared(Cluster):
    """Members under a memory cap that deny access by default. The admin connects as any other client does."""

    def __init__(self, members: int, *options: str, memory_mb: int = 64) -> None:
        defaults = ["--default-access=deny", f"--client-memory-mb={memory_mb}", "--console-writes=true"]
        super().__init__(members, *defaults, *options, frontends=["zookeeper", "consul", "console"])
        for index, command in enumerate(self.commands):
            command[:0] = ["prlimit", f"--data={MEMORY_CAP}"]
            command.append(f"--audit-log={self.directory}/audit-{index + 1}.json")
        self.root = User(self, "root", "")

    def __enter__(self) -> Self:
        super().__enter__()
        self.admin = self.user("ann")
        self.root.run("role", "grant", "admin", "token:ann")
        return self

    def user(self, name: str) -> "User":
        return User(self, name, self.root.run("token", "create", name).strip())

    def team(self, name: str, *options: str) -> "User":
        member = self.user(name)
        self.admin.run("team", "create", name, f"token:{name}", *options)
        return member


@dataclass
class User:
    """The holder of a token. Without one, it uses the admin socket."""

    cluster: Shared
    name: str
    token: str

    def attempt(self, *arguments: object, stdin: str = "") -> subprocess.CompletedProcess[str]:
        caller = Quorate(self.cluster.endpoints, f"token:{self.token}") if self.token else self.cluster.superuser
        return caller.attempt(*arguments, stdin=stdin)

    def run(self, *arguments: object, stdin: str = "") -> str:
        result = self.attempt(*arguments, stdin=stdin)
        if result.returncode != 0:
            raise RefusedError(result.stderr)
        return result.stdout

    def json(self, *arguments: object) -> Any:
        return json.loads(self.run("--output=json", *arguments))

    def usage(self) -> dict[tuple[str, str], int]:
        return {(row["team"], row["kind"]): row["used"] for row in self.json("team", "list")["budgets"]}


class Host(ExitStack):
    """A user's clients at one loopback address. They stay open until this context ends."""

    def __init__(self, user: User, number: int) -> None:
        super().__init__()
        self.user, self.team, self.address = user, user.name, f"127.0.0.{number}"
        self.credentials = [common_pb2.Credential(scheme="token", credential=user.token.encode())]

    def new_channel(self) -> grpc.Channel:
        options = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]
        return self.enter_context(grpc.insecure_channel(self.relay("client"), options))

    @cached_property
    def channel(self) -> grpc.Channel:
        return self.new_channel()

    def first_of(self, stream: Any) -> Any:
        self.callback(stream.cancel)
        return next(stream)

    def new_session(self) -> None:
        done = threading.Event()
        self.callback(done.set)

        def frames() -> Iterator[Any]:
            yield session_pb2.ClientFrame(connect={"timeout_ms": 60_000, "credentials": self.credentials})
            done.wait()

        greeting = self.first_of(session_pb2_grpc.SessionStub(self.channel).Open(frames()))
        if greeting.HasField("refused"):
            raise RefusedError(greeting.refused.detail)

    def new_kazoo(self) -> KazooClient:
        client = KazooClient(self.relay("zookeeper"), timeout=40, connection_retry={"max_tries": 1})
        client.start(TIMEOUT)
        self.callback(client.close)
        self.callback(client.stop)
        client.add_auth_async("token", self.user.token)
        client.exists_async(f"/apps/{self.team}").get(timeout=TIMEOUT)
        return client

    @cached_property
    def kazoo(self) -> KazooClient:
        return self.new_kazoo()

    def http(self, listener: str, method: str, path: str, body: str | None = None) -> str:
        """Sends a request to Consul's API or the console, on a new connection."""
        connection = http.client.HTTPConnection("127.0.0.1", self.port(listener), TIMEOUT, (self.address, 0))
        headers = {"Authorization": f"Bearer {self.user.token}"}
        if listener == "console":
            headers |= {"Sec-Fetch-Site": "same-origin", "X-Quorate-Console": "1"}
        self.enter_context(closing(connection)).request(method, path, body, headers)
        response = connection.getresponse()
        text = response.read().decode()
        if response.status != 200:
            raise RefusedError(text)
        return text

    def port(self, listener: str) -> int:
        return self.user.cluster.ports[listener][0]

    def relay(self, listener: str) -> str:
        """Returns an endpoint that leads to a member from this host. grpcio and kazoo cannot choose their address."""
        return self.enter_context(Proxy([self.port(listener)], source=self.address)).address


class Stream:
    """A session's stream, which resumes the `earlier` one if there is any. Read it through one of its iterators."""

    def __init__(self, host: Host, earlier: "Stream | None" = None, acknowledged: int = 0, **options: object) -> None:
        self.frames: queue.Queue[Any] = queue.Queue()
        host.callback(self.frames.put, None)
        resume = earlier and {"session_id": earlier.connected.session_id, "password": earlier.connected.password}
        connect = {"timeout_ms": 40_000, "credentials": host.credentials, "resume": resume, **options}
        self.send(connect=connect, acknowledged=acknowledged)
        self.call = session_pb2_grpc.SessionStub(host.channel).Open(iter(self.frames.get, None), timeout=2 * TIMEOUT)
        self.connected: Any = host.first_of(self.call).connected
        self.messages = (message for frame in self.call for message in frame.messages)
        self.replies = (message.reply for message in self.messages)
        self.notices = (notice for frame in self.call for notice in frame.notices)

    def send(self, **fields: object) -> None:
        self.frames.put(session_pb2.ClientFrame(**fields))
