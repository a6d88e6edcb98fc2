"""Puts a mixed load on an instrumented server, to collect the profile for profile-guided optimisation.

The load must exercise every hot path, because the compiler optimises for size wherever the profile shows no activity.
Members are never killed, because they write their profile only on a clean exit.
"""

import argparse
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager

from . import programs
from .client import Client, milliseconds
from .cluster import Cluster
from .measurements.throughput import WORKLOADS, Workload
from .programs import Command
from .run import Run
from .systems import VOTERS, Quorate

SESSION_WORKLOADS = [
    *WORKLOADS.values(),
    Workload("create", sessions=8, callers=256),
    Workload("get-local", sessions=8, callers=256),
    Workload("churn", sessions=16, callers=16),
]
UNARY_WORKLOAD = Workload("unary", sessions=8, callers=64)
LARGE_WRITES = 100
# With these nodes, a restart covers the writing and loading of a checkpoint.
NODES = 100_000
INSTANCES = 300
SUBSCRIBERS_PER_API = 100


def train(run: Run, _: argparse.Namespace) -> None:
    rust = programs.rust()
    with stopping_cleanly(Quorate()) as cluster:
        run.log("training with gRPC")
        load(run, cluster, rust, [*SESSION_WORKLOADS, UNARY_WORKLOAD], seconds=3)
        run.log("training with a large tree, subscribers and a restart")
        with Client(rust, cluster) as client:
            client.call("open", 1)
            client.call("fill", run.count(NODES), 1000)
            client.call("services", 1, run.count(INSTANCES))
            for api in "xds", "registry":
                client.call("subscribers", api, run.count(SUBSCRIBERS_PER_API), 1)
            client.call("repeat", "register", 1, milliseconds(run.seconds(3)))
        cluster.stop(cluster.members[0])
        cluster.start(cluster.members[0])
        cluster.leader()

    with tempfile.TemporaryDirectory() as directory:
        run.log("training with TLS")
        # This command connects to nothing, so it needs no endpoint.
        subprocess.run(
            [*rust, "quorate", "none"],
            input=f"certificates {directory} {VOTERS}\n",
            text=True,
            check=True,
            stdout=subprocess.DEVNULL,
        )
        flags = [f"--tls-certificate={directory}/{{id}}.pem", f"--tls-key={directory}/{{id}}-key.pem"]
        flags += [f"--tls-client-ca={directory}/ca.pem", "--client-tls=required", "--peer-tls=required"]
        with stopping_cleanly(Quorate(*flags)) as cluster:
            load(run, cluster, [*rust, "--certificates", directory], SESSION_WORKLOADS, seconds=0.5)

    with stopping_cleanly(Quorate(frontends=("zookeeper",))) as cluster:
        run.log("training with ZooKeeper's protocol")
        load(run, cluster, rust, SESSION_WORKLOADS, seconds=1, frontend="zookeeper")


@contextmanager
def stopping_cleanly(system: Quorate) -> Iterator[Cluster]:
    with Cluster(system) as cluster:
        yield cluster
        for member in cluster.members:
            cluster.stop(member)


def load(
    run: Run, cluster: Cluster, program: Command, workloads: list[Workload], seconds: float, frontend: str | None = None
) -> None:
    duration = milliseconds(run.seconds(seconds))
    for workload in workloads:
        with Client(program, cluster, cluster.members_for(workload.role), frontend) as client:
            workload.open(run, client)
            client.call("repeat", workload.operation, workload.callers, duration)
    with Client(program, cluster, frontend=frontend) as client:
        client.call("open", 1)
        client.call("large-writes", run.count(LARGE_WRITES))
        client.call("repeat", "set", 1, duration)
