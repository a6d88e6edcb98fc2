"""The worker for the Python SDK and kazoo. ../worker.py describes the protocol."""

import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from kazoo.client import KazooClient  # type: ignore[import, unused-ignore]

import quorate

VALUE = bytes(100)
PATHS = [f"/python-{number}" for number in range(32)]


class QuorateTarget:
    def __init__(self, endpoints: str) -> None:
        self.client = quorate.connect(endpoints)

    def get(self, path: str) -> None:
        self.client.get(path)

    def lock(self, path: str) -> None:
        self.client.lock(path).release()

    def hold(self, id: str) -> object:
        return self.client.lock(f"/{id}")

    def register(self, id: str) -> object:
        return self.client.register("idle", id, "127.0.0.1", 1)


class KazooTarget:
    def __init__(self, endpoints: str) -> None:
        self.client = KazooClient(endpoints)
        self.client.start()
        # A lock that is reused checks for its parent only once.
        self.locks = {path: self.client.Lock(path) for path in PATHS}

    def get(self, path: str) -> None:
        # A session's requests run in order, so the get need not wait for the response to the sync.
        self.client.sync_async(path)
        self.client.get(path)

    def lock(self, path: str) -> None:
        self.locks[path].acquire()
        self.locks[path].release()

    def hold(self, id: str) -> object:
        return self.client.Lock(f"/{id}").acquire()

    def register(self, id: str) -> object:
        return self.client.create(f"/{id}", VALUE, ephemeral=True)


def connect() -> QuorateTarget | KazooTarget:
    system, endpoints = sys.argv[1:]
    return QuorateTarget(endpoints) if system == "quorate" else KazooTarget(endpoints)


def repeat(operation: Callable[[str], object], deadline: float, path: str) -> int:
    count = 0
    while time.monotonic() < deadline:
        operation(path)
        count += 1
    return count


def main() -> None:
    target = connect()
    operations: dict[str, Callable[[str], object]] = {
        "set": lambda path: target.client.set(path, VALUE),
        "get": target.get,
        "lock": target.lock,
    }
    idle = []
    with ThreadPoolExecutor(len(PATHS)) as threads:
        for line in sys.stdin:
            name, callers, amount = line.split()
            if name == "create":
                for path in PATHS:
                    target.client.create(path, VALUE)
                print(len(PATHS), flush=True)
            elif name in ("register", "hold"):
                for number in range(int(callers)):
                    client = connect()
                    acquire = client.hold if name == "hold" else client.register
                    idle.append((client, [acquire(f"{name}-python-{number}-{item}") for item in range(int(amount))]))
                print(callers, flush=True)
            else:
                caller = partial(repeat, operations[name], time.monotonic() + int(amount) / 1000)
                print(sum(threads.map(caller, PATHS[: int(callers)])), flush=True)


if __name__ == "__main__":
    main()
