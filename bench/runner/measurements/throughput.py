"""Reads, writes, locks and watches under full load, from the Rust client."""

import argparse
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial

from .. import programs
from ..client import Client
from ..cluster import Cluster, Role, settle
from ..run import BenchmarkError, Columns, Figures, Run
from ..systems import NAMES, Quorate, all_systems
from ..tables import PERFORMANCE, Row, Table
from ..warm_up import SETTLE_SECONDS, warm_clusters, warm_up

ROUND_SECONDS = 2


@dataclass(frozen=True)
class Workload:
    operation: str
    sessions: int
    callers: int
    # The role of the only member to use. By default, the sessions are spread over all.
    role: Role | None = None
    watchers: int = 0

    def open(self, run: Run, client: Client) -> None:
        client.call("open", self.sessions)
        client.call("populate")
        if self.watchers:
            client.call("watchers", run.count(self.watchers))


WORKLOADS = {
    "writes": Workload("set", sessions=8, callers=256),
    "single writes": Workload("set", sessions=1, callers=1, role="leader"),
    "single writes at a follower": Workload("set", sessions=1, callers=1, role="follower"),
    "reads": Workload("get", sessions=8, callers=256),
    "mix": Workload("mixed", sessions=64, callers=256),
    "lock": Workload("lock", sessions=16, callers=16),
    "watchers": Workload("notify", sessions=1, callers=1, watchers=1000),
}

WRITES = Row("Writes per second, 256 in flight", "writes", "rate")
SINGLE_WRITES = Row("Writes per second, one at a time", "single writes", "rate")
READS = Row("Linearizable reads per second, 256 in flight", "reads", "rate")
WATCHERS = Row("Time from a write until the last of 1,000 watchers is notified", "watchers", "p50_ms", "ms")
ROWS = [
    WRITES,
    Row("Write latency under that load, 99th percentile", "writes", "p99_ms", "ms"),
    SINGLE_WRITES,
    Row("Writes per second, one at a time, through a follower", "single writes at a follower", "rate"),
    READS,
    Row("Read latency under that load, 99th percentile", "reads", "p99_ms", "ms"),
    Row("Requests per second, nine local reads to one write, 256 in flight", "mix", "rate"),
    Row("Hand-overs per second of a lock for which 16 clients contend", "lock", "rate"),
    WATCHERS,
]
TABLE = Table("throughput", PERFORMANCE, NAMES, ROWS, peers=NAMES[1:])


def measure(run: Run) -> None:
    with warm_clusters(run, all_systems()) as clusters:
        measure_workloads(run, dict(zip(NAMES, clusters)))


def compare_builds(run: Run, options: argparse.Namespace) -> None:
    """Prints the table with a column for each build."""
    columns = tuple(f"{number}: {server}" for number, server in enumerate(options.servers, 1))
    with warm_clusters(run, [Quorate(program=server.resolve(strict=True)) for server in options.servers]) as clusters:
        measure_workloads(run, dict(zip(columns, clusters)))
    if run.failures:
        raise BenchmarkError(f"failed: {'; '.join(run.failures)}")
    cpu_rows = [
        Row(f"Members' CPU time for each operation: {step}", step, "members_cpu_us", "µs") for step in WORKLOADS
    ]
    print(Table("builds", PERFORMANCE, columns, ROWS + cpu_rows).format(run.results))


def measure_workloads(run: Run, clusters: dict[str, Cluster]) -> None:
    for step, workload in WORKLOADS.items():
        run.step(step, partial(compare, run, clusters, workload))


def compare(run: Run, clusters: dict[str, Cluster], workload: Workload) -> Columns:
    with ExitStack() as stack:
        clients = {}
        for column, cluster in clusters.items():
            client = stack.enter_context(Client(programs.rust(), cluster, cluster.members_for(workload.role)))
            clients[column] = client
            workload.open(run, client)
            warm_up(run, client, workload.operation, workload.callers)

        def one_round(column: str) -> Figures:
            settle(run.seconds(SETTLE_SECONDS))
            return clients[column].repeat(workload.operation, workload.callers, run.seconds(ROUND_SECONDS))

        return run.alternate(list(clients), one_round)
