"""The callers that the benchmark's clients in Python share."""

import json
import time
from collections.abc import Callable
from concurrent.futures import Executor

VALUE = b"x" * 100
# Each caller has its own node.
PATHS = [f"/python-{number}" for number in range(64)]


def repeat(threads: Executor, operation: Callable[[str], object], paths: list[str], milliseconds: int) -> None:
    """Repeats an operation on each path, and prints the reply to the command."""
    deadline = time.monotonic() + milliseconds / 1000

    def caller(path: str) -> int:
        count = 0
        while time.monotonic() < deadline:
            operation(path)
            count += 1
        return count

    print(json.dumps({"operations": sum(threads.map(caller, paths))}), flush=True)
