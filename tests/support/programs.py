"""Runs a third-party program, and verifies that a test really talks to it.

A response on a port does not prove that: if the program fails to bind the port, whatever holds it responds instead. So
the program must own the listening socket, must still run when the test ends, and the port must close when it stops.
"""

import contextlib
import os
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from types import TracebackType

from .polling import eventually

LISTEN = "0A"  # the state of a listening socket in /proc/net/tcp


def listeners(port: int) -> set[str]:
    """Returns the sockets that listen on a TCP port, named as in /proc/PID/fd."""
    tables = [table for table in (Path("/proc/net/tcp"), Path("/proc/net/tcp6")) if table.exists()]
    rows = [line.split() for table in tables for line in table.read_text().splitlines()[1:]]
    return {f"socket:[{row[9]}]" for row in rows if row[3] == LISTEN and int(row[1].split(":")[1], 16) == port}


def open_files(pid: int) -> Iterator[str]:
    """Yields the open files of a process and of its descendants."""
    # Processes and files may disappear at any time.
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        for link in list(Path(f"/proc/{pid}/fd").iterdir()):
            with contextlib.suppress(FileNotFoundError):
                yield os.readlink(link)
    for child in children(pid):
        yield from open_files(child)


def status(pid: int) -> list[str]:
    """Returns a process's state, its parent and further fields of /proc/PID/stat, or nothing if it does not exist."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except (FileNotFoundError, ProcessLookupError):
        return []


def children(pid: int) -> list[int]:
    return [int(name) for name in os.listdir("/proc") if name.isdigit() and status(int(name))[1:2] == [str(pid)]]


def wait_for_listener(name: str, pid: int, port: int, is_running: Callable[[], bool]) -> None:
    """Waits until the process, or its descendants, own all sockets that listen on `port`."""

    def is_listening() -> bool:
        assert is_running(), f"{name} exited before it listened on port {port}"
        sockets = listeners(port)
        return bool(sockets) and sockets <= set(open_files(pid))

    eventually(is_listening)


class Program:
    """A context manager that runs a server on a TCP port. Its output goes to NAME.log in `directory`."""

    def __init__(self, name: str, command: Sequence[str | Path], port: int, directory: str | Path) -> None:
        self.name, self.command, self.port, self.directory = name, command, port, directory
        self.log = Path(directory) / f"{name}.log"

    def __enter__(self):
        assert not listeners(self.port), f"port {self.port} is in use before {self.name} starts"
        with self.log.open("w") as log:
            self.process = subprocess.Popen(self.command, stdout=log, stderr=log, cwd=self.directory)
        try:
            wait_for_listener(self.name, self.process.pid, self.port, lambda: self.process.poll() is None)
        except AssertionError as error:
            self.stop()
            raise AssertionError(f"{error}\n{self.tail()}") from error
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        exit_status = self.process.poll()
        self.stop()
        if error is not None:
            print(self.tail(), file=sys.stderr)
            return
        assert exit_status is None, f"{self.name} exited with status {exit_status} during the test\n{self.tail()}"
        assert not listeners(self.port), f"port {self.port} is still open after {self.name} has stopped"

    def stop(self) -> None:
        self.process.terminate()
        try:
            self.process.wait(timeout=20)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()

    def tail(self) -> str:
        return "\n".join([f"--- last lines of {self.log.name}", *self.log.read_text(errors="replace").splitlines()[-15:]])


def spawn(stack: contextlib.ExitStack, command: Sequence[str | Path], log: Path) -> subprocess.Popen[bytes]:
    """Runs a program that need not listen on a port, until the stack closes."""
    with log.open("a") as output:
        process = stack.enter_context(subprocess.Popen(command, stdout=output, stderr=output))
    stack.callback(process.terminate)
    return process
