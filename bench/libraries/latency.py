"""Measures single operations from Go on Quorate, etcd and ZooKeeper, one system after another."""

import argparse
import json
import math
import os
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

from peers import Etcd, ZooKeeper
from worker import HERE, WORK, Worker, idle_cpu

from support.cluster import Cluster

DEPLOY = HERE.parent / "deploy/run.sh"
SYSTEMS: dict[str, Callable[[], Cluster | Etcd | ZooKeeper]] = {
    "quorate": lambda: Cluster(3),
    "etcd": Etcd,
    "zookeeper": ZooKeeper,
}
# More steps a second than any system can do.
UNPACED = 100_000
# After a warm-up, members write checkpoints and a JVM still compiles.
SETTLE_SECONDS = 2


def compare(options: argparse.Namespace) -> None:
    columns = [measure(system, options) | measure_followers(system, options) for system in SYSTEMS]
    print(f"\n| µs | {' | '.join(SYSTEMS)} |\n|---|--:|--:|--:|")
    for row in columns[0]:
        print(f"| {row} | {' | '.join(f'{1e6 * column[row]:,.0f}' for column in columns)} |")


def measure(system: str, options: argparse.Namespace) -> dict[str, float]:
    """Returns each row's figure in seconds. CPU time is that of all members, less their cost at rest."""
    warm_up = options.warm_up if system == "zookeeper" else 0.5
    rows = {}
    with SYSTEMS[system]() as servers, Worker("go", system, servers) as worker:
        if system == "quorate" and not options.no_age:
            subprocess.run([DEPLOY, "age", servers.endpoints[0]], check=True, stdout=sys.stderr)
        worker.send("create")

        def run(step: str, rate: int) -> tuple[float, float]:
            print(f"{system}: {step}", file=sys.stderr)
            worker.run(step, UNPACED, warm_up)
            time.sleep(SETTLE_SECONDS)
            result = worker.run(step, rate, options.seconds)
            (resting,) = idle_cpu([worker], options.seconds / 2)
            assert result.median_latency is not None
            return (result.members_cpu - resting * result.elapsed) / result.operations, result.median_latency

        for operation, name in ("set", "writes"), ("get", "linearizable reads"):
            # One caller alone would take minutes to make the JVM compile these paths.
            worker.run(operation, 32, warm_up)
            row = f"one of ten {name} a second"
            rows[f"{row}: CPU time"], rows[f"{row}: median latency"] = run(f"lone-{operation}", 10)
        _, rows["from a lock's release to its next holder"] = run("hand-over", 10)
        worker.send("watch", options.followers)
        cpu, until_last = run("notify", 2)
        rows[f"a change with {options.followers:,} watchers: CPU time for each"] = cpu / options.followers
        rows[f"a change with {options.followers:,} watchers: until the last has it"] = until_last
    return rows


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
