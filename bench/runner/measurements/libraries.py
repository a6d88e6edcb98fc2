"""Each library beside its language's usual client: etcd's clientv3, Curator or kazoo."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from .. import programs
from ..client import Client
from ..cluster import Cluster, settle
from ..run import Columns, Figures, Run
from ..systems import NAMES, Etcd, Quorate, ZooKeeper, all_systems
from ..tables import PERFORMANCE, Row, Table
from ..warm_up import SETTLE_SECONDS, warm_clusters, warm_up

ROUND_SECONDS = 1
COLUMNS = (Quorate.name, "etcd (Go) or ZooKeeper (Java, Python)")


@dataclass(frozen=True)
class Language:
    name: str
    program: Callable[[], programs.Command]
    peer: str
    callers: int

    def rows(self) -> list[Row]:
        name = self.name
        return [
            Row(f"{name}: writes per second, {self.callers} in flight", f"{name} writes", "rate"),
            Row(f"{name}: linearizable reads per second, {self.callers} in flight", f"{name} reads", "rate"),
            Row(f"{name}: writes per second, one at a time", f"{name} single writes", "rate"),
            Row(f"{name}: the client's CPU time for such a write", f"{name} single writes", "client_cpu_us", "µs"),
        ]


LANGUAGES = [
    Language("Go", programs.go, Etcd.name, callers=256),
    Language("Java", programs.java, ZooKeeper.name, callers=256),
    # More threads would only contend for the GIL.
    Language("Python", programs.python, ZooKeeper.name, callers=32),
]
TABLE = Table("libraries", PERFORMANCE, COLUMNS, [row for each in LANGUAGES for row in each.rows()], peers=NAMES[1:])


def measure(run: Run) -> None:
    with warm_clusters(run, all_systems()) as clusters:
        named = dict(zip(NAMES, clusters))
        for language in LANGUAGES:
            measure_language(run, language, named[Quorate.name], named[language.peer])


def measure_language(run: Run, language: Language, quorate: Cluster, peer: Cluster) -> None:
    # All workloads share the clients, because single writes alone would take minutes to warm a JVM up.
    with Client(language.program(), quorate) as ours, Client(language.program(), peer) as theirs:
        ours.call("populate")
        theirs.call("populate")
        workload = partial(compare, run, language, dict(zip(COLUMNS, (ours, theirs))))
        run.step(f"{language.name} writes", partial(workload, "set", language.callers))
        run.step(f"{language.name} reads", partial(workload, "get", language.callers))
        run.step(f"{language.name} single writes", partial(workload, "set", 1))


def compare(run: Run, language: Language, clients: dict[str, Client], operation: str, callers: int) -> Columns:
    for client in clients.values():
        warm_up(run, client, operation, callers, is_java=language.name == "Java")

    def one_round(column: str) -> Figures:
        settle(run.seconds(SETTLE_SECONDS))
        return clients[column].repeat(operation, callers, run.seconds(ROUND_SECONDS))

    return run.alternate(list(COLUMNS), one_round)
