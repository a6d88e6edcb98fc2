"""The time to recover from a crash, and the cost of an idle cluster and of a large tree."""

import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from statistics import median

from .. import programs
from ..client import Client
from ..cluster import Cluster, cores_used
from ..run import Columns, Figures, Run, describe
from ..systems import NAMES, all_systems
from ..tables import PERFORMANCE, Row, Table
from ..warm_up import warm_clusters

NODES = 1_000_000
CHILDREN_PER_PARENT = 1000
FAILOVER_SESSIONS = 6
LOAD_SECONDS_BEFORE_KILL = 2
# These workloads depend little on compiled code, and each needs its own cluster.
JVM_WARM_UP_SECONDS = 15
# The time in which members finish their start or a load, and return freed memory to the kernel.
QUIET_SECONDS = 10
# This includes the periodic work that members do every few seconds.
IDLE_SECONDS = 20

FAILOVER = Row("Time without writes after the leader is killed", "failover", "median_ms", "ms")
MEMORY = Row("Memory of a server that stores a million values", "large tree", "memory_mib", "MiB")
IDLE_CPU = Row("CPU time that three idle servers use in each second, in total", "idle", "cpu_ms", "ms")
ROWS = [
    FAILOVER,
    Row("Longest such time in five kills", "failover", "longest_ms", "ms"),
    Row("Time until a restarted follower with a million values is current", "large tree", "restart_seconds", "s"),
    MEMORY,
    Row("Memory of an idle, empty server", "idle", "memory_mib", "MiB"),
    IDLE_CPU,
]
TABLE = Table("recovery", PERFORMANCE, NAMES, ROWS, peers=NAMES[1:])


def measure(run: Run) -> None:
    run.step("idle", partial(idle, run))
    run.step("failover", partial(on_each_system, run, failover))
    measure_large_tree(run)


def measure_large_tree(run: Run) -> None:
    run.step("large tree", partial(on_each_system, run, large_tree))


def idle(run: Run) -> Columns:
    with ExitStack() as stack:
        clusters = [stack.enter_context(Cluster(system)) for system in all_systems()]
        time.sleep(run.seconds(QUIET_SECONDS))
        cores = cores_used(clusters, run.seconds(IDLE_SECONDS))
        return {
            cluster.system.name: {"cpu_ms": 1000 * used, "memory_mib": max(cluster.memory_mib())}
            for cluster, used in zip(clusters, cores)
        }


def on_each_system(run: Run, workload: Callable[[Run, Cluster], Figures]) -> Columns:
    """Runs a workload on a new cluster of each system, while no other cluster runs."""
    columns = {}
    for system in all_systems():
        with warm_clusters(run, [system], JVM_WARM_UP_SECONDS) as (cluster,):
            columns[system.name] = workload(run, cluster)
        run.log(f"  {system.name}: {describe(columns[system.name])}")
    return columns


def failover(run: Run, cluster: Cluster) -> Figures:
    """Kills the leader under load. The outage lasts until a write that was sent after the kill is acknowledged."""
    outages = []
    for _ in range(run.rounds):
        with Client(programs.rust(), cluster) as client:
            client.call("failover-load", FAILOVER_SESSIONS)
            time.sleep(run.seconds(LOAD_SECONDS_BEFORE_KILL))
            leader = cluster.leader()
            killed = time.monotonic()
            process = cluster.kill(leader)
            client.call("await-write")
            outages.append(1000 * (time.monotonic() - killed))
        process.wait()
        cluster.start(leader)
        cluster.leader()
    return {"median_ms": median(outages), "longest_ms": max(outages)}


def large_tree(run: Run, cluster: Cluster) -> Figures:
    nodes = run.count(NODES)
    time.sleep(run.seconds(QUIET_SECONDS))
    before = max(cluster.memory_mib())
    with Client(programs.rust(), cluster) as client:
        client.call("fill", nodes, CHILDREN_PER_PARENT)
    time.sleep(run.seconds(QUIET_SECONDS))
    after = max(cluster.memory_mib())
    return {
        "memory_mib": after,
        "bytes_each": (after - before) * 2**20 / nodes,
        "restart_seconds": median(restart(cluster, number) for number in range(run.rounds)),
    }


def restart(cluster: Cluster, number: int) -> float:
    """Kills a follower, and returns the time from its start until it serves a write that it has missed."""
    leader = cluster.leader()
    followers = cluster.followers()
    follower = followers[number % len(followers)]
    cluster.kill(follower).wait()
    with Client(programs.rust(), cluster, [leader]) as writer, Client(programs.rust(), cluster, [follower]) as reader:
        writer.call("mark", number)
        started = time.monotonic()
        cluster.start(follower)
        reader.call("await-mark", number)
        return time.monotonic() - started
