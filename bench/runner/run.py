"""The sizes, progress and results of one run of the benchmark."""

import json
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median

# Measured numbers by name, and those of each column of a table.
Figures = dict[str, float]
Columns = dict[str, Figures]

ROUNDS = 5
# A trial divides counts and times by these.
TRIAL_COUNT_DIVISOR = 100
TRIAL_TIME_DIVISOR = 20


class BenchmarkError(Exception):
    """A measurement could not be made, or a check has failed."""


@dataclass
class Run:
    is_trial: bool
    # The figures of each finished step, and the names of the steps that have failed.
    results: dict[str, Columns] = field(default_factory=dict)
    failures: list[str] = field(default_factory=list)
    after_step: Callable[[], None] = lambda: None
    started: float = field(default_factory=time.monotonic)

    @property
    def rounds(self) -> int:
        return 1 if self.is_trial else ROUNDS

    def count(self, full: int) -> int:
        return max(full // TRIAL_COUNT_DIVISOR, 1) if self.is_trial else full

    def seconds(self, full: float) -> float:
        return full / TRIAL_TIME_DIVISOR if self.is_trial else full

    def log(self, text: str) -> None:
        minutes, seconds = divmod(int(time.monotonic() - self.started), 60)
        print(f"[{minutes:2}:{seconds:02}] {text}", file=sys.stderr, flush=True)

    def step(self, name: str, measure: Callable[[], Columns]) -> None:
        """Measures a step unless it has a result or has failed. Its failure does not end the run."""
        if name in self.results or name in self.failures:
            return
        self.log(name)
        try:
            self.results[name] = measure()
        except (BenchmarkError, OSError) as error:
            self.log(f"FAILED: {name}: {error}")
            self.failures.append(name)
        self.after_step()

    def alternate(self, columns: list[str], measure: Callable[[str], Figures]) -> Columns:
        """Returns the medians of several rounds. The columns take turns, because a machine's speed drifts."""
        rounds: dict[str, list[Figures]] = {column: [] for column in columns}
        for number in range(self.rounds):
            first = number % len(columns)
            for column in columns[first:] + columns[:first]:
                rounds[column].append(measure(column))
                self.log(f"  round {number + 1}, {column}: {describe(rounds[column][-1])}")
        return {column: medians(figures) for column, figures in rounds.items()}


def medians(rounds: list[Figures]) -> Figures:
    return {name: median(figures[name] for figures in rounds) for name in rounds[0]}


def describe(figures: Figures) -> str:
    return ", ".join(f"{name} {round(value, 2):.10g}" for name, value in figures.items())


def save_json(file: Path, content: object) -> None:
    """Replaces the file atomically, so that an interruption keeps the earlier results."""
    file.parent.mkdir(parents=True, exist_ok=True)
    new = file.with_name(f"{file.name}.new")
    new.write_text(json.dumps(content, indent=2) + "\n")
    new.replace(file)
