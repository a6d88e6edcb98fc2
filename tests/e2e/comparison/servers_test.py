"""Sends the same seeded requests to the last release and to this build."""

import os
from pathlib import Path

import pytest

from .compare import WORKLOADS, Comparison


@pytest.mark.parametrize("workload", WORKLOADS)
def test_this_build_differs_only_as_listed(released, workload):
    comparison = Comparison(released, Path(os.environ["QUORATED"]).parent)
    seed = int(os.environ.get("SEED", "1"))
    steps = int(os.environ.get("ROUNDS", "1")) * WORKLOADS[workload].steps_per_round
    assert steps > 0, "ROUNDS must be at least 1"
    # A difference can end a sequence early. Further sequences make up for it.
    while steps > 0:
        steps -= comparison.run(workload, seed)
        seed += 1
    if comparison.reported:
        lines = [f"DIFFERENT {difference}\n    {step}" for difference, step in comparison.reported.items()]
        pytest.fail("\n".join(["Fix each difference, or list it in accepted.txt.", *lines]), pytrace=False)
