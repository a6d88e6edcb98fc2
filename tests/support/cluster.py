"""Runs a Quorate cluster on loopback, with one process for each member.

QUORATED names the server, and WORK the directory for data and logs. Indexes start at 0, and member ids at 1.
"""

import http.client
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, ClassVar, Self

from .command_line import QUORATE, Quorate, run
from .polling import TIMEOUT, eventually
from .ports import free_port


class Servers:
    """A context manager that runs one process for each of `commands`, and prints their logs after a failure."""

    running: ClassVar[list["Servers"]] = []

    def __init__(self) -> None:
        self.directory = Path(tempfile.mkdtemp(dir=os.environ["WORK"]))
        self.commands: list[list[str | Path]] = []
        self.processes: list[subprocess.Popen[bytes]] = []
        # For each server, the HTTP port and path that return 200 once it is ready.
        self.probes: list[tuple[int, str]] = []

    def start(self, index: int) -> None:
        with (self.directory / f"{index + 1}.log").open("a") as log:
            self.processes[index : index + 1] = [subprocess.Popen(self.commands[index], stdout=log, stderr=log)]

    def kill(self, index: int, how: signal.Signals = signal.SIGKILL) -> None:
        self.processes[index].send_signal(how)
        self.processes[index].wait(TIMEOUT)

    def restart(self, index: int, program: str | Path | None = None) -> None:
        """Kills a server if it runs, starts it again, from now on with `program`, and waits until it is ready."""
        self.kill(index)
        if program:
            self.commands[index][0] = program
        self.start(index)
        self.wait_until_ready(index)

    def wait_until_ready(self, *indexes: int) -> None:
        """Waits for these servers, or for all."""
        selected = indexes or range(len(self.processes))

        def are_ready() -> bool:
            assert all(self.processes[index].poll() is None for index in selected), "a server has exited"
            return all(is_ready(*probe) for index, probe in enumerate(self.probes) if index in selected)

        eventually(are_ready, ignoring=OSError)

    def __enter__(self) -> Self:
        Servers.running.append(self)
        try:
            for index in range(len(self.commands)):
                self.start(index)
            self.wait_until_ready()
        except BaseException:
            self.__exit__(*sys.exc_info())
            raise
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        Servers.running.remove(self)
        for index in range(len(self.processes)):
            self.kill(index)
        if kind:
            print(tails(self.directory.glob("*.log")), file=sys.stderr)


class Cluster(Servers):
    """Members that take the flags `options`, and also listen for `frontends`, such as consul or zookeeper.

    In a flag, `{id}` stands for the member's id. `program` replaces QUORATED.
    """

    # Most tests are not about access, and administer the cluster without a credential.
    is_open = True

    def __init__(
        self, members: int, *options: str, frontends: Sequence[str] = (), program: str | Path | None = None
    ) -> None:
        super().__init__()
        self.ports = {name: [free_port() for _ in range(members)] for name in ("client", "peer", "http", *frontends)}
        self.endpoints, self.peers = self.addresses("client"), self.addresses("peer")
        self.probes = [(port, "/readyz") for port in self.ports["http"]]
        self.admin_socket = f"unix:{self.directory}/1/admin.sock"
        self.cli = Quorate(self.endpoints)
        self.superuser = Quorate([self.admin_socket])
        initial = ",".join(f"{index + 1}={self.peers[index]}/{self.endpoints[index]}" for index in range(members))
        for index in range(members):
            command = [program or os.environ["QUORATED"], "serve", f"--member-id={index + 1}", "--disk-reserve-mb=16"]
            command += [f"--initial-cluster={initial}", f"--data-dir={self.directory}/{index + 1}"]
            if self.is_open and not any(option.startswith("--admin-access") for option in options):
                command.append("--admin-access=anyone")
            command += [option.replace("{id}", str(index + 1)) for option in options]
            self.commands.append(command + [f"--{name}-listen={self.addresses(name)[index]}" for name in self.ports])

    def addresses(self, listener: str) -> list[str]:
        return [f"127.0.0.1:{port}" for port in self.ports[listener]]


@contextmanager
def secured_member(pki: Path, *options: str) -> Iterator[Cluster]:
    """Runs a member that requires TLS and denies by default. The certificate `shop` in `pki` has a team."""
    for command in ("create-ca", "create-cert member 1 --host 127.0.0.1", "create-cert client shop"):
        run(QUORATE, "tls", *command.split(), "--dir", pki)
    flags = ["--default-access=deny", "--client-tls=required", f"--tls-client-ca={pki}/ca.pem"]
    flags += [f"--tls-certificate={pki}/member-1.pem", f"--tls-key={pki}/member-1-key.pem"]
    with Cluster(1, *flags, *options) as cluster:
        run(*cluster.superuser.command, "team", "create", "shop", "x509:CN=shop")
        yield cluster


@contextmanager
def frozen(*processes: subprocess.Popen[Any]) -> Iterator[None]:
    """Stops the processes for the duration of the block. Their connections stay open."""
    try:
        for process in processes:
            process.send_signal(signal.SIGSTOP)
            os.waitpid(process.pid, os.WUNTRACED)
        yield
    finally:
        for process in processes:
            process.send_signal(signal.SIGCONT)


def is_ready(port: int, path: str) -> bool:
    with closing(http.client.HTTPConnection("127.0.0.1", port, TIMEOUT)) as connection:
        connection.request("GET", path)
        return connection.getresponse().status == 200


def tails(logs: Iterable[Path]) -> str:
    lines = []
    for log in sorted(logs):
        lines += [f"--- last lines of {log}", *log.read_text(errors="replace").splitlines()[-8:]]
    return "\n".join(lines)
