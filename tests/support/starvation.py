"""Makes processes short of CPU time, by stopping them for most of the time."""

import random
import subprocess
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

from .cluster import frozen

PAUSES = 40


@contextmanager
def starved(processes: Sequence[subprocess.Popen[Any]]) -> Iterator[Callable[[], bool]]:
    """Lets each process run for about 50 ms between pauses of about a second. Yields whether that has ended."""
    stop = threading.Event()

    def starve(seed: int, process: subprocess.Popen[Any]) -> None:
        draw = random.Random(seed).uniform
        for _ in range(PAUSES):
            with frozen(process):
                stop.wait(draw(0.5, 1.5))
            stop.wait(draw(0.025, 0.075))

    with ThreadPoolExecutor(len(processes)) as pool:
        faults = [pool.submit(starve, *each) for each in enumerate(processes)]
        try:
            yield lambda: all(fault.done() for fault in faults)
        finally:
            stop.set()
        for fault in faults:
            fault.result()
