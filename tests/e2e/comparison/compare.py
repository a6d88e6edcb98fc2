"""Runs seeded sequences on two builds in lockstep, and reports where their responses or their states differ.

A member does some work after it has responded, such as closing a rejected call's session, or removing an empty
container. So a difference counts only if it recurs in replays on new members, with pauses around the step.
"""

import argparse
import subprocess
import sys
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
    def __init__(self, old: Path, new: Path, shows_steps: bool) -> None:
        self.builds = (old, new)
        self.shows_steps = shows_steps
        # Both builds are called by a client that was generated for the old one, which ignores new fields.
        self.schema = read_schema(old)
        self.accepted = accepted_since(old)
        self.used: set[str] = set()
        self.reported: set[str] = set()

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
            if self.shows_steps:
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
                    self.reported.add(line)
                    print(f"DIFFERENT {line}\n    seed {seed}, step {number}: {step.arguments}", flush=True)
            # Once the stored states differ, later differences would only be consequences.
            if any(not each.startswith("usage.watches:") for each in in_state):
                break
        if suspects and self.shows_steps:
            print("replaying to confirm", suspects)
        suspicions.update(set(suspects.values()))
        return None if suspects else number

    def is_known(self, line: str) -> bool:
        patterns = [pattern for pattern in self.accepted if fnmatchcase(line, pattern.replace("[", "[[]"))]
        self.used.update(patterns)
        return bool(patterns) or line in self.reported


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
            if not reason:
                sys.exit(f"accepted.txt gives no reason for: {line}")
            patterns.append(pattern)
    return patterns


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", type=Path, help="the directory with the last release's quorated and quorate")
    parser.add_argument("new", type=Path, help="the directory with the binaries to check")
    parser.add_argument("--seed", type=int, default=1, help="the seed of each workload's first sequence")
    parser.add_argument("--rounds", type=int, default=1, help="multiplies the number of steps")
    parser.add_argument("--only", choices=WORKLOADS, action="append", help="run only this workload; can be repeated")
    parser.add_argument("--show", action="store_true", help="print each step with the old build's response")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    comparison = Comparison(options.old.resolve(), options.new.resolve(), options.show)
    for name in options.only or WORKLOADS:
        seed = options.seed
        steps = 0
        # A difference can end a sequence early. Further sequences make up for it.
        while steps < options.rounds * WORKLOADS[name].steps_per_round:
            steps += comparison.run(name, seed)
            seed += 1
        print(f"{name}: compared {steps} steps in {seed - options.seed} sequences", flush=True)
    for pattern in comparison.accepted:
        print("accepted:" if pattern in comparison.used else "accepted, but not seen:", pattern)
    if comparison.reported:
        sys.exit(f"FAILED: {len(comparison.reported)} differences. Fix each, or list it in accepted.txt.")
    print("passed: no unlisted difference")


if __name__ == "__main__":
    main()
