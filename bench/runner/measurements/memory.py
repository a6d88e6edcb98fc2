"""The memory that each node, session, watch and Envoy adds to Quorate's members."""

import time
from collections.abc import Callable
from functools import partial

from .. import programs
from ..client import Client
from ..cluster import Cluster
from ..run import Columns, Figures, Run
from ..systems import Quorate
from ..tables import COSTS, Row, Table
from . import recovery

# Members return freed memory to the kernel every five seconds.
RELEASE_SECONDS = 7
# This includes a heartbeat of each session.
HOLD_SECONDS = 10
ENVOY_SERVICES = 1000
INSTANCES_PER_SERVICE = 20

ROWS = [
    Row("Memory for a node with a value of 100 bytes, on every member", "large tree", "bytes_each", "bytes"),
    Row("Memory for each of 1,000 idle sessions, with its connection", "sessions", "kib_each", "KiB"),
    Row("Memory for each of 100,000 watches in sessions", "watches", "bytes_each", "bytes"),
    Row("Memory for each of 1,000 watch streams without a session", "streams", "kib_each", "KiB"),
    Row("Memory for an Envoy that follows 1,000 services of 20 instances", "envoys", "kib_each", "KiB"),
    Row("CPU time to send such an Envoy its first configuration", "envoys", "opening_cpu_ms", "ms"),
]
TABLE = Table("memory", COSTS, (Quorate.name,), ROWS)

# Measures what each of a number of things costs, given a client of a new cluster.
Resource = Callable[[Run, Client, int], Figures]


def measure(run: Run) -> None:
    def step(resource: Resource, count: int) -> Columns:
        return {Quorate.name: in_new_cluster(run, resource, run.count(count))}

    recovery.measure_large_tree(run)
    run.step("sessions", partial(step, sessions, 1000))
    run.step("watches", partial(step, watches, 100_000))
    run.step("streams", partial(step, streams, 1000))
    run.step("envoys", partial(step, envoys, 1000))


def in_new_cluster(run: Run, resource: Resource, count: int) -> Figures:
    with Cluster(Quorate()) as cluster, Client(programs.rust(), cluster) as client:
        return resource(run, client, count)


def sessions(run: Run, client: Client, count: int) -> Figures:
    return added_cost(run, client, count, "open", count)


def watches(run: Run, client: Client, count: int) -> Figures:
    return added_cost(run, client, count, "idle-watches", count)


def streams(run: Run, client: Client, count: int) -> Figures:
    return added_cost(run, client, count, "idle-streams", count)


def envoys(run: Run, client: Client, count: int) -> Figures:
    services = run.count(ENVOY_SERVICES)
    client.call("services", services, INSTANCES_PER_SERVICE)
    return added_cost(run, client, count, "subscribers", "xds", count, services)


def added_cost(run: Run, client: Client, count: int, *command: object) -> Figures:
    """Returns what each of the things that the command opens costs all members together."""
    time.sleep(run.seconds(RELEASE_SECONDS))
    before = sum(client.cluster.memory_mib())
    opening = client.measure(*command)
    time.sleep(run.seconds(HOLD_SECONDS))
    kib_each = 1024 * (sum(client.cluster.memory_mib()) - before) / count
    # A session that has expired, or a stream that has ended, would make the figures too low.
    client.call("ping")
    return {
        "kib_each": kib_each,
        "bytes_each": 1024 * kib_each,
        "opening_cpu_ms": 1000 * opening["members_cpu"] / count,
    }
