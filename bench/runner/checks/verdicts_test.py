"""Tests the verdicts of the checks `aged` and `soak` with made-up figures."""

import unittest
from collections.abc import Callable

from .aged import COST_RATIO_MAX, Comparison
from .soak_verdict import Sample, find_trends, problems

CYCLES = 90
MEMORY = "memory, MiB"
CPU = "CPU time, relative to a new cluster"


def life(resource: str, addition: Callable[[float], float], failures: int = 0) -> list[Sample]:
    """Returns a level run, except that a resource's last value gets an addition for the progress from 0 to 1."""
    samples = []
    for cycle in range(CYCLES):
        levels = {MEMORY: 100.0, "descriptors": 60.0, "threads": 18.0, "disk, MiB": 100.0, "metric series": 300.0}
        resources = {name: [level] * 3 for name, level in levels.items()} | {CPU: [1.0]}
        # Each member leads in turn.
        resources[MEMORY][cycle % 3] += 8
        resources[resource][-1] += addition(cycle / CYCLES)
        samples.append(Sample(1000, failures, resources))
    return samples


def problems_of(samples: list[Sample]) -> list[str]:
    return problems(samples, find_trends(samples))


class VerdictsTest(unittest.TestCase):
    def test_only_a_larger_response_excuses_a_higher_cost(self) -> None:
        baseline = {"cpu_us": 100.0, "bytes": 100.0}
        cases = [(190, 100, True), (210, 100, False), (210, 120, False), (1000, 1000, True), (10_000, 1000, False)]
        for cpu_us, size, passes in cases:
            comparison = Comparison.of("get", baseline, {"cpu_us": cpu_us, "bytes": size}, COST_RATIO_MAX)
            self.assertEqual(comparison.passes, passes, comparison)

    def test_a_small_or_passing_rise_does_not_fail_the_soak_test(self) -> None:
        cases: dict[str, Callable[[float], float]] = {
            "level": lambda _: 0,
            "a buffer that fills early": lambda progress: 100 * min(progress, 0.45),
            "a rise of 4 %": lambda progress: 8 * progress,
            "a late spike": lambda progress: 5000 * max(progress - 0.97, 0),
        }
        for name, addition in cases.items():
            self.assertEqual(problems_of(life(MEMORY, addition)), [], name)

    def test_one_allowed_step_does_not_fail_the_soak_test(self) -> None:
        self.assertEqual(problems_of(life("threads", lambda progress: 2 if progress > 0.75 else 0)), [])
        self.assertTrue(problems_of(life("threads", lambda progress: 3 if progress > 0.75 else 0)))

    def test_a_lasting_rise_of_any_resource_fails_the_soak_test(self) -> None:
        rises = {
            MEMORY: 14.0,
            "descriptors": 10.0,
            "threads": 6.0,
            "disk, MiB": 200.0,
            "metric series": 40.0,
            CPU: 0.13,
        }
        for resource, rise in rises.items():
            name = resource if resource == CPU else f"{resource} (member 3)"
            self.assertEqual(problems_of(life(resource, rise.__mul__)), [f"keeps rising: {name}"])

    def test_many_failed_operations_fail_the_soak_test(self) -> None:
        self.assertEqual(problems_of(life(MEMORY, lambda _: 0, failures=20)), ["1800 of 90000 operations failed"])
