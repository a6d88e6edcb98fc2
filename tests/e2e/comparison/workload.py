"""What all workloads share: their interface, the choice of callers, and the operator's steps."""

import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from random import Random
from typing import Any

from .member import RESOURCES, TEAM, Member

Outcome = dict[str, Any]
# These fields differ between two runs of one build, or are wording. Only whether they are set is compared.
VOLATILE = re.compile(
    r".*zxid|token|digest|password|session(_id)?|ephemeral_?[oO]wner|[cm]?time(_ms)?|(age|since|duration|idle)_ms"
    r"|warning|message|reason"
)
# The usage of these quotas is the memory of calls in flight and of cached rings, which depends on timing.
TRANSIENT_QUOTAS = ("call_bytes", "queue_bytes", "response_bytes", "ring_bytes")


@dataclass
class Step:
    """One action, which `run` performs on the workload of either build.

    `name` identifies the action and its situation in accepted.txt, and `arguments` completes it in a report.
    """

    name: str
    arguments: object
    run: Callable[[Any], Outcome]


class Workload(ABC):
    """The clients of one member. The old build's workload chooses the steps, so that they can depend on its state."""

    steps_per_round = 100

    def __init__(self, member: Member) -> None:
        self.member = member
        self.tree: dict[str, bytes] = {}

    @abstractmethod
    def steps(self, chance: Random) -> Iterator[Step]:
        """Generates one sequence. Each step has run before the next one is requested."""

    def state(self) -> Outcome:
        """Returns what is compared after each step. It may be called repeatedly."""
        self.tree = self.member.nodes()
        return {"tree": self.tree, "usage": self.member.usage()}

    def caller(self, chance: Random) -> str:
        return "team" if chance.random() < 0.85 else chance.choice(list(self.member.tokens))

    def budget_step(self, chance: Random) -> Step:
        """Leaves the team little or no room for one resource, and enough for the others."""
        scarce = chance.choice(RESOURCES)
        limits = dict.fromkeys(RESOURCES, 100_000)
        limits[scarce] = self.member.usage()[scarce] + chance.choice([0, 1, 2, 1000])
        return operator_step("team set", TEAM, *(f"--{resource}={limit}" for resource, limit in limits.items()))

    def deletion_step(self, chance: Random) -> Step:
        return operator_step("delete", "--recursive", chance.choice(sorted(self.tree) or ["/missing"]))


def operator_step(command: str, *arguments: str) -> Step:
    def run(workload: Workload) -> Outcome:
        return {"status": workload.member.operate(*command.split(), *arguments).returncode}

    return Step(f"operator's {command}", arguments, run)


def stable(value: Any, *volatile: str) -> Any:
    """Reduces the fields that match VOLATILE, or are named in `volatile`, to whether they are set."""
    if hasattr(value, "_asdict"):
        value = value._asdict()
    if isinstance(value, dict):
        if value.get("kind") in TRANSIENT_QUOTAS:
            value = value | {"used": None}
        return {
            name: field not in (None, 0, "0", "")
            if name in volatile or VOLATILE.fullmatch(name)
            else stable(field, *volatile)
            for name, field in value.items()
        }
    if isinstance(value, list | tuple):
        return [stable(item, *volatile) for item in value]
    if isinstance(value, Exception):
        return type(value).__name__
    return value
