"""Operators see the label with which a client names itself, whichever member they ask."""

import json
import queue
import subprocess
from contextlib import ExitStack
from typing import Any
from urllib.request import Request, urlopen

import grpc
import pytest

from quorate.v1 import common_pb2, operations_pb2, session_pb2, session_pb2_grpc
from support.cluster import Cluster
from support.command_line import Quorate
from support.polling import TIMEOUT, eventually

pytestmark = pytest.mark.cluster(3, "--admin-access=roles", frontends=["console"])

HOSTILE = "\x1b[2J\n\u202e<b>"


class Connection:
    """A session stream that sends no heartbeats."""

    def __init__(self, stack: ExitStack, endpoint: str, label: str, token: str = "", **fields: Any) -> None:
        self.channel = stack.enter_context(grpc.insecure_channel(endpoint, [("grpc.enable_http_proxy", 0)]))
        self.frames: queue.SimpleQueue[Any] = queue.SimpleQueue()
        stack.callback(self.frames.put, None)
        self.frames.put(session_pb2.ClientFrame(connect=session_pb2.Connect(label=label, timeout_ms=60_000, **fields)))
        headers = [("authorization", f"Bearer {token}")] if token else []
        self.stream = session_pb2_grpc.SessionStub(self.channel).Open(iter(self.frames.get, None), metadata=headers)
        self.greeting = next(self.stream)
        self.id = hex(self.greeting.connected.session_id)

    def contend(self, lock: str) -> None:
        create = operations_pb2.Create(path=f"{lock}/a__lock__", mode=common_pb2.CREATE_MODE_EPHEMERAL_SEQUENTIAL)
        self.frames.put(session_pb2.ClientFrame(requests=[session_pb2.Request(write_number=1, create=create)]))
        next(self.stream)


def new_token(cluster: Cluster, name: str) -> str:
    return cluster.superuser.run("token", "create", name).strip().removeprefix("token:")


def console(cluster: Cluster, route: str, token: str = "") -> Any:
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    with urlopen(Request(f"http://{cluster.addresses('console')[0]}/api/{route}", headers=headers), timeout=TIMEOUT) as page:
        return json.load(page)


def test_a_label_follows_its_session_and_outlasts_its_connection(cluster: Cluster, stack: ExitStack) -> None:
    cluster.superuser("create", "/moved")
    first = Connection(stack, cluster.endpoints[1], "first")
    first.contend("/moved")
    connected = first.greeting.connected
    resume = {"session_id": connected.session_id, "password": connected.password}
    second = Connection(stack, cluster.endpoints[2], HOSTILE, resume=resume)
    second.channel.close()
    eventually(lambda: cluster.superuser("session", "show", first.id)["connected"], expected=False)

    for index in range(3):
        operator = Quorate([f"unix:{cluster.directory}/{index + 1}/admin.sock"])
        assert operator("locks", "/moved")["locks"][0]["queue"][0]["label"] == HOSTILE
        assert {each["id"]: each["label"] for each in operator("session", "list")["sessions"]}[first.id] == HOSTILE
    for command in ("locks",), ("session", "list"), ("session", "show", first.id):
        assert r"\u{1b}[2J\n\u{202e}<b>" in cluster.superuser.run(*command)
    cluster.superuser("session", "close", first.id)
    eventually(lambda: cluster.superuser("session", "show", first.id)["label"], HOSTILE)


def test_top_shows_the_label_of_a_busy_session(cluster: Cluster, stack: ExitStack) -> None:
    busy = Connection(stack, cluster.endpoints[1], "busy@web-1:7")
    read = session_pb2.ClientFrame(requests=[session_pb2.Request(xid=1, get=operations_pb2.Get(path="/"))])
    command = [*cluster.superuser.command, "top", "--sessions", "--duration=500ms"]

    def sample() -> str:
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as top:
            while top.poll() is None:
                busy.frames.put(read)
                next(busy.stream)
            return top.communicate()[0]

    eventually(lambda: f"{busy.id} 127.0.0.1 busy@web-1:7" in sample())


def test_a_label_has_at_most_256_bytes(cluster: Cluster, stack: ExitStack) -> None:
    assert Connection(stack, cluster.endpoints[0], "é" * 128).greeting.HasField("connected")
    refused = Connection(stack, cluster.endpoints[0], "é" * 128 + "x").greeting.refused
    assert refused.kind == common_pb2.ERROR_KIND_TOO_LARGE
    assert "connect.label: got 257 bytes, but at most 256" in str(refused)


def test_only_operators_and_its_team_see_a_label(cluster: Cluster, stack: ExitStack) -> None:
    tokens = {name: new_token(cluster, name) for name in ("shop", "pay", "ops")}
    for team in "shop", "pay":
        cluster.superuser("team", "create", team, f"token:{team}")
    cluster.superuser("role", "grant", "operator", "token:ops")
    cluster.superuser("create", "/open")
    eventually(lambda: Quorate(cluster.endpoints[1:2], f"token:{tokens['shop']}").attempt("locks").returncode, 0)
    Connection(stack, cluster.endpoints[1], "cart", tokens["shop"]).contend("/open")

    for name, label in ("ops", "cart"), ("shop", "cart"), ("pay", None):
        caller = Quorate(cluster.endpoints[:1], f"token:{tokens[name]}")
        assert caller("locks", "/open")["locks"][0]["queue"][0]["label"] == label
        assert console(cluster, "lock?path=/open", tokens[name])["queue"][0]["label"] == label
        assert ("cart" in str(console(cluster, "sessions", tokens[name]))) == bool(label)
    assert console(cluster, "lock?path=/open")["queue"][0]["label"] is None
