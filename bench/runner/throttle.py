"""Limits the CPU time of a cluster's members as a container's quota does, but with signals, which need no privileges."""

import contextlib
import os
import signal
import threading
import time
from collections.abc import Iterator
from typing import Self

from . import usage

TICK_SECONDS = 0.01
# A member can save up its allowance for this long, which is the default period of a quota.
PERIOD_SECONDS = 0.1


class Throttle:
    """A context manager that holds each process that is added to `cores`."""

    def __init__(self, cores: float) -> None:
        self.cores = cores
        # For each process, the CPU time that it may have used by now.
        self._allowed: dict[int, float] = {}
        self._stopped: set[int] = set()
        self._frozen: set[int] = set()
        self._mutex = threading.Lock()
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        self._thread.join()
        for pid in list(self._allowed):
            self.remove(pid)

    def add(self, pid: int) -> None:
        with self._mutex:
            self._allowed[pid] = usage.cpu_seconds(pid)

    def remove(self, pid: int) -> None:
        """Lets a process run freely. Call this before it ends."""
        with self._mutex:
            del self._allowed[pid]
            self._set_stopped(pid, False)

    @contextlib.contextmanager
    def freezing(self, pids: list[int]) -> Iterator[None]:
        """Gives these processes no time during the block."""
        self._frozen = set(pids)
        try:
            yield
        finally:
            self._frozen = set()

    def _run(self) -> None:
        last = time.monotonic()
        while not self._ended.wait(TICK_SECONDS):
            passed = time.monotonic() - last
            last += passed
            with self._mutex:
                for pid, allowed in self._allowed.items():
                    # The cluster reports a member that has exited.
                    with contextlib.suppress(OSError):
                        used = usage.cpu_seconds(pid)
                        self._allowed[pid] = min(allowed + self.cores * passed, used + self.cores * PERIOD_SECONDS)
                        self._set_stopped(pid, used > self._allowed[pid] or pid in self._frozen)

    def _set_stopped(self, pid: int, is_stopped: bool) -> None:
        if is_stopped != (pid in self._stopped):
            self._stopped ^= {pid}
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGSTOP if is_stopped else signal.SIGCONT)
