"""`run.py measure`: runs the measurements, and writes each table as soon as all its figures are there."""

import argparse
import hashlib
import json
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from . import programs, usage
from .measurements import deploys, fleets, interfaces, light_load, memory, recipes, recovery, throughput
from .programs import ROOT, WORK
from .run import BenchmarkError, Run, save_json
from .systems import NAMES
from .tables import README, Table


@dataclass(frozen=True)
class Measurement:
    table: Table
    measure: Callable[[Run], None]
    # These are built first, so that no compiler runs beside a cluster.
    clients: list[Callable[[], programs.Command]]


MEASUREMENTS = {
    measurement.table.name: measurement
    for measurement in [
        Measurement(throughput.TABLE, throughput.measure, [programs.rust]),
        Measurement(recovery.TABLE, recovery.measure, [programs.rust]),
        Measurement(light_load.TABLE, light_load.measure, [programs.rust, programs.go]),
        Measurement(interfaces.TABLE, interfaces.measure, interfaces.CLIENTS),
        Measurement(recipes.TABLE, recipes.measure, [programs.java]),
        Measurement(recipes.BACKLOG, recipes.measure_backlog, [programs.java]),
        Measurement(deploys.TABLE, deploys.measure, [programs.go]),
        Measurement(memory.TABLE, memory.measure, [programs.rust]),
        Measurement(fleets.TABLE, fleets.measure, [programs.go]),
    ]
}

# A peer is ahead or level in single writes, watchers and the idle cost. Those rows stay, so that the selection is fair.
SUMMARY_ROWS = [throughput.WRITES, throughput.SINGLE_WRITES, throughput.READS, throughput.WATCHERS]
SUMMARY_ROWS += [recovery.FAILOVER, recovery.MEMORY, recovery.IDLE_CPU]
TABLES = [Table("summary", README, NAMES, SUMMARY_ROWS, NAMES[1:]), *(each.table for each in MEASUREMENTS.values())]


def measure(run: Run, options: argparse.Namespace) -> None:
    if unknown := [name for name in options.tables if name not in MEASUREMENTS]:
        raise BenchmarkError(f"there is no table {unknown[0]}; choose from {', '.join(MEASUREMENTS)}")
    selected = [MEASUREMENTS[name] for name in options.tables or MEASUREMENTS]
    # A trial's figures mean nothing, so they go into copies of the pages.
    publisher = Publisher(run, conditions(run, options.build), WORK / "trial" if run.is_trial else ROOT)
    steps = set().union(*(each.table.steps for each in selected))
    if not options.resume:
        run.results = {step: columns for step, columns in run.results.items() if step not in steps}
    pending = [each for each in selected if not each.table.steps <= run.results.keys()]
    run.log("building the clients")
    for measurement in pending:
        for build in measurement.clients:
            build()

    def after_step() -> None:
        publisher.save()
        run.log(f"{len(steps & run.results.keys())} of {len(steps)} steps are done")

    run.after_step = after_step
    for measurement in pending:
        try:
            measurement.measure(run)
        except (BenchmarkError, OSError) as error:
            run.log(f"FAILED: {measurement.table.name}: {error}")
            run.failures.append(measurement.table.name)
    publisher.save()
    if run.failures:
        raise BenchmarkError(f"failed: {'; '.join(run.failures)}. --resume measures only what is missing")
    run.log(f"the pages are in {publisher.root}, and the figures in {publisher.file}")


def conditions(run: Run, build: str | None) -> dict[str, str]:
    """Returns what a caption says, and the server's digest. Figures are only combined if all of it is equal."""
    server = programs.quorated()
    build_file = server.with_name("build.txt")
    if build is None and build_file.exists():
        build = build_file.read_text().strip()
    if build is None and not run.is_trial:
        raise BenchmarkError(f"cannot find {build_file}: name the kind of build with --build")
    found = {
        "release": programs.output_of(server, "--version").split()[1],
        "build": build or "unknown",
        "machine": usage.machine(),
        "digest": hashlib.sha256(server.read_bytes()).hexdigest(),
    }
    for peer in interfaces.TABLE.peers:
        # The part after the hyphen is Debian's revision.
        found[peer] = (programs.peers() / f"{peer.lower()}.version").read_text().strip().partition("-")[0]
    return found


class Publisher:
    """Keeps a run's results in a file and in the pages below `root`. It starts with the file's earlier results."""

    def __init__(self, run: Run, conditions: dict[str, str], root: Path) -> None:
        self.run = run
        self.conditions = conditions
        self.root = root
        self.file = WORK / ("trial/results.json" if run.is_trial else "results.json")
        if self.file.exists():
            earlier = json.loads(self.file.read_text())
            if earlier["conditions"] == conditions:
                run.results = earlier["results"]

    def save(self) -> None:
        save_json(self.file, {"conditions": self.conditions, "results": self.run.results})
        for page in {table.page for table in TABLES}:
            text = (ROOT / page).read_text()
            for table in TABLES:
                if table.page == page and table.steps <= self.run.results.keys():
                    text = table.insert(text, f"{table.format(self.run.results)}\n\n{caption(table, self.conditions)}")
            (self.root / page).parent.mkdir(parents=True, exist_ok=True)
            (self.root / page).write_text(text)


def caption(table: Table, conditions: dict[str, str]) -> str:
    systems = [f"Quorate {conditions['release']} ({conditions['build']} build)"]
    systems += [f"{peer} {conditions[peer]}" for peer in table.peers]
    return f"Measured on {conditions['machine']}: {', '.join(systems)}."
