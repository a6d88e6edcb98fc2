"""Runs the members that a release has left in its cluster.tar.xz. jepsen-tests/released/cluster.sh records them."""

import os
import tempfile
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Any

from support.cluster import Servers
from support.command_line import Quorate, run
from support.tools import ROOT, locked

FIXTURES = ROOT / "jepsen-tests/released"
RELEASES = sorted((path.name for path in FIXTURES.glob("[0-9]*")), key=lambda name: list(map(int, name.split("."))))
# Each member's client port. Its ports for peers, HTTP and Consul's API follow.
PORTS = {1: 25300, 2: 25310, 3: 25320}
ENDPOINTS = [f"127.0.0.1:{port}" for port in PORTS.values()]


class RecordedCluster(Servers):
    """The first `count` members of a release's cluster. `program` replaces QUORATED."""

    def __init__(self, release: str, count: int, program: Path | None) -> None:
        super().__init__()
        run("tar", "--extract", "--file", FIXTURES / release / "cluster.tar.xz", "--directory", self.directory)
        self.program = program or os.environ["QUORATED"]
        self.endpoints = ENDPOINTS
        self.cli = Quorate(ENDPOINTS)
        self.superuser = Quorate([f"unix:{self.directory}/1/admin.sock"])
        for _ in range(count):
            self.add_member()

    def add_member(self) -> None:
        """Prepares the next member, without starting it."""
        member = len(self.commands) + 1
        initial = ",".join(f"{each}=127.0.0.1:{port + 1}/127.0.0.1:{port}" for each, port in PORTS.items())
        command = [self.program, "serve", f"--member-id={member}", f"--data-dir={self.directory}/{member}"]
        for offset, listener in enumerate(("client", "peer", "http", "consul")):
            command.append(f"--{listener}-listen=127.0.0.1:{PORTS[member] + offset}")
        self.commands.append([*command, f"--initial-cluster={initial}"])
        self.probes.append((PORTS[member] + 2, "/readyz"))

    def status(self) -> Any:
        return self.superuser("cluster", "status")


def reserved_ports() -> AbstractContextManager[object]:
    """The data contains the members' ports, so only one run at a time can use it."""
    return locked(Path(tempfile.gettempdir(), "quorate-released-ports.lock"))


@contextmanager
def recorded_cluster(release: str, count: int = 3, program: Path | None = None) -> Iterator[RecordedCluster]:
    with reserved_ports(), RecordedCluster(release, count, program) as cluster:
        yield cluster
