"""Runs the same workloads on several clusters, which take turns."""

from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from itertools import groupby

from . import programs
from .client import Client
from .cluster import Cluster, Role, settle
from .run import Columns, Figures, Run
from .tables import PERFORMANCE, Row, Table, two_digits
from .warm_up import SETTLE_SECONDS, warm_up


@dataclass(frozen=True)
class Workload:
    kind: str
    size: str
    operation: str
    callers: int
    # The commands that prepare a new client. Consecutive workloads with the same ones share it.
    opening: tuple[str, ...] = ("populate",)
    # The commands that precede this workload.
    before: tuple[str, ...] = ()
    # The role of the only member to use. By default, the client gets all.
    role: Role | None = None


@dataclass(frozen=True)
class Side:
    """One column of a comparison. `operation` replaces the workload's, and `opening` follows the workload's."""

    name: str
    system: str
    frontend: str | None = None
    operation: str | None = None
    opening: tuple[str, ...] = ()


@dataclass(frozen=True)
class Comparison:
    """The interfaces that one client program reaches, and their peers. Without an interface, all sides are peers."""

    program: Callable[[], programs.Command]
    interfaces: tuple[Side, ...]
    peers: tuple[Side, ...]
    workloads: list[Workload]
    round_seconds: float = 0.6

    def step(self, workload: Workload) -> str:
        return f"{self.interfaces[0].name}: {workload.kind}, {workload.size}" if self.interfaces else workload.kind

    def table(self) -> Table:
        """Returns the operations per second of each side."""
        rows = [Row(f"{each.kind}, {each.size}", self.step(each), "rate") for each in self.workloads]
        return Table("", PERFORMANCE, tuple(side.name for side in self.interfaces + self.peers), rows)

    def ratios(self, interface: Side, kind: str, results: dict[str, Columns]) -> str:
        steps = [results[self.step(each)] for each in self.workloads if each.kind == kind]
        ratios = (step[interface.name]["rate"] / max(step[peer.name]["rate"] for peer in self.peers) for step in steps)
        return " / ".join(map(two_digits, ratios))


def measure_comparison(run: Run, comparison: Comparison, clusters: dict[str, Cluster]) -> None:
    sides = comparison.interfaces + comparison.peers
    seconds = run.seconds(comparison.round_seconds)
    # A JVM stays warm for an operation.
    warmed: set[str] = set()
    for _, group in groupby(comparison.workloads, lambda each: (each.opening, each.role)):
        workloads = list(group)
        if all(comparison.step(each) in run.results for each in workloads):
            continue
        with ExitStack() as stack:
            clients = {}
            for side in sides:
                cluster = clusters[side.system]
                members = cluster.members_for(workloads[0].role)
                clients[side] = stack.enter_context(Client(comparison.program(), cluster, members, side.frontend))
                for command in workloads[0].opening + side.opening:
                    clients[side].call(command)
            for workload in workloads:
                run.step(comparison.step(workload), partial(compare, run, clients, workload, seconds, warmed))


def compare(run: Run, clients: dict[Side, Client], workload: Workload, seconds: float, warmed: set[str]) -> Columns:
    for side, client in clients.items():
        for command in workload.before:
            client.call(command)
        if side.operation is None and workload.operation not in warmed:
            warm_up(run, client, workload.operation, workload.callers, is_java=side.name == "Java library")
    warmed.add(workload.operation)
    sides = {side.name: side for side in clients}

    def one_round(name: str) -> Figures:
        settle(run.seconds(SETTLE_SECONDS))
        side = sides[name]
        if side.operation is None:
            return clients[side].repeat(workload.operation, workload.callers, seconds)
        # Members delay a service's changes if they follow each other closely, so this times a single one.
        return {"rate": 1000 / clients[side].call("repeat", side.operation, 1, 1)["p50_ms"]}

    return run.alternate(list(sides), one_round)
