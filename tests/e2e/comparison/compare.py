"""Runs seeded sequences on two builds in lockstep, and reports where their responses or their states differ.

A member does some work after it has responded, such as closing a rejected call's session, or removing an empty
container. So a difference counts only if it recurs in replays on new members, with pauses around the step.
"""

import subprocess
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from fnmatch import fnmatchcase
from pathlib import Path
from random import Random
from typing import Any

from .command_workload import Commands
from .consul_workload import Consul
from .grpc_workloads import Locks, Nodes, Registry
from .member import Member, read_schema
from .workload import Workload
from .zookeeper_workload import ZooKeeper

WORKLOADS: dict[str, type[Workload]] = {
    "nodes": Nodes,
    "locks": Locks,
    "registry": Registry,
    "zookeeper": ZooKeeper,
    "consul": Consul,
    "commands": Commands,
}
# The pause in seconds before and after a step, by the number of times that the step has differed.
PAUSES = (0, 0.2, 1)


class Comparison:
    def __init__(self, old: Path, new: Path) -> None:
        self.builds = (old, new)
        # Both builds are called by a client that was generated for the old one, which ignores new fields.
        self.schema = read_schema(old)
        self.accepted = accepted_since(old)
        # Each unlisted difference, with the step that showed it.
        self.reported: dict[str, str] = {}

    def run(self, name: str, seed: int) -> int:
        """Reports the differences in one sequence, and returns the number of steps that were compared."""
        suspicions: Counter[int] = Counter()
        while True:
            with ExitStack() as stack:
                sides = [WORKLOADS[name](Member(build, stack, self.schema)) for build in self.builds]
                steps = self.play(name, seed, sides, suspicions)
            if steps is not None:
                return steps

    def play(self, name: str, seed: int, sides: list[Workload], suspicions: Counter[int]) -> int | None:
        """Returns the number of steps, or None if a new difference needs a replay."""
        earlier: list[str] = []
        suspects: dict[str, int] = {}
        for number, step in enumerate(sides[0].steps(Random(seed)), 1):
            outcomes = [step.run(side) for side in sides]
            time.sleep(PAUSES[max(suspicions[number], suspicions[number + 1])])
            in_state = state_differences(sides)
            print(f"{seed}.{number} {step.name} => {outcomes[0]} for {step.arguments}")
            # Different responses explain different states.
            found = list(differences(outcomes[0], outcomes[1])) or [each for each in in_state if each not in earlier]
            earlier = in_state
            for line in (f"{name}: {step.name}: {difference}" for difference in found):
                if self.is_known(line):
                    continue
                if suspicions[number] + 1 < len(PAUSES):
                    suspects.setdefault(line, number)
                else:
                    self.reported[line] = f"seed {seed}, step {number}: {step.arguments}"
            # Once the stored states differ, later differences would only be consequences.
            if any(not each.startswith("usage.watches:") for each in in_state):
                break
        if suspects:
            print("replaying to confirm", suspects)
        suspicions.update(set(suspects.values()))
        return None if suspects else number

    def is_known(self, line: str) -> bool:
        return line in self.reported or any(fnmatchcase(line, each.replace("[", "[[]")) for each in self.accepted)


def state_differences(sides: list[Workload]) -> list[str]:
    # Reading again is much cheaper than a replay.
    for pause in (0, 0.005, 0.03):
        time.sleep(pause)
        found = list(differences(sides[0].state(), sides[1].state()))
        if not found:
            break
    return found


def differences(old: Any, new: Any, *path: str) -> Iterator[str]:
    """Yields `FIELD: OLD -> NEW` for each innermost field that differs."""
    if isinstance(old, dict) and isinstance(new, dict):
        # Another status explains all other fields.
        names = ["status"] if old.get("status") != new.get("status") else sorted(old | new)
        for name in names:
            yield from differences(old.get(name, "absent"), new.get(name, "absent"), *path, name)
    elif isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        for old_item, new_item in zip(old, new, strict=True):
            yield from differences(old_item, new_item, *path)
    elif old != new:
        yield f"{'.'.join(path)}: {old} -> {new}"


def accepted_since(binaries: Path) -> list[str]:
    """Returns the patterns that accepted.txt lists for the release of these binaries."""
    release = subprocess.check_output([binaries / "quorated", "--version"], text=True).split()[1]
    patterns = []
    for line in Path(__file__).with_name("accepted.txt").read_text().splitlines():
        if line.startswith(f"{release} "):
            pattern, _, reason = line.removeprefix(f"{release} ").partition(" # ")
            assert reason, f"accepted.txt gives no reason for: {line}"
            patterns.append(pattern)
    return patterns
