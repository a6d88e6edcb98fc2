"""Runs a Quorate cluster on loopback, with one process for each member.

QUORATED names the server, and WORK the directory for data and logs.
"""

import http.client
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Self

from ports import free_port
from programs import START_TIMEOUT


class Servers:
    """A context manager that runs one process for each of `commands`, and prints their logs after a failure."""

    def __init__(self) -> None:
        self.directory = Path(tempfile.mkdtemp(dir=os.environ["WORK"]))
        self.commands: list[list[str | Path]] = []
        self.processes: list[subprocess.Popen] = []
        # The HTTP ports and paths that return 200 once the servers are ready.
        self.probes: list[tuple[int, str]] = []

    def start(self, index: int) -> None:
        with (self.directory / f"{index + 1}.log").open("a") as log:
            self.processes[index : index + 1] = [subprocess.Popen(self.commands[index], stdout=log, stderr=log)]

    def kill(self, index: int) -> None:
        self.processes[index].kill()
        self.processes[index].wait()

    def __enter__(self) -> Self:
        try:
            for index in range(len(self.commands)):
                self.start(index)
            deadline = time.monotonic() + START_TIMEOUT
            while not all(is_ready(port, path) for port, path in self.probes):
                assert all(process.poll() is None for process in self.processes), "a server has exited"
                assert time.monotonic() < deadline, f"the servers are not ready after {START_TIMEOUT:.0f} s"
                time.sleep(0.05)
        except BaseException:
            self.__exit__(*sys.exc_info())
            raise
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        for index in range(len(self.processes)):
            self.kill(index)
        for log in sorted(self.directory.glob("*.log")) if kind else []:
            print(f"--- last lines of {log.name}", *log.read_text().splitlines()[-8:], sep="\n", file=sys.stderr)


class Cluster(Servers):
    """Members that take the flags `options`, and also listen for `frontends`, such as consul or zookeeper."""

    def __init__(self, members: int, *options: str, frontends: Sequence[str] = ()) -> None:
        super().__init__()
        self.ports = {name: [free_port() for _ in range(members)] for name in ("client", "peer", "http", *frontends)}
        self.endpoints, self.peers = self.addresses("client"), self.addresses("peer")
        self.probes = [(port, "/readyz") for port in self.ports["http"]]
        initial = ",".join(f"{index + 1}={self.peers[index]}/{self.endpoints[index]}" for index in range(members))
        for index in range(members):
            command = [os.environ["QUORATED"], "serve", f"--member-id={index + 1}", f"--initial-cluster={initial}"]
            command += [f"--data-dir={self.directory}/{index + 1}", "--disk-reserve-mb=16", *options]
            self.commands.append(command + [f"--{name}-listen={self.addresses(name)[index]}" for name in self.ports])

    def addresses(self, listener: str) -> list[str]:
        return [f"127.0.0.1:{port}" for port in self.ports[listener]]


def is_ready(port: int, path: str) -> bool:
    with suppress(OSError), closing(http.client.HTTPConnection("127.0.0.1", port, START_TIMEOUT)) as connection:
        connection.request("GET", path)
        return connection.getresponse().status == 200
    return False
