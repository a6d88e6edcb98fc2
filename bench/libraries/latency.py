"""Measures single operations from Go on Quorate, etcd and ZooKeeper."""

import argparse
import json
import math
import os
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from statistics import fmean, median

from peers import Etcd, ZooKeeper
from worker import HERE, WORK, Round, Worker, idle_cpu

from support.cluster import Cluster

Members = Cluster | Etcd | ZooKeeper
DEPLOY = HERE.parent / "go/run.sh"
SYSTEMS: dict[str, Callable[[], Members]] = {
    "quorate": lambda: Cluster(3),
    "etcd": Etcd,
    "zookeeper": ZooKeeper,
}
# More steps a second than any system can do.
UNPACED = 100_000
# After a warm-up, members write checkpoints and a JVM still compiles.
SETTLE_SECONDS = 2


def compare(options: argparse.Namespace) -> None:
    """Figures are in seconds. CPU time is that of all members, less their cost at rest."""
    columns: dict[str, dict[str, float]] = {system: {} for system in SYSTEMS}
    with ExitStack() as stack:
        clusters = {system: create() for system, create in SYSTEMS.items()}
        for servers in clusters.values():
            stack.enter_context(servers)
        if not options.no_age:
            subprocess.run([DEPLOY, "age", clusters["quorate"].endpoints[0]], check=True, stdout=sys.stderr)
        for system, rows in measure_lone_requests(clusters, options).items():
            columns[system] |= rows
        for system, servers in clusters.items():
            columns[system] |= measure_events(system, servers, options)
    for system, column in columns.items():
        column |= measure_followers(system, options)
    print(f"\n| µs | {' | '.join(SYSTEMS)} |\n|---|--:|--:|--:|")
    for row in columns["quorate"]:
        print(f"| {row} | {' | '.join(f'{1e6 * column[row]:,.0f}' for column in columns.values())} |")


def measure_lone_requests(clusters: dict[str, Members], options: argparse.Namespace) -> dict[str, dict[str, float]]:
    """The systems take turns, because the machine's speed drifts. So do their members, because a leader is faster."""
    columns: dict[str, dict[str, float]] = {system: {} for system in clusters}
    with ExitStack() as stack:
        workers = {
            system: [stack.enter_context(Worker("go", system, servers, endpoint)) for endpoint in servers.endpoints]
            for system, servers in clusters.items()
        }
        firsts = [first for first, *_ in workers.values()]
        for first in firsts:
            first.send("create")
        for operation, name in ("set", "writes"), ("get", "linearizable reads"):
            for system, own in workers.items():
                for worker in own:
                    # One caller alone would take minutes to make the JVM compile these paths.
                    worker.run(operation, 32, warm_up(system, options) / len(own))
                    worker.run(f"lone-{operation}", UNPACED, warm_up(system, options) / len(own))
            rests: dict[str, list[float]] = {system: [] for system in clusters}
            rounds: dict[str, list[list[Round]]] = {system: [] for system in clusters}
            for number in range(options.rounds):
                print(f"{name}: round {number + 1} of {options.rounds}", file=sys.stderr)
                for (system, own), resting in zip(workers.items(), idle_cpu(firsts, options.seconds)):
                    rests[system].append(resting)
                    rounds[system].append([one.run(f"lone-{operation}", 10, options.seconds / len(own)) for one in own])
            for system, column in columns.items():
                # Periodic work can fall into one sample at rest, and would make that round's operations look free.
                resting = median(rests[system])
                cpus = [fmean(cpu_per_operation(result, resting) for result in results) for results in rounds[system]]
                latencies = [fmean(map(median_latency, results)) for results in rounds[system]]
                print(f"{system}: {name}: CPU time from {1e6 * min(cpus):,.0f} to {1e6 * max(cpus):,.0f}", file=sys.stderr)
                column[f"one of ten {name} a second: CPU time"] = median(cpus)
                column[f"one of ten {name} a second: median latency"] = median(latencies)
    return columns


def measure_events(system: str, servers: Members, options: argparse.Namespace) -> dict[str, float]:
    with Worker("go", system, servers) as worker:

        def run(step: str, rate: int) -> Round:
            print(f"{system}: {step}", file=sys.stderr)
            worker.run(step, UNPACED, warm_up(system, options))
            time.sleep(SETTLE_SECONDS)
            return worker.run(step, rate, options.seconds)

        hand_over = run("hand-over", 10)
        worker.send("watch", options.followers)
        notify = run("notify", 2)
        (resting,) = idle_cpu([worker], options.seconds / 2)
    change = f"a change with {options.followers:,} watchers"
    return {
        "from a lock's release to its next holder": median_latency(hand_over),
        f"{change}: CPU time for each": cpu_per_operation(notify, resting) / options.followers,
        f"{change}: until the last has it": median_latency(notify),
    }


def warm_up(system: str, options: argparse.Namespace) -> float:
    return float(options.warm_up) if system == "zookeeper" else 0.5


def cpu_per_operation(result: Round, resting: float) -> float:
    return (result.members_cpu - resting * result.elapsed) / result.operations


def median_latency(result: Round) -> float:
    assert result.median_latency is not None
    return result.median_latency


def measure_followers(system: str, options: argparse.Namespace) -> dict[str, float]:
    output = Path(WORK) / "deploy.json"
    flags = {
        "workloads": "library" if system == "quorate" else system,
        "followers": options.followers,
        "instances": 100,
        "rate": 5,
        "seconds": math.ceil(options.seconds),
        "warm-up": math.ceil(options.warm_up) if system == "zookeeper" else 1,
        "age": not options.no_age,
        "output": output,
    }
    target = f"quorate={os.environ['QUORATED']}" if system == "quorate" else system
    command = [str(DEPLOY), *(f"-{name}={value}" for name, value in flags.items()), target]
    subprocess.run(command, check=True, stdout=sys.stderr)
    (result,) = json.loads(output.read_text())["results"]
    (deploy,) = (phase for phase in result["phases"] if phase["name"] == "deploy")
    row = f"{options.followers:,} followers of 100 instances, five replaced each second: median delay"
    return {row: deploy["staleness"]["p50_ms"] / 1000}
