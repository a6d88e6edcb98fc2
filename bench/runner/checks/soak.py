"""Keeps a cluster's data the same size while all its names change, and fails if its use of a resource keeps rising."""

import argparse
import math
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict

from .. import programs, usage
from ..client import Client
from ..cluster import Cluster
from ..run import BenchmarkError, Run, save_json
from .soak_verdict import Sample, find_trends, problems
from .users import add_user, move_leader, quorate_for_users

# Each cycle has a checkpoint, a backup and a change of leader, and gives one sample.
CYCLE_SECONDS = 30
CYCLES_MIN = 8
# How often each member gets each kind of request in a cycle.
PASSES = 2
SERVICES = "quorate_service_instances"


def check(run: Run, options: argparse.Namespace) -> None:
    cycles = CYCLES_MIN if run.is_trial else 60 * options.minutes // CYCLE_SECONDS
    if cycles < CYCLES_MIN:
        raise BenchmarkError(f"--minutes must be at least {CYCLES_MIN * CYCLE_SECONDS // 60}")
    seconds = run.seconds(CYCLE_SECONDS)
    system = quorate_for_users(f"--checkpoint-seconds={math.ceil(seconds)}")
    samples: list[Sample] = []
    with Cluster(system) as cluster, Client(programs.go(), cluster) as client:
        # The workload itself brings the request table to its steady size, in five minutes. A burst of ids would expire,
        # and leave free memory in which a leak could hide.
        client.call("age", 0, 0, "false")
        add_users(client)
        started = time.monotonic()
        for cycle in range(cycles):
            with Cluster(system) as new_cluster, Client(programs.go(), new_cluster) as reference:
                add_users(reference)
                samples.append(measure_cycle(client, reference, end=started + (cycle + 1) * seconds))
            run.log(f"cycle {cycle + 1} of {cycles}: {samples[-1]}")
            save_json(options.output, {"samples": [asdict(sample) for sample in samples]})
            index = cycle % len(cluster.members)
            client.call("back-up", index)
            client.call("leak", options.leak)
            move_leader(client, cluster.members[index])
    trends = find_trends(samples)
    for trend in trends:
        run.log(str(trend))
    save_json(options.output, {"samples": list(map(asdict, samples)), "trends": list(map(asdict, trends))})
    if found := problems(samples, trends):
        raise BenchmarkError("; ".join(found))


def add_users(client: Client) -> None:
    for member in client.cluster.members:
        add_user(client, member)


def measure_cycle(client: Client, reference: Client, end: float) -> Sample:
    """Gives the same work to the cluster and to a new one, spread over the time until `end`.

    On a shared machine, only the ratio of their CPU times is steady enough to show a rise of a few percent.
    """
    cluster = client.cluster
    cpu_before = cluster.cpu_seconds()
    reference_before = reference.cluster.cpu_seconds()
    passes = []
    memory = []
    for left in range(PASSES, 0, -1):
        due = time.monotonic() + (end - time.monotonic()) / left
        with ThreadPoolExecutor() as threads:
            own, _ = threads.map(lambda each: each.call("pass"), [client, reference])
        passes.append(own)
        time.sleep(max(due - time.monotonic(), 0))
        memory.append(cluster.memory_mib("RssAnon"))
    relative_cpu = (cluster.cpu_seconds() - cpu_before) / (reference.cluster.cpu_seconds() - reference_before)
    return Sample(
        operations=sum(each["operations"] for each in passes),
        failures=sum(each["failures"] for each in passes),
        resources={
            "memory, MiB": [sum(readings) / PASSES for readings in zip(*memory)],
            "descriptors": [usage.descriptors(pid) for pid in cluster.pids()],
            "threads": [usage.threads(pid) for pid in cluster.pids()],
            "disk, MiB": [usage.disk_mib(member.directory) for member in cluster.members],
            # A service that has gone keeps its series for longer than the run. Those have a limit of their own.
            "metric series": [sum(SERVICES not in name for name in member.metrics()) for member in cluster.members],
            "CPU time, relative to a new cluster": [relative_cpu],
        },
        counts=client.call("status", cluster.members[0].address())["counts"],
    )
