"""The benchmark's client for the Python SDK and kazoo. ../runner/client.py describes its commands."""

import json
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

from callers import PATHS, VALUE, repeat
from kazoo.client import KazooClient  # type: ignore[import, unused-ignore]

import quorate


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


class Holder:
    """A client with a registration, a lock and three watches, as ../go/holders.go has them."""

    def __init__(self, endpoints: str, number: int) -> None:
        self.client = quorate.connect(endpoints)
        self.registration = self.client.register(f"holders-{number // 10}", f"holder-{number}", "127.0.0.1", 8080)
        self.lock = self.client.lock(f"/locks/{number}")
        self.watches = [self.client.watch(path) for path in ("/a", "/b", "/c")]
        self.first_session = self.client.session_id

    def has_expired(self) -> bool:
        return self.client.state == "expired" or self.client.session_id != self.first_session

    def works_by(self, deadline: float) -> bool:
        while time.monotonic() < deadline:
            with suppress(quorate.TransientError):
                self.client.get("/")
                return True
        return False


def main() -> None:
    system, endpoints = sys.argv[1:]
    target = QuorateTarget(endpoints) if system == "quorate" else KazooTarget(endpoints)
    value = VALUE
    operations: dict[str, Callable[[str], object]] = {
        "set": lambda path: target.client.set(path, value),
        "get": target.get,
    }
    holders: list[Holder] = []
    with ThreadPoolExecutor(len(PATHS)) as threads:
        for line in sys.stdin:
            match line.split():
                case ["populate"]:
                    for path in PATHS:
                        target.client.create(path, VALUE)
                    print("{}", flush=True)
                case ["value", size]:
                    value = bytes(int(size))
                    print("{}", flush=True)
                case ["repeat", name, callers, milliseconds]:
                    repeat(threads, operations[name], PATHS[: int(callers)], int(milliseconds))
                case ["holders", count]:
                    holders = [Holder(endpoints, number) for number in range(int(count))]
                    print("{}", flush=True)
                case ["await-holders", milliseconds]:
                    works = partial(Holder.works_by, deadline=time.monotonic() + int(milliseconds) / 1000)
                    print(json.dumps({"missing": len(holders) - sum(threads.map(works, holders))}), flush=True)
                case ["count-holders"]:
                    print(json.dumps({"expired": sum(each.has_expired() for each in holders)}), flush=True)
                case _:
                    sys.exit(f"unknown command: {line}")


if __name__ == "__main__":
    main()
