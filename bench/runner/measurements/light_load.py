"""Single reads and writes in a cluster that is otherwise idle, from each system's Go client."""

from contextlib import ExitStack
from functools import partial
from statistics import fmean, median

from .. import programs
from ..client import Client, milliseconds, net_cpu_us
from ..cluster import Cluster, cores_used, settle
from ..run import Columns, Figures, Run
from ..systems import NAMES, all_systems
from ..tables import PERFORMANCE, Row, Table
from ..warm_up import SETTLE_SECONDS, warm_clusters

OPERATIONS_PER_SECOND = 10
# The time of each member in a round, and of a sample at rest.
TURN_SECONDS = 1

ROWS = [
    Row("Write latency, lightly loaded", "light writes", "p50_ms", "ms"),
    Row("Members' CPU time for such a write", "light writes", "cpu_ms", "ms"),
    Row("Linearizable read latency, lightly loaded", "light reads", "p50_ms", "ms"),
    Row("Members' CPU time for such a read", "light reads", "cpu_ms", "ms"),
]
TABLE = Table("light-load", PERFORMANCE, NAMES, ROWS, peers=NAMES[1:])


def measure(run: Run) -> None:
    with warm_clusters(run, all_systems()) as clusters:
        run.step("light writes", partial(compare, run, clusters, "set"))
        run.step("light reads", partial(compare, run, clusters, "get"))


def compare(run: Run, clusters: list[Cluster], operation: str) -> Columns:
    """Each member has a client of its own, because a request is faster at the leader."""
    with ExitStack() as stack:
        clients: dict[str, list[Client]] = {name: [] for name in NAMES}
        for name, cluster in zip(NAMES, clusters):
            for member in cluster.members:
                client = stack.enter_context(Client(programs.go(), cluster, [member]))
                clients[name].append(client)
                client.call("populate")
                # One caller alone would take minutes to make a JVM compile these paths.
                for callers in 32, 1:
                    client.repeat(operation, callers, run.seconds(2 if cluster.system.is_jvm else 0.2))
        settle(run.seconds(SETTLE_SECONDS))
        # Periodic work can fall into one sample at rest, and would make the operations look free.
        samples = [cores_used(clusters, run.seconds(TURN_SECONDS)) for _ in range(run.rounds)]
        idle_cores = dict(zip(NAMES, map(median, zip(*samples))))

        def one_round(name: str) -> Figures:
            command = ("pace", operation, OPERATIONS_PER_SECOND, milliseconds(run.seconds(TURN_SECONDS)))
            turns = [client.measure(*command) for client in clients[name]]
            return {
                "p50_ms": fmean(turn["p50_ms"] for turn in turns),
                "cpu_ms": fmean(net_cpu_us(turn, idle_cores[name]) for turn in turns) / 1000,
            }

        return run.alternate(list(NAMES), one_round)
