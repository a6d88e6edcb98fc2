"""Each interface beside its own peers, at a usual size and at ten times that."""

from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import partial
from itertools import groupby
from typing import get_args

from .. import programs
from ..client import Client
from ..cluster import Cluster, Role, settle
from ..run import Columns, Figures, Run
from ..systems import Consul, Etcd, Quorate, ZooKeeper
from ..tables import PERFORMANCE, Row, Table, two_digits
from ..warm_up import SETTLE_SECONDS, warm_clusters, warm_up

ROUND_SECONDS = 0.6
FACTORS = (1, 10)
VALUE_BYTES = 130
WATCHERS = 100

# The columns of the manual's table.
WRITES = "Writes"
READS = "Reads"
ONE_WRITE = "One write at a time"
ONE_READ = "One read at a time"
LOCK = "Contended lock"
NOTIFICATIONS = "Notifications"
KINDS = (WRITES, READS, ONE_WRITE, ONE_READ, LOCK, NOTIFICATIONS)


@dataclass(frozen=True)
class Workload:
    kind: str
    size: str
    operation: str
    callers: int
    # The commands that prepare a new client. Consecutive workloads with the same ones share it.
    opening: tuple[str, ...] = ("populate",)
    # The commands that precede this workload.
    before: tuple[str, ...] = ()
    # The role of the only member to use. By default, the client gets all.
    role: Role | None = None


@dataclass(frozen=True)
class Side:
    """One column of a comparison. `operation` replaces the workload's, and `opening` follows the workload's."""

    name: str
    system: str
    frontend: str | None = None
    operation: str | None = None
    opening: tuple[str, ...] = ()


@dataclass(frozen=True)
class Comparison:
    """The interfaces that one client program reaches, and their peers."""

    program: Callable[[], programs.Command]
    interfaces: tuple[Side, ...]
    peers: tuple[Side, ...]
    workloads: list[Workload]

    def step(self, workload: Workload) -> str:
        return f"{self.interfaces[0].name}: {workload.kind}, {workload.size}"

    def table(self) -> Table:
        """Returns the operations per second of each side."""
        rows = [Row(f"{each.kind}, {each.size}", self.step(each), "rate") for each in self.workloads]
        return Table("", PERFORMANCE, tuple(side.name for side in self.interfaces + self.peers), rows)

    def ratios(self, interface: Side, kind: str, results: dict[str, Columns]) -> str:
        steps = [results[self.step(each)] for each in self.workloads if each.kind == kind]
        ratios = (step[interface.name]["rate"] / max(step[peer.name]["rate"] for peer in self.peers) for step in steps)
        return " / ".join(map(two_digits, ratios))


def under_load(callers: int) -> list[Workload]:
    """A read follows the write of its size, and so gets those values."""
    return [
        Workload(kind, f"{count} callers, {size} bytes", operation, count, before=(f"value {size}",))
        for count, size in ((callers * factor, VALUE_BYTES * factor) for factor in FACTORS)
        for kind, operation in ((WRITES, "set"), (READS, "get"))
    ]


def one_at_a_time() -> list[Workload]:
    before = (f"value {VALUE_BYTES}",)
    return [
        Workload(kind, "one caller", operation, 1, before=before)
        for kind, operation in ((ONE_WRITE, "set"), (ONE_READ, "get"))
    ]


def notifications(*opening: str) -> list[Workload]:
    return [
        Workload(NOTIFICATIONS, f"{count} watchers", "notify", 1, (*opening, f"watchers {count}"))
        for count in (WATCHERS * factor for factor in FACTORS)
    ]


def rust_workloads() -> list[Workload]:
    alone = ("open 1", "populate")
    workloads = [replace(each, opening=("open 5", "populate")) for each in under_load(25)]
    for role in get_args(Role):
        workloads += [replace(each, size=f"at the {role}", opening=alone, role=role) for each in one_at_a_time()]
    for count in (4 * factor for factor in FACTORS):
        workloads.append(Workload(LOCK, f"{count} contenders", "lock", count, (f"open {count}", "populate")))
    return workloads + notifications(*alone)


def library(name: str, program: Callable[[], programs.Command], callers: int, *peers: Side) -> Comparison:
    return Comparison(program, (Side(name, Quorate.name),), peers, under_load(callers) + one_at_a_time())


def like_consul(name: str, frontend: str, workloads: list[Workload]) -> Comparison:
    peer = Side(Consul.name, Consul.name, frontend)
    return Comparison(programs.go, (Side(name, Quorate.name, frontend),), (peer,), workloads)


def xds(streams: int) -> Comparison:
    """xDS has no peer, so it runs beside as many watches."""
    opening = ("services 1 5", f"subscribers xds-apart {streams} 1")
    ours = Side(f"xDS, {streams:,} streams", Quorate.name, None, "register", opening)
    watches = Side("Quorate's watches", Quorate.name, None, "notify", (f"watchers {streams}",))
    workload = Workload(NOTIFICATIONS, "one change", "", 1, ("open 1", "populate"))
    return Comparison(programs.rust, (ours,), (watches,), [workload])


ZOOKEEPER = Side(ZooKeeper.name, ZooKeeper.name)
ETCD = Side(Etcd.name, Etcd.name)
RUST_INTERFACES = (Side("Rust SDK", Quorate.name), Side("ZooKeeper's port", Quorate.name, "zookeeper"))
LISTINGS = [Workload(READS, f"{count} instances", "health", 25, before=(f"instances {count}",)) for count in (20, 200)]
LOOKUPS = [Workload(READS, f"{25 * factor} callers", "get", 25 * factor) for factor in FACTORS]
COMPARISONS = [
    Comparison(programs.rust, RUST_INTERFACES, (ZOOKEEPER, ETCD), rust_workloads()),
    library("Go library", programs.go, 25, ZOOKEEPER, ETCD),
    library("Java library", programs.java, 25, Side("Curator", ZooKeeper.name)),
    # More threads would only contend for the GIL.
    library("Python library", programs.python, 4, Side("kazoo", ZooKeeper.name)),
    library("CLI", programs.command_line, 2, Side("etcdctl", Etcd.name)),
    like_consul("Consul's KV store", "consul", under_load(25) + one_at_a_time() + notifications("populate")),
    like_consul("DNS", "dns", [*LOOKUPS, Workload(ONE_READ, "one caller", "get", 1)]),
    like_consul("Consul's health queries", "consul", LISTINGS),
    *(xds(WATCHERS * factor) for factor in FACTORS),
]
CLIENTS = list(dict.fromkeys(each.program for each in COMPARISONS))


class Ratios(Table):
    """Has a row for each interface, with its speed as a multiple of the best peer's."""

    def format(self, results: dict[str, Columns]) -> str:
        lines = [f"| | Beside | {' | '.join(KINDS)} |", "|---|---|" + "--:|" * len(KINDS)]
        for comparison in COMPARISONS:
            peers = ", ".join(peer.name for peer in comparison.peers)
            for interface in comparison.interfaces:
                cells = [comparison.ratios(interface, kind, results) for kind in KINDS]
                lines.append(f"| {interface.name} | {peers} | {' | '.join(cells)} |")
        return "\n".join(lines)


ROWS = [row for each in COMPARISONS for row in each.table().rows]
TABLE = Ratios("interfaces", PERFORMANCE, KINDS, ROWS, peers=(ZooKeeper.name, Etcd.name, Consul.name))


def measure(run: Run) -> None:
    """Also prints the table of each comparison."""
    systems = [Quorate(frontends=("zookeeper", "consul", "dns")), ZooKeeper(), Etcd()]
    with warm_clusters(run, systems) as warm, Cluster(Consul()) as consul:
        clusters = {cluster.system.name: cluster for cluster in (*warm, consul)}
        for cluster in warm[0], consul:
            with Client(programs.go(), cluster, frontend="consul") as client:
                client.call("instances", 3)
        for comparison in COMPARISONS:
            measure_comparison(run, comparison, clusters)
            if (table := comparison.table()).steps <= run.results.keys():
                print(table.format(run.results), end="\n\n", flush=True)


def measure_comparison(run: Run, comparison: Comparison, clusters: dict[str, Cluster]) -> None:
    sides = comparison.interfaces + comparison.peers
    # A JVM stays warm for an operation.
    warmed: set[str] = set()
    for _, group in groupby(comparison.workloads, lambda each: (each.opening, each.role)):
        workloads = list(group)
        if all(comparison.step(each) in run.results for each in workloads):
            continue
        with ExitStack() as stack:
            clients = {}
            for side in sides:
                cluster = clusters[side.system]
                members = cluster.members_for(workloads[0].role)
                clients[side] = stack.enter_context(Client(comparison.program(), cluster, members, side.frontend))
                for command in workloads[0].opening + side.opening:
                    clients[side].call(command)
            for workload in workloads:
                run.step(comparison.step(workload), partial(compare, run, clients, workload, warmed))


def compare(run: Run, clients: dict[Side, Client], workload: Workload, warmed: set[str]) -> Columns:
    for side, client in clients.items():
        for command in workload.before:
            client.call(command)
        if side.operation is None and workload.operation not in warmed:
            warm_up(run, client, workload.operation, workload.callers, is_java=side.name == "Java library")
    warmed.add(workload.operation)
    sides = {side.name: side for side in clients}

    def one_round(name: str) -> Figures:
        settle(run.seconds(SETTLE_SECONDS))
        side = sides[name]
        if side.operation is None:
            return clients[side].repeat(workload.operation, workload.callers, run.seconds(ROUND_SECONDS))
        # Members delay a service's changes if they follow each other closely, so this times a single one.
        return {"rate": 1000 / clients[side].call("repeat", side.operation, 1, 1)["p50_ms"]}

    return run.alternate(list(sides), one_round)
