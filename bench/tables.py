#!/usr/bin/env python3
"""Writes the results of `quorate-bench compare --json FILE` into the manual's tables.

Usage: bench/tables.py FILE...

Each row comes from the last file that measured it, so a workload that was not steady can be repeated alone. A row of
throughput that is unfit to publish is left out. A row of recovery or memory that no file has stays as it is.
"""

import json
import statistics
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

Json = dict[str, Any]
Rounds = list[Json]
Row = dict[str, Rounds]

QUORATE = "quorate"
PEERS = ("zookeeper", "etcd")
TARGETS = (QUORATE, *PEERS)
ROOT = Path(__file__).resolve().parent.parent
ROUNDS_MIN = 5
SECONDS_MIN = 10

# The rows of throughput: the label in the report, the workload that measures it, and the label in the manual.
RATES = (
    ("set", "Set", "set"),
    ("single set, at leader", "SetOne", "set, one at a time, at the leader"),
    ("single set, at follower", "SetOne", "set, one at a time, at a follower"),
    ("create", "Create", "create"),
    ("unary create", "Unary", "create, without a session"),
    ("get, local", "Get", "get, local"),
    ("get, linearizable", "GetLinearizable", "get, linearizable"),
    ("mixed 90/10", "Mixed", "9 gets to 1 set"),
    ("ephemeral churn", "Churn", "open a session, create an ephemeral node, close"),
    ("lock hand-over", "Lock", "hand over a lock"),
    ("fan-out, send to last", "FanOut", "notify 1,000 watchers"),
)
README_RATES = {
    "set": "Writes per second, 256 at a time",
    "single set, at leader": "Writes per second, one at a time",
    "get, linearizable": "Linearizable reads per second, 256 at a time",
}
# Each operation of these workloads waits for the previous one, so latency limits them before any thread does.
SERIAL = ("SetOne", "Lock")
MEMORY, IDLE = "memory, 1000000 nodes", "at rest, a second"


def median(rounds: Rounds, field: str) -> float:
    """Returns the median of one statistic."""
    return statistics.median(float(run["figures"][field]) for run in rounds)


def short(number: float) -> str:
    """Formats a number with one decimal below 10, and none from 10 up."""
    return f"{number:,.0f}" if round(number, 1) >= 10 else f"{number:.1f}"


def two_digits(number: float) -> str:
    """Formats a number with two significant digits, because runs differ by more than the third."""
    return f"{float(f'{number:.2g}'):,.0f}"


def rate(rounds: Rounds) -> str:
    """Formats the throughput."""
    return two_digits(median(rounds, "throughput"))


def speed(rounds: Rounds) -> str:
    """Formats throughput, latency and CPU time."""
    times = f"{short(median(rounds, 'p50') / 1000)} / {short(median(rounds, 'p99') / 1000)} ms"
    return f"{rate(rounds)}/s, {times}, {short(median(rounds, 'server_cpu'))} µs"


def usual_time(rounds: Rounds) -> str:
    """Formats the median latency."""
    return f"{two_digits(median(rounds, 'p50') / 1000)} ms"


def recovery(rounds: Rounds) -> str:
    """Formats the median and the longest of a few latencies."""
    return f"{usual_time(rounds)}, at most {two_digits(median(rounds, 'p999') / 1000)} ms"


def memory(rounds: Rounds) -> str:
    """Formats the resident memory."""
    return f"{two_digits(median(rounds, 'resident'))} MiB"


def idle_cpu(rounds: Rounds) -> str:
    """Formats the CPU time of an idle cluster."""
    return f"{short(median(rounds, 'server_cpu') / 1000)} ms per second"


def ratio(row: Row, peer: str) -> str:
    """Formats the median and the range of the ratios of throughputs within each round."""
    if peer not in row:
        return "–"
    pairs = zip(row[QUORATE], row[peer], strict=True)
    ratios = [our["figures"]["throughput"] / their["figures"]["throughput"] for our, their in pairs]
    middle = statistics.median(ratios)
    digits = 2 if middle < 2 else 1
    return f"{middle:.{digits}f}× ({min(ratios):.{digits}f} to {max(ratios):.{digits}f})"


def bottleneck(rounds: Rounds) -> list[str]:
    """Formats the leader's busiest thread, and the rate at which that thread would fill a core."""
    threads = [run["figures"]["busiest_threads"][run["leader"]] for run in rounds]
    name = statistics.mode(thread["name"] for thread in threads)
    # Consensus runs on the main thread, which has the program's name.
    name = "consensus" if name == "quorated" else name.removeprefix("quorate-")
    micros = statistics.median(thread["cpu"] for thread in threads)
    return [f"{name}, {short(micros)} µs", f"{two_digits(1e6 / micros)}/s"]


def find_row(reports: list[Json], label: str) -> tuple[Json, Row]:
    """Returns the last report that has this row, and the row's rounds by target. Both may be empty."""
    for report in reversed(reports):
        row: Row = {}
        for run in report["runs"]:
            if run["figures"]["label"] == label:
                row.setdefault(run["target"], []).append(run)
        if row:
            return report, row
    return {}, {}


def flaw(report: Json, row: Row, workload: str) -> str | None:
    """Returns why a row of throughput is unfit to publish, if it is."""
    if QUORATE not in row:
        return "it was not measured"
    if any(failure["workload"] == workload for failure in report["broken"]):
        return "it has failed rounds"
    if report["seconds"] < SECONDS_MIN or min(map(len, row.values())) < ROUNDS_MIN:
        return f"it needs at least {ROUNDS_MIN} rounds of {SECONDS_MIN} s"
    warm_ups = report["warm_ups"]
    if not warm_ups or any(one["workload"] == workload and not one["is_steady"] for one in warm_ups):
        return "it was not steady"
    return None


def by_target(name: str, row: Row, cell: Callable[[Rounds], str]) -> list[str]:
    """Returns the name, and a cell for each system."""
    return [name, *(cell(row[target]) if target in row else "–" for target in TARGETS)]


def replace_row(page: Path, cells: list[str]) -> None:
    """Replaces the row that has the same first cell."""
    lines = page.read_text(encoding="utf-8").split("\n")
    (index,) = (index for index, line in enumerate(lines) if line.startswith(f"| {cells[0]} |"))
    lines[index] = f"| {' | '.join(cells)} |"
    page.write_text("\n".join(lines), encoding="utf-8")


def replace_table(page: Path, header: str, rows: list[list[str]]) -> None:
    """Replaces the rows of the table with this header."""
    lines = page.read_text(encoding="utf-8").split("\n")
    first = lines.index(header) + 2
    last = first
    while lines[last].startswith("|"):
        last += 1
    lines[first:last] = [f"| {' | '.join(row)} |" for row in rows]
    page.write_text("\n".join(lines), encoding="utf-8")


def main() -> None:
    """Reads the reports and writes the tables."""
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    reports = [json.loads(Path(name).read_text(encoding="utf-8")) for name in sys.argv[1:]]

    page, readme = ROOT / "docs/reference/performance.md", ROOT / "README.md"
    speeds, ratios, threads = [], [], []
    for label, workload, name in RATES:
        report, row = find_row(reports, label)
        if reason := flaw(report, row, workload):
            print(f"left out '{name}': {reason}", file=sys.stderr)
            continue
        if label in README_RATES:
            replace_row(readme, by_target(README_RATES[label], row, rate))
        speeds.append(by_target(name, row, speed))
        ratios.append([name, *(ratio(row, peer) for peer in PEERS)])
        if workload not in SERIAL:
            threads.append([name, *bottleneck(row[QUORATE])])

    replace_table(page, "| workload | Quorate | ZooKeeper | etcd |", speeds)
    replace_table(page, "| workload | Quorate ÷ ZooKeeper | Quorate ÷ etcd |", ratios)
    replace_table(page, "| workload | busiest thread | estimate |", threads)

    for file, name, label, cell in (
        (page, "leader killed: until the next write succeeds", "failover", recovery),
        (page, "follower killed: until it serves again", "restart of a follower", recovery),
        (page, "memory of a member with a million nodes", MEMORY, memory),
        (page, "idle: CPU time of the three members", IDLE, idle_cpu),
        (page, "idle: memory of a member", IDLE, memory),
        (readme, "Time without writes after the leader is killed", "failover", usual_time),
        (readme, "Memory of a server that stores a million nodes", MEMORY, memory),
    ):
        if row := find_row(reports, label)[1]:
            replace_row(file, by_target(name, row, cell))


if __name__ == "__main__":
    main()
