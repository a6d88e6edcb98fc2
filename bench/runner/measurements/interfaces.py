"""Each interface beside its own peers, at a usual size and at ten times that."""

from collections.abc import Callable
from dataclasses import replace
from typing import get_args

from .. import programs
from ..client import Client
from ..cluster import Cluster, Role
from ..comparison import Comparison, Side, Workload, measure_comparison
from ..run import Columns, Run
from ..systems import Consul, Etcd, Quorate, ZooKeeper
from ..tables import PERFORMANCE, Table
from ..warm_up import warm_clusters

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
