"""A team's application, which creates numbered nodes and records which of them the cluster has acknowledged."""

import json
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from support.polling import eventually

from .workstation import SHOP, attempt, query

PARENT = "/apps/shop/orders"
INTERVAL_SECONDS = 0.5


class Load:
    def __init__(self) -> None:
        query(*SHOP, "create", PARENT)
        # The zxid of each acknowledged write that must exist, by the node's name.
        self.acknowledged: dict[str, int] = {}
        # The acknowledged writes after a restore point, which must not exist.
        self.undone: set[str] = set()
        self.sent = 0
        self.last_zxid = 0

    @contextmanager
    def running(self) -> Iterator[None]:
        """Writes for the duration of the block, which begins after the first acknowledgement."""
        stop = threading.Event()
        with ThreadPoolExecutor(1) as pool:
            writer = pool.submit(self._write_until, stop)
            try:
                self.wait_for_write()
                yield
            finally:
                stop.set()
                writer.result()

    def wait_for_write(self) -> int:
        """Waits for another acknowledged write, and returns its zxid."""
        before = self.last_zxid
        eventually(lambda: self.last_zxid > before)
        return self.last_zxid

    def go_back_to(self, zxid: int) -> None:
        """Accepts the loss of the writes after the transaction that a restore has named."""
        self.undone |= {name for name, written in self.acknowledged.items() if written > zxid}
        self.acknowledged = {name: written for name, written in self.acknowledged.items() if written <= zxid}

    def check(self, endpoint: str) -> None:
        found = {child["name"] for child in query(*SHOP, "--endpoints", endpoint, "ls", PARENT)["children"]}
        lost = self.acknowledged.keys() - found
        assert not lost, f"{endpoint} has lost acknowledged writes: {sorted(lost)}"
        assert not self.undone & found, f"{endpoint} has writes after the restore point: {self.undone & found}"

    def _write_until(self, stop: threading.Event) -> None:
        while not stop.wait(INTERVAL_SECONDS):
            self.sent += 1
            name = f"{self.sent:06}"
            result = attempt(*SHOP, "create", f"{PARENT}/{name}")
            if result.returncode != 0:
                print(f"write {name} was not acknowledged: {result.stderr.strip()}")
                continue
            zxid = json.loads(result.stdout)["zxid"]
            # Fencing tokens are zxids, so they must also rise across a restore.
            assert zxid > self.last_zxid, f"zxid {zxid} follows {self.last_zxid}"
            self.acknowledged[name] = zxid
            self.last_zxid = zxid
