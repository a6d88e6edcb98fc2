#!/usr/bin/env python3
"""Writes the medians from `quorate-bench compare --json FILE` into the manual's tables. Usage: bench/tables.py FILE"""

import json
import statistics
import sys
from pathlib import Path

TARGETS = ("quorate", "zookeeper", "etcd")
ROOT = Path(__file__).resolve().parent.parent

# Each row's label in the JSON report, its label in the manual, and its cell format.
ROWS = (
    ("set", "set", "speed"),
    ("single set, at leader", "set, one at a time, at the leader", "speed"),
    ("single set, at follower", "set, one at a time, at a follower", "speed"),
    ("set in a large tree", "set, in a tree of a million nodes", "speed"),
    ("create", "create", "speed"),
    ("unary create", "create, without a session", "speed"),
    ("get, local", "get, local", "speed"),
    ("get, linearizable", "get, linearizable", "speed"),
    ("mixed 90/10", "9 gets to 1 set", "speed"),
    ("ephemeral churn", "open a session, create an ephemeral node, close", "speed"),
    ("lock hand-over", "hand over a lock", "speed"),
    ("fan-out, send to last", "notify 1,000 watchers", "speed"),
    ("load, 100 a transaction", "create, 100 in a transaction", "load"),
    ("failover", "leader killed: until the next write succeeds", "time"),
    ("failover", "election timeout", "timeouts"),
    ("restart of a follower", "follower killed: until it serves again", "time"),
    ("memory, 1000000 nodes", "memory of a member with a million nodes", "memory"),
    ("at rest, a second", "idle: CPU time of the three members", "rest"),
    ("at rest, a second", "idle: memory of a member", "memory"),
)

# The rows that also appear in the README: report label to (README label, cell format).
SHORT = {
    "set": ("sets per second", "count"),
    "failover": ("leader killed, until the next write succeeds", "median"),
    "memory, 1000000 nodes": ("memory of a member with a million nodes", "memory"),
}


def round_to_two(number: float) -> str:
    """Formats a number with one decimal below 10, and none from 10 up."""
    return f"{number:,.0f}" if number >= 10 else f"{number:.1f}"


def cell(stats: dict[str, float], kind: str) -> str:
    """Formats one target's statistics as a table cell."""
    if not stats:
        return "–"
    if kind == "memory":
        return f"{stats['resident']:,.0f} MiB"
    if kind == "rest":
        return f"{round_to_two(stats['server_cpu'] / 1000)} ms per second"
    if kind == "median":
        return f"{stats['p50'] / 1000:,.0f} ms"
    if kind == "time":
        return f"{stats['p50'] / 1000:,.0f} ms, at most {stats['p999'] / 1000:,.0f} ms"
    if kind == "count":
        return f"{stats['throughput']:,.0f}"
    cpu = f"{round_to_two(stats['server_cpu'])} µs"
    if kind == "load":
        return f"{stats['throughput']:,.0f}/s, {cpu}"
    times = f"{round_to_two(stats['p50'] / 1000)} / {round_to_two(stats['p99'] / 1000)} ms"
    return f"{stats['throughput']:,.0f}/s, {times}, {cpu}"


def replace_table(page: Path, header: str, rows: list[str]) -> None:
    """Replaces the rows of the table with this header."""
    lines = page.read_text(encoding="utf-8").split("\n")
    first = lines.index(header) + 2
    last = first
    while lines[last].startswith("|"):
        last += 1
    page.write_text("\n".join([*lines[:first], *rows, *lines[last:]]), encoding="utf-8")


def main() -> None:
    """Reads the report and writes the tables."""
    report = json.loads(Path(sys.argv[1]).read_text(encoding="utf-8"))
    rounds: dict[tuple[str, str], list[dict[str, float | None]]] = {}
    for run in report["runs"]:
        rounds.setdefault((run["figures"]["label"], run["target"]), []).append(run["figures"])

    def median(label: str, target: str) -> dict[str, float]:
        measured = rounds.get((label, target), [])
        fields = [name for name, value in measured[0].items() if isinstance(value, float)] if measured else []
        return {field: statistics.median(stats[field] for stats in measured) for field in fields}

    def row(label: str, name: str, kind: str) -> str:
        if kind == "timeouts":
            timeouts = {target["target"]: target["election_timeouts"] for target in report["targets"]}
            return f"| {name} | {' | '.join(timeouts.get(target, '–') for target in TARGETS)} |"
        return f"| {name} | {' | '.join(cell(median(label, target), kind) for target in TARGETS)} |"

    replace_table(
        ROOT / "docs/performance.md", "| workload | Quorate | ZooKeeper | etcd |", [row(*one) for one in ROWS]
    )
    replace_table(
        ROOT / "README.md",
        "| | Quorate | ZooKeeper | etcd |",
        [row(label, *shown) for label, shown in SHORT.items()],
    )


if __name__ == "__main__":
    main()
