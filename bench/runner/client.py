"""Drives a program that puts load on a cluster.

A client is started as `PROGRAM SYSTEM ENDPOINTS`. Each line of its input is a command, to which it replies with a JSON
object on one line. It exits with an error if a command fails, and without one at the end of its input.

All clients know these commands. src/command.rs and go/main.go list the further ones of Rust and Go.

- `populate` creates the callers' nodes, of 100 bytes each.
- `value BYTES` changes the size of what `set` writes.
- `repeat OPERATION CALLERS MILLISECONDS` has each caller repeat `set`, or the linearizable `get`, without a pause. The
  reply has the number of `operations`.
"""

import contextlib
import json
import select
import subprocess
import time
from typing import Any, Self

from . import programs, usage
from .cluster import Cluster
from .programs import Command
from .run import BenchmarkError, Figures
from .systems import Member

REPLY_TIMEOUT_SECONDS = 600
EXIT_TIMEOUT_SECONDS = 60
# How often a wait for a reply checks that the members still run.
CHECK_INTERVAL_SECONDS = 1


class Client:
    """A context manager for a client of these members, or of all. `frontend` selects another protocol of Quorate."""

    def __init__(
        self, program: Command, cluster: Cluster, members: list[Member] | None = None, frontend: str | None = None
    ) -> None:
        self.cluster = cluster
        endpoints = ",".join(member.address(frontend or "client") for member in members or cluster.members)
        command = programs.tied_to_runner([*program, frontend or cluster.system.name.lower(), endpoints])
        self.process = subprocess.Popen(
            command, env=programs.environment(), stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        assert self.process.stdin
        self.process.stdin.close()
        if kind is None:
            with contextlib.suppress(subprocess.TimeoutExpired):
                self.process.wait(EXIT_TIMEOUT_SECONDS)
        self.process.kill()
        self.process.wait()
        if kind is None and self.process.returncode != 0:
            raise BenchmarkError(
                f"a client of {self.cluster.system.name} has ended with status {self.process.returncode}"
            )

    def call(self, *words: object) -> dict[str, Any]:
        """Sends a command, and returns the reply."""
        assert self.process.stdin and self.process.stdout
        line = " ".join(map(str, words))
        self.process.stdin.write(f"{line}\n".encode())
        deadline = time.monotonic() + REPLY_TIMEOUT_SECONDS
        while not select.select([self.process.stdout], [], [], CHECK_INTERVAL_SECONDS)[0]:
            self.cluster.check_members()
            if time.monotonic() > deadline:
                raise BenchmarkError(f"`{line}` on {self.cluster.system.name} has taken over {REPLY_TIMEOUT_SECONDS} s")
        reply = self.process.stdout.readline()
        if not reply:
            self.cluster.check_members()
            raise BenchmarkError(f"`{line}` on {self.cluster.system.name} has failed")
        return dict(json.loads(reply))

    def measure(self, *words: object) -> Figures:
        """Like `call`, and adds the elapsed `seconds`, and the CPU seconds of the members and of the client."""
        members_before = self.cluster.cpu_seconds()
        client_before = usage.cpu_seconds(self.process.pid)
        started = time.monotonic()
        reply = self.call(*words)
        return reply | {
            "seconds": time.monotonic() - started,
            "members_cpu": self.cluster.cpu_seconds() - members_before,
            "client_cpu": usage.cpu_seconds(self.process.pid) - client_before,
        }

    def repeat(self, operation: str, callers: int, seconds: float) -> Figures:
        """Repeats an operation, and adds its `rate` and the CPU time for each."""
        figures = self.measure("repeat", operation, callers, milliseconds(seconds))
        operations = figures.pop("operations")
        if not operations:
            raise BenchmarkError(f"no `{operation}` on {self.cluster.system.name} has completed")
        figures["rate"] = operations / figures.pop("seconds")
        figures["members_cpu_us"] = 1e6 * figures.pop("members_cpu") / operations
        figures["client_cpu_us"] = 1e6 * figures.pop("client_cpu") / operations
        return figures


def milliseconds(seconds: float) -> int:
    return round(1000 * seconds)


def net_cpu_us(figures: Figures, idle_cores: float) -> float:
    """Returns the members' CPU time for each measured operation, less their cost at rest."""
    return 1e6 * (figures["members_cpu"] - idle_cores * figures["seconds"]) / figures["operations"]
