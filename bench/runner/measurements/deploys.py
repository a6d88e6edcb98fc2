"""The replacement of a service's instances while many Go clients subscribe to it."""

from functools import partial

from .. import programs
from ..client import Client
from ..cluster import Cluster, settle
from ..run import Columns, Run
from ..systems import Etcd, Quorate
from ..tables import PERFORMANCE, Row, Table
from ..warm_up import SETTLE_SECONDS

SUBSCRIBERS = 1000
REPLACEMENTS_PER_SECOND = 5
WARM_UP_SECONDS = 2
# No new instance is itself replaced in this time, so a subscriber cannot miss one.
DEPLOY_SECONDS = 15
SIZES = (100, 2000)


def step_name(instances: int) -> str:
    return f"deploy of {instances} instances"


def rows(instances: int) -> list[Row]:
    step = step_name(instances)
    size = f"{instances:,} instances"
    return [
        Row(f"{size}: time until a subscriber has a new one, median", step, "p50_ms", "ms"),
        Row(f"{size}: time until a subscriber has a new one, 99th percentile", step, "p99_ms", "ms"),
        Row(f"{size}: members' CPU time for replacing one", step, "cpu_ms", "ms"),
    ]


ROWS = [row for instances in SIZES for row in rows(instances)]
TABLE = Table("deploys", PERFORMANCE, (Quorate.name, Etcd.name), ROWS, peers=(Etcd.name,))


def measure(run: Run) -> None:
    for instances in SIZES:
        run.step(step_name(instances), partial(compare, run, instances))


def compare(run: Run, instances: int) -> Columns:
    def replacements(seconds: float) -> int:
        return max(round(REPLACEMENTS_PER_SECOND * run.seconds(seconds)), 1)

    columns = {}
    for system in Quorate(), Etcd():
        with Cluster(system) as cluster, Client(programs.go(), cluster) as client:
            client.call("deploy", instances, run.count(SUBSCRIBERS))
            client.call("replace", replacements(WARM_UP_SECONDS), REPLACEMENTS_PER_SECOND)
            settle(run.seconds(SETTLE_SECONDS))
            figures = client.measure("replace", replacements(DEPLOY_SECONDS), REPLACEMENTS_PER_SECOND)
        columns[system.name] = figures | {"cpu_ms": 1000 * figures["members_cpu"] / replacements(DEPLOY_SECONDS)}
    return columns
