"""Runs the members of a system as processes on loopback, in a temporary directory."""

import errno
import os
import random
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from pathlib import Path
from typing import ClassVar, Literal, Self

from . import programs, usage
from .run import BenchmarkError
from .systems import HOST, LISTENERS, VOTERS, Member, System

# These are below the ports that the tests reserve, and below the ephemeral ones, which a connection could take first.
PORTS = range(9000, 11_000)
TIMEOUT_SECONDS = 120
POLL_SECONDS = 0.1
LOG_TAIL_LINES = 8
# Members count as idle below this load, measured for this long.
IDLE_CORES = 0.2
IDLE_SECONDS = 0.25

Role = Literal["leader", "follower"]


class Cluster:
    """A context manager. Leaving it kills the members and removes their data."""

    running: ClassVar[list["Cluster"]] = []

    def __init__(self, system: System) -> None:
        self.system = system
        self.members: list[Member] = []
        # The members that should be running, by id.
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    def __enter__(self) -> Self:
        self.directory = Path(tempfile.mkdtemp(prefix="quorate-bench-"))
        Cluster.running.append(self)
        try:
            for _ in range(VOTERS):
                self.add()
            for member in self.members:
                self.start(member)
            self.leader()
        except BaseException:
            self._remove()
            raise
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        try:
            if kind is None:
                self.check_members()
                self._check_logs()
        finally:
            self._remove()

    def add(self) -> Member:
        """Adds a member without starting it."""
        # A member that is down keeps its ports.
        used = {port for cluster in Cluster.running for member in cluster.members for port in member.ports.values()}
        free = (port for port in random.sample(PORTS, len(PORTS)) if port not in used and is_free(port))
        id = len(self.members) + 1
        self.members.append(Member(id, self.directory / f"member-{id}", dict(zip(LISTENERS, free))))
        return self.members[-1]

    def start(self, member: Member) -> None:
        command = programs.tied_to_runner(self.system.command(member, self.members[:VOTERS]))
        with member.log.open("a") as log:
            self.processes[member.id] = subprocess.Popen(
                command,
                cwd=self.directory,
                env=programs.environment(),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def kill(self, member: Member) -> subprocess.Popen[bytes]:
        """Ends a member as a crash would. It does not wait, so call `wait` on the result before a restart."""
        process = self.processes.pop(member.id)
        process.kill()
        return process

    def stop(self, member: Member) -> None:
        """Shuts a member down gracefully."""
        self.processes[member.id].send_signal(signal.SIGTERM)
        status = self.processes[member.id].wait(TIMEOUT_SECONDS)
        del self.processes[member.id]
        if status != 0:
            raise self._error(f"member {member.id} has shut down with status {status}")

    def leader(self) -> Member:
        """Waits until all running members serve clients, and returns the one that leads."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while True:
            self.check_members()
            try:
                leaders = [member for member in self.live_members() if self.system.is_leader(member)]
                if len(leaders) == 1:
                    return leaders[0]
                reason = f"{len(leaders)} members lead"
            except OSError as error:
                reason = str(error)
            if time.monotonic() > deadline:
                raise self._error(f"not ready after {TIMEOUT_SECONDS} s: {reason}")
            time.sleep(POLL_SECONDS)

    def followers(self) -> list[Member]:
        leader = self.leader()
        return [member for member in self.live_members() if member != leader]

    def members_for(self, role: Role | None) -> list[Member]:
        """Returns one member that has the role, or all members without one."""
        if role is None:
            return self.members
        return [self.leader()] if role == "leader" else self.followers()[:1]

    def live_members(self) -> list[Member]:
        return [member for member in self.members if member.id in self.processes]

    def pids(self) -> list[int]:
        return [self.processes[member.id].pid for member in self.live_members()]

    def cpu_seconds(self) -> float:
        return sum(map(usage.cpu_seconds, self.pids()))

    def memory_mib(self, kind: str = "VmRSS") -> list[float]:
        return [usage.memory_mib(pid, kind) for pid in self.pids()]

    def check_members(self) -> None:
        """Fails if a member has exited by itself."""
        for id, process in self.processes.items():
            if process.poll() is not None:
                raise self._error(f"member {id} has exited with status {process.returncode}")

    def _check_logs(self) -> None:
        # Clients may notice a lack of descriptors only as a delay.
        for member in self.members:
            if os.strerror(errno.EMFILE).lower() in member.log.read_text(errors="replace").lower():
                raise self._error(f"member {member.id} has run out of file descriptors; raise ulimit -n")

    def _error(self, reason: str) -> BenchmarkError:
        lines = [f"{self.system.name}: {reason}"]
        for log in sorted(self.directory.glob("*.log")):
            lines += [f"--- {log.name}", *log.read_text(errors="replace").splitlines()[-LOG_TAIL_LINES:]]
        return BenchmarkError("\n".join(lines))

    def _remove(self) -> None:
        for member in self.live_members():
            self.kill(member).wait()
        Cluster.running.remove(self)
        shutil.rmtree(self.directory)


def is_free(port: int) -> bool:
    with socket.socket() as probe:
        try:
            probe.bind((HOST, port))
        except OSError:
            return False
    return True


def cores_used(clusters: list[Cluster], seconds: float) -> list[float]:
    """Returns the cores that each cluster uses in the coming seconds."""
    before = [cluster.cpu_seconds() for cluster in clusters]
    started = time.monotonic()
    time.sleep(seconds)
    elapsed = time.monotonic() - started
    return [(cluster.cpu_seconds() - earlier) / elapsed for cluster, earlier in zip(clusters, before)]


def settle(seconds_max: float) -> None:
    """Waits until all running clusters have finished the background work of earlier load, such as a checkpoint."""
    deadline = time.monotonic() + seconds_max
    while time.monotonic() < deadline:
        if sum(cores_used(Cluster.running, IDLE_SECONDS)) < IDLE_CORES:
            return
