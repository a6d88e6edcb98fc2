"""The benchmark's client for the Python SDK and kazoo. ../runner/client.py describes its commands."""

import json
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from kazoo.client import KazooClient  # type: ignore[import, unused-ignore]

import quorate

VALUE = bytes(100)
# Each caller has its own node.
PATHS = [f"/python-{number}" for number in range(32)]


class QuorateTarget:
    def __init__(self, endpoints: str) -> None:
        self.client = quorate.connect(endpoints)

    def get(self, path: str) -> None:
        self.client.get(path)


class KazooTarget:
    def __init__(self, endpoints: str) -> None:
        self.client = KazooClient(endpoints)
        self.client.start()

    def get(self, path: str) -> None:
        # A session's requests run in order, so the get need not wait for the response to the sync.
        self.client.sync_async(path)
        self.client.get(path)


def repeat(operation: Callable[[str], object], deadline: float, path: str) -> int:
    count = 0
    while time.monotonic() < deadline:
        operation(path)
        count += 1
    return count


def main() -> None:
    system, endpoints = sys.argv[1:]
    target = QuorateTarget(endpoints) if system == "quorate" else KazooTarget(endpoints)
    operations: dict[str, Callable[[str], object]] = {
        "set": lambda path: target.client.set(path, VALUE),
        "get": target.get,
    }
    with ThreadPoolExecutor(len(PATHS)) as threads:
        for line in sys.stdin:
            match line.split():
                case ["populate"]:
                    for path in PATHS:
                        target.client.create(path, VALUE)
                    print("{}", flush=True)
                case ["repeat", name, callers, milliseconds]:
                    caller = partial(repeat, operations[name], time.monotonic() + int(milliseconds) / 1000)
                    print(json.dumps({"operations": sum(threads.map(caller, PATHS[: int(callers)]))}), flush=True)
                case _:
                    sys.exit(f"unknown command: {line}")


if __name__ == "__main__":
    main()
