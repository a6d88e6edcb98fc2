"""Warms clusters up, so that no figure is of a JVM that still compiles or of a change log that still fills."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from . import programs
from .client import Client
from .cluster import Cluster
from .run import Run
from .systems import System

# A round waits at most this long for the background work of the previous one.
SETTLE_SECONDS = 10


@contextmanager
def warm_clusters(run: Run, systems: list[System], jvm_seconds: float = 40) -> Iterator[list[Cluster]]:
    """Starts a cluster of each system, and writes to it for a while."""
    with ExitStack() as stack:
        clusters = []
        for system in systems:
            run.log(f"  warming up {system.name}")
            clusters.append(stack.enter_context(Cluster(system)))
            with Client(programs.rust(), clusters[-1]) as client:
                client.call("open", 8)
                client.call("populate")
                client.repeat("set", 256, run.seconds(jvm_seconds if system.is_jvm else 10))
        yield clusters


def warm_up(run: Run, client: Client, operation: str, callers: int, is_java: bool = False) -> None:
    """Runs a workload before its rounds."""
    has_jvm = is_java or client.cluster.system.is_jvm
    client.repeat(operation, callers, run.seconds(10 if has_jvm else 1))
