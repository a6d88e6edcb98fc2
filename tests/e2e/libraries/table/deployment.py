"""A cluster with one team, one library's client behind a proxy, and an operator who bypasses both."""

import itertools
import random
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import grpc

from quorate.v1 import znodes_pb2, znodes_pb2_grpc
from support.cluster import Cluster
from support.command_line import Quorate, replace
from support.polling import TIMEOUT, eventually
from support.proxy import Proxy

from ..driver import TTL, Driver
from .traffic import Traffic

HOME = "/apps/shop"
LOCKS = f"{HOME}/locks"
QUEUE = f"{HOME}/queue"
ELECTION = f"{HOME}/election"
SHARES = f"{HOME}/shares"
JOBS = f"{HOME}/jobs"
DONE = f"{HOME}/done"
PRESENCE = f"{HOME}/presence"
WRITES = f"{HOME}/writes"
SERVICE = "shop/plain"
SHARDED = "shop/sharded"
# These are outside the team's subtree, so that its budget does not slow the operator's changes.
WATCHED = "/shared/watched"
SMALL = "/shared/small"
LARGE = "/shared/large"
BURST = "/shared/burst"
# The client may only read this election, whose node does not exist.
VACANT = "/shared/vacant"
# Events omit values of more than 1 KiB.
SIZES = {WATCHED: 0, f"{SMALL}/cert": 0, f"{SMALL}/key": 0, f"{LARGE}/cert": 2000, f"{LARGE}/key": 2000}
LONG_TTL_MS = 900_000

# Reserving ports is not thread-safe.
ports_mutex = threading.Lock()


@dataclass(frozen=True)
class Setup:
    members: int = 1
    locks: int = 3
    waiters: int = 8
    # The seconds between the operator's changes.
    change_interval: float = 0.5
    # Further large values in the cache. Each change writes a tenth of them.
    busy_values: int = 0
    sessions_budget: int = 1000
    has_small_disk: bool = False
    # Whether a second client, which holds nothing, does the watching and caching.
    has_reader: bool = False
    # Whether the members reach each other through a proxy too. The client then starts on a follower.
    has_peer_proxy: bool = False
    ttl: int = TTL
    # Whether the client knows only the address of a load balancer.
    has_one_address: bool = False
    # Whether a limit on threads can apply to the client.
    is_limited: bool = False


@dataclass(frozen=True)
class Totals:
    seconds: float
    sent: Counter[str]
    transactions: int
    changes: int
    writes: int
    connections: int

    def __sub__(self, earlier: "Totals") -> "Totals":
        return Totals(**{name: value - getattr(earlier, name) for name, value in vars(self).items()})


class Deployment:
    """Each run has its own cluster, so that the log's entries and the team's usage are those of one client."""

    def __init__(self, stack: ExitStack, library: str, setup: Setup) -> None:
        self.stack = stack
        self.library = library
        self.setup = setup
        self.changes = 0
        self.written: list[str] = []
        # What has happened during the fault. It is set when the fault ends.
        self.cost: Totals
        self._values = itertools.count(1)
        self._busy = [f"{LARGE}/status-{number}" for number in range(setup.busy_values)]
        self.has_burst = False
        # Held while a fault or a condition has frozen members, so that the other does not resume them.
        self.freezing = threading.Lock()
        self._start_cluster()
        self._create_team()

        self.traffic = Traffic()
        self.proxy = stack.enter_context(Proxy(self.cluster.ports["client"], self.member, tap=self.traffic.tap))
        self.log = self.cluster.directory / "client.log"
        self._threads = stack.enter_context(ThreadPoolExecutor(8))
        self.client = self._start_client()
        self.reader = self._start_client() if setup.has_reader else self.client

    def _start_cluster(self) -> None:
        with ports_mutex:
            options = "--default-access=deny", f"--session-timeout-max-ms={LONG_TTL_MS}"
            self.cluster = Cluster(self.setup.members, *options)
        if self.setup.has_peer_proxy:
            self.peer_proxy = self.stack.enter_context(Proxy(self.cluster.ports["peer"]))
            addresses = enumerate(zip(self.peer_proxy.endpoints, self.cluster.endpoints), 1)
            initial = "--initial-cluster=" + ",".join(f"{id}={peer}/{client}" for id, (peer, client) in addresses)
            for command in self.cluster.commands:
                command[:] = [initial if str(word).startswith("--initial-cluster") else word for word in command]
        self.data = self.cluster.directory / "1"
        if self.setup.has_small_disk:
            self.data.mkdir()
            mount = 'mount -t tmpfs -o size=200m,mode=700 disk "$0" && exec "$@"'
            self.cluster.commands[0][:0] = ["unshare", "--map-root-user", "--mount", "sh", "-c", mount, self.data]
        self.stack.enter_context(self.cluster)
        if self.setup.has_small_disk:
            self.data = Path(f"/proc/{self.cluster.processes[0].pid}/root{self.data}")

        superuser = Quorate([f"unix:{self.data}/admin.sock"])
        token = superuser.run("token", "create", "operator").strip()
        superuser.run("role", "grant", "admin", "token:operator")
        # The worst case is a fault of the leader, with the client on it. The operator uses another member.
        self.member: int = superuser("cluster", "status")["leader"] - 1
        if self.setup.has_peer_proxy:
            self.member = (self.member + 1) % self.setup.members
        endpoint = self.cluster.endpoints[self.member - 1]
        self.operator = Quorate([endpoint], token)
        self.channel = self.stack.enter_context(
            grpc.insecure_channel(endpoint, [("grpc.max_reconnect_backoff_ms", 500)])
        )
        self.znodes = znodes_pb2_grpc.ZnodesStub(self.channel)
        self._metadata = [("authorization", f"Bearer {token}")]

    def _create_team(self) -> None:
        self.operator.run("team", "create", "shop", "token:shop", f"--sessions={self.setup.sessions_budget}")
        self.operator.run("role", "allow", "shop", "r", "/shared")
        self.operator.run("role", "allow", "admin", "cdrwa", "/shared")
        self.operator.run("role", "grant", "shop", "token:operator")
        self.token = self.cluster.directory / "token"
        self.issue_token("1h")
        paths = [LOCKS, QUEUE, ELECTION, SHARES, JOBS, DONE, PRESENCE, WRITES]
        paths += ["/shared", SMALL, LARGE, BURST, *SIZES, *self._busy]
        creates = [{"create": {"path": path, "data": b"0" if path in SIZES else b""}} for path in paths]
        self.call(self.znodes.Multi, znodes_pb2.MultiRequest(operations=creates))

    def _start_client(self) -> Driver:
        log = self.stack.enter_context(self.log.open("a"))
        endpoints = [self.proxy.balanced] if self.setup.has_one_address else self.proxy.endpoints
        options = {"ttl": self.setup.ttl, "is_limited": self.setup.is_limited}
        driver = Driver(self.library, endpoints, token=self.token, log=log, **options)
        return self.stack.enter_context(driver)

    def issue_token(self, ttl: str) -> None:
        replace(self.token, self.operator.run("token", "create", "shop", f"--ttl={ttl}"))

    def call(self, method: Callable[..., Any], request: object) -> Any:
        return method(request, metadata=self._metadata, timeout=TIMEOUT)

    def read(self, method: Callable[..., Any], request: object) -> Any:
        """Repeats a read until the cluster responds."""
        return eventually(lambda: self.call(method, request), interval=0.2, ignoring=grpc.RpcError)

    def get(self, path: str) -> znodes_pb2.GetResponse:
        return self.read(self.znodes.Get, znodes_pb2.GetRequest(path=path))

    def nodes(self, root: str, depth: int = 1) -> dict[int, str]:
        """Returns the paths at this depth below `root` by the zxids that created them, which are also locks' tokens."""
        page = self.read(self.znodes.Scan, znodes_pb2.ScanRequest(path=root, depth=depth))
        assert not page.more
        slashes = root.count("/") + depth
        return {node.stat.czxid: node.path for node in page.nodes if node.path.count("/") == slashes}

    def delete(self, *paths: str) -> None:
        for path in paths:
            self.call(self.znodes.Delete, znodes_pb2.DeleteRequest(path=path))

    def start_writes(self, count: int, timeout: int) -> list[str]:
        paths = [f"{WRITES}/{len(self.written) + number}" for number in range(count)]
        self.written += paths
        for path in paths:
            self.client.send("write", path, timeout * 1000)
        return paths

    def sessions(self) -> list[dict[str, Any]]:
        return self.operator("session", "list", "--team=shop")["sessions"]

    def change(self) -> None:
        """Writes the next number to all watched and cached nodes in one transaction, if the cluster accepts it."""
        value = str(next(self._values)).encode()
        sets = [{"set_data": {"path": path, "data": value.ljust(size)}} for path, size in SIZES.items()]
        # These are blank, so that the drivers do not report them.
        chosen = random.Random(value).sample(self._busy, len(self._busy) // 10)
        sets += [{"set_data": {"path": path, "data": b" " * 2000}} for path in chosen]
        with suppress(grpc.RpcError):
            self.call(self.znodes.Multi, znodes_pb2.MultiRequest(operations=sets))
            self.changes += 1

    def repeat(self, action: Callable[[], object], interval: float) -> Callable[[], None]:
        """Repeats `action` in the background. The returned function stops that, and raises the action's error."""
        stopped = threading.Event()
        self.stack.callback(stopped.set)

        def loop() -> None:
            while not stopped.wait(interval):
                action()

        running: Future[None] = self._threads.submit(loop)

        def stop() -> None:
            stopped.set()
            running.result()

        return stop

    def totals(self) -> Totals:
        zxid = self.get("/").zxid
        sent = self.traffic.sent.copy()
        return Totals(time.monotonic(), sent, zxid, self.changes, len(self.written), self.proxy.accepted)
