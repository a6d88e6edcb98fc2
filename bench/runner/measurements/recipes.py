"""The work queue and the semaphore of the Java library, beside Curator's."""

import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

from .. import programs
from ..client import Client
from ..cluster import Cluster, settle
from ..run import BenchmarkError, Columns, Figures, Run
from ..systems import Quorate, System, ZooKeeper
from ..tables import PERFORMANCE, Row, Table
from ..warm_up import SETTLE_SECONDS

CONTENDERS = (4, 40)
ITEMS = 2000
BACKLOGS = (10_000, 100_000)
ROUND_SECONDS = 2

ROWS = [Row(f"Acknowledged deliveries per second, {each} consumers", f"queue {each}", "rate") for each in CONTENDERS]
ROWS += [Row(f"Permits handed over per second, {each} contenders", f"semaphore {each}", "rate") for each in CONTENDERS]
TABLE = Table("recipes", PERFORMANCE, (Quorate.name, ZooKeeper.name), ROWS, peers=(ZooKeeper.name,))
# Curator lists the whole queue, and the names of 100,000 items exceed ZooKeeper's limit for a response.
BACKLOG_ROWS = [
    Row(f"Time for each of {each:,} items, 40 consumers", f"backlog {each}", "us", "µs") for each in BACKLOGS
]
BACKLOG = Table("backlog", PERFORMANCE, (Quorate.name,), BACKLOG_ROWS)


def measure(run: Run) -> None:
    with warm_client(run, Quorate()) as ours, warm_client(run, ZooKeeper()) as theirs:
        clients = {Quorate.name: ours, ZooKeeper.name: theirs}
        for count in CONTENDERS:
            run.step(f"queue {count}", partial(compare, run, clients, partial(drain, run, count, ITEMS)))
            run.step(f"semaphore {count}", partial(compare, run, clients, partial(hand_over, run, count)))


def measure_backlog(run: Run) -> None:
    """Each size is drained once, because that takes long enough to be steady."""
    with warm_client(run, Quorate()) as client:

        def drain_once(items: int) -> Columns:
            return {Quorate.name: drain(run, max(CONTENDERS), items, client)}

        for items in BACKLOGS:
            run.step(f"backlog {items}", partial(drain_once, items))


@contextmanager
def warm_client(run: Run, system: System) -> Iterator[Client]:
    with Cluster(system) as cluster, Client(programs.java(), cluster) as client:
        client.call("open", max(CONTENDERS))
        client.repeat("permit", min(CONTENDERS), run.seconds(20))
        drain(run, min(CONTENDERS), 5 * ITEMS, client)
        yield client


def compare(run: Run, clients: dict[str, Client], workload: Callable[[Client], Figures]) -> Columns:
    return run.alternate(list(clients), lambda column: workload(clients[column]))


def hand_over(run: Run, contenders: int, client: Client) -> Figures:
    settle(run.seconds(SETTLE_SECONDS))
    return client.repeat("permit", contenders, run.seconds(ROUND_SECONDS))


def drain(run: Run, consumers: int, full_items: int, client: Client) -> Figures:
    queue = f"/queue-{uuid.uuid4()}"
    items = run.count(full_items)
    client.call("fill", queue, items)
    settle(run.seconds(SETTLE_SECONDS))
    figures = client.measure("drain", queue, consumers, items)
    if figures["operations"] != items:
        raise BenchmarkError(f"{client.cluster.system.name} has delivered {figures['operations']} of {items} items")
    return {"rate": items / figures["seconds"], "us": 1e6 * figures["seconds"] / items}
