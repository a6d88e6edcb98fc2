"""Runs a library's driver, and records what it holds. README.md has the protocol."""

import math
import os
import queue
import subprocess
import threading
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import Self, TextIO

from support.polling import TIMEOUT, eventually

from . import programs
from .linearizability import Call

LANGUAGES = ("go", "java")
TTL = 10
LONG_TTL = 40
SHARDS = 64
# Root is exempt from limits on threads. This user can still read root's files.
AS_NOBODY = ["setpriv", "--reuid=65534", "--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"]
UNPRIVILEGED = AS_NOBODY if os.geteuid() == 0 else []


class CommandError(Exception):
    """A driver has replied with an error, whose kind is the message."""


@dataclass
class Holding:
    name: str
    token: int
    holder: str
    began: float
    ended: float = math.inf


class Driver:
    """A context manager for one process, which is called with the words of a command."""

    def __init__(
        self,
        language: str,
        endpoints: Iterable[str],
        id: str = "",
        token: Path | None = None,
        log: TextIO | None = None,
        ttl: int = TTL,
        is_limited: bool = False,
    ) -> None:
        self.id = id or language.replace(".", "-")
        self.holdings: list[Holding] = []
        self.changes: list[tuple[str, int]] = []
        self.seen: list[str] = []
        self.gaps: list[str] = []
        self.calls: list[Call] = []
        # For each cache, the values of each state that its listener has seen.
        self.states: dict[str, list[list[str]]] = defaultdict(list)
        # For each written path, the call's result, and what a read has found after a failure.
        self.writes: dict[str, tuple[str, str]] = {}
        self.notified: dict[str, float] = {}
        self.replies: queue.Queue[list[str]] = queue.Queue()
        self.mutex = threading.Lock()
        # A JVM would report each thread that it cannot start among the replies.
        wrapper = [*UNPRIVILEGED, "env", "JAVA_TOOL_OPTIONS=-Xlog:disable"] if is_limited else []
        command = [*wrapper, str(programs.driver(language)), ",".join(endpoints), self.id, str(ttl * 1000)]
        command += [str(token)] if token else []
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True)
        threading.Thread(target=self._read, daemon=True).start()

    def __enter__(self) -> Self:
        try:
            # A JVM starts slowly on a busy machine.
            self._reply(3 * TIMEOUT)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        self.process.wait()

    def __repr__(self) -> str:
        return self.id

    def __call__(self, *words: object) -> str:
        # A test that expects a gap clears it.
        assert not self.gaps, f"{self} has reported a gap: {self.gaps}"
        return self.send(*words)

    def send(self, *words: object) -> str:
        with self.mutex:
            print(*words, file=self.process.stdin, flush=True)
            return self._reply()

    def held(self, prefix: str = "") -> dict[str, int]:
        """Returns the tokens of the current holdings whose names start with `prefix`."""
        current = (each for each in self.holdings if each.ended == math.inf)
        return {each.name: each.token for each in current if each.name.startswith(prefix)}

    def mirrored(self, path: str) -> list[str]:
        """Returns the values that a cache's listener has seen last."""
        return self.states[path][-1] if self.states[path] else []

    def wait_for(self, name: str) -> int:
        return eventually(lambda: self.held().get(name))

    @contextmanager
    def without_new_threads(self) -> Iterator[None]:
        """Keeps a driver that was started with `is_limited` from starting threads during the block."""
        prlimit = [*UNPRIVILEGED, "prlimit", f"--pid={self.process.pid}"]
        usual = subprocess.check_output([*prlimit, "--nproc", "--output=soft", "--noheadings"], text=True).strip()
        subprocess.run([*prlimit, "--nproc=1:"], check=True)
        yield
        subprocess.run([*prlimit, f"--nproc={usual}:"], check=True)

    def _reply(self, timeout: float = TIMEOUT) -> str:
        status, *values = self.replies.get(timeout=timeout)
        if status != "ok":
            raise CommandError(f"{self.id}: {status} {' '.join(values)}")
        return " ".join(values)

    def _read(self) -> None:
        for line in self.process.stdout or ():
            match line.split():
                case ["began", name, token, time]:
                    self.holdings.append(Holding(name, int(token), self.id, int(time) / 1e6))
                case ["ended", name, token, time]:
                    for holding in self.holdings:
                        if (holding.name, holding.token) == (name, int(token)):
                            holding.ended = int(time) / 1e6
                case ["changed", path, version]:
                    self.changes.append((path, int(version)))
                case ["saw", *values]:
                    self.seen += values
                case ["gap", path]:
                    self.gaps.append(path)
                case ["called", *words]:
                    self.calls.append(Call.parse(words))
                case ["mirrored", path, *values]:
                    self.states[path].append(values)
                case ["wrote", path, result, found]:
                    self.writes[path] = result, found
                case ["notified", name, time]:
                    self.notified[name] = int(time) / 1e6
                case reply:
                    self.replies.put(reply)
        self.replies.put(["exited"])


def successions(drivers: Iterable[Driver]) -> Iterator[tuple[Holding, Holding]]:
    """Yields each holding with the next one of the same name, in the order of their tokens."""
    holdings = [holding for driver in drivers for holding in driver.holdings]
    holdings.sort(key=lambda each: (each.name, each.token))
    return ((old, new) for old, new in pairwise(holdings) if old.name == new.name)


def assert_exclusive(drivers: list[Driver]) -> None:
    # One process's `ended` may be read after another's `began`. Waiting cannot change the times in them.
    eventually(lambda: [old for old, _ in successions(drivers) if old.ended == math.inf], [])
    for old, new in successions(drivers):
        assert old.token < new.token and old.ended <= new.began, f"two holders: {old} and {new}"
