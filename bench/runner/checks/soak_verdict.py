"""Decides from the soak test's samples whether a resource keeps rising."""

from dataclasses import dataclass, field
from itertools import combinations
from statistics import median

# The share by which a resource may rise in the last half of a run.
RISE_MAX = 0.05
# These rises pass whatever their share, because the resources come and go in such amounts. A member lets this much
# garbage collect on disk before it compacts its checkpoint.
STEPS = {"descriptors": 3, "threads": 2, "disk, MiB": 64}
# This allows for the changes of leader. A run with more failures has not done its work.
FAILURES_MAX = 0.01


@dataclass
class Sample:
    """The result of one cycle."""

    operations: int
    failures: int
    # Each resource has a value for each member, or one for the cluster.
    resources: dict[str, list[float]]
    # The state's counts, such as that of nodes, help to explain a rise.
    counts: dict[str, int] = field(default_factory=dict)

    def __str__(self) -> str:
        return "; ".join(f"{name} {[round(value, 1) for value in values]}" for name, values in self.resources.items())


@dataclass(frozen=True)
class Trend:
    """Describes a resource in the last half of a run."""

    name: str
    median: float
    rise: float
    is_rising: bool

    def __str__(self) -> str:
        return f"{self.name:40} {self.median:9.2f} {self.rise / self.median:+8.1%}"


def find_trends(samples: list[Sample]) -> list[Trend]:
    trends = []
    last_half = samples[len(samples) // 2 :]
    for resource in samples[0].resources:
        lines = list(zip(*(sample.resources[resource] for sample in last_half)))
        for id, values in enumerate(lines, 1):
            name = f"{resource} (member {id})" if len(lines) > 1 else resource
            # A line that is fitted to a single step rises by more than the step.
            rise = min(slope(values) * len(values), max(values) - min(values))
            allowed = max(RISE_MAX * median(values), STEPS.get(resource, 0))
            trends.append(Trend(name, median(values), rise, is_rising=rise > allowed))
    return trends


def slope(values: tuple[float, ...]) -> float:
    """Returns the Theil-Sen estimate: the median slope of all pairs of values. A few spikes do not change it."""
    pairs = combinations(range(len(values)), 2)
    return median((values[later] - values[earlier]) / (later - earlier) for earlier, later in pairs)


def problems(samples: list[Sample], trends: list[Trend]) -> list[str]:
    found = [f"keeps rising: {trend.name}" for trend in trends if trend.is_rising]
    operations = sum(sample.operations for sample in samples)
    failures = sum(sample.failures for sample in samples)
    if failures > FAILURES_MAX * operations:
        found.append(f"{failures} of {operations} operations failed")
    return found
