"""Reads, writes, locks and watches under full load, from the Rust client."""

import argparse

from .. import programs
from ..cluster import Cluster
from ..comparison import Comparison, Side, Workload, measure_comparison
from ..run import BenchmarkError, Run
from ..systems import NAMES, Quorate, all_systems
from ..tables import PERFORMANCE, Row, Table
from ..warm_up import warm_clusters

ROUND_SECONDS = 2
WORKLOADS = [
    Workload("writes", "", "set", 256, ("open 8", "populate")),
    Workload("single writes", "", "set", 1, ("open 1", "populate"), role="leader"),
    Workload("single writes at a follower", "", "set", 1, ("open 1", "populate"), role="follower"),
    Workload("reads", "", "get", 256, ("open 8", "populate")),
    Workload("mix", "", "mixed", 256, ("open 64", "populate")),
    Workload("lock", "", "lock", 16, ("open 16", "populate")),
    Workload("watchers", "", "notify", 1, ("open 1", "populate", "watchers 1000")),
]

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
    steps = [each.kind for each in WORKLOADS]
    cpu_rows = [Row(f"Members' CPU time for each operation: {step}", step, "members_cpu_us", "µs") for step in steps]
    print(Table("builds", PERFORMANCE, columns, ROWS + cpu_rows).format(run.results))


def measure_workloads(run: Run, clusters: dict[str, Cluster]) -> None:
    sides = tuple(Side(column, column) for column in clusters)
    measure_comparison(run, Comparison(programs.rust, (), sides, WORKLOADS, ROUND_SECONDS), clusters)
