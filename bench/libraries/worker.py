"""Runs a program that puts load on one system, and measures its rate and CPU time.

A worker is started as `PROGRAM SYSTEM ENDPOINTS`. It replies to each line of its input with a count, and exits if any
operation fails.

- `create 0 0` gives each caller its own node of 100 bytes.
- `OPERATION CALLERS MILLISECONDS` repeats an operation through one client.
- `register CLIENTS COUNT` opens further clients, each with that many registrations and a TTL of 10 s.
- `hold CLIENTS COUNT` does the same with locks.

Go's worker has further commands. Its reply to the second kind adds the median latency in µs.

- `watch CLIENTS 0` opens further clients that watch one node.
- `STEP RATE MILLISECONDS` runs up to RATE steps a second: `lone-set`, `lone-get`, `hand-over` or `notify`.
"""

import os
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from peers import Etcd, ZooKeeper

from support.cluster import Cluster

HERE = Path(__file__).parent
WORK = os.environ["WORK"]
PROGRAMS = {
    "go": [f"{WORK}/go"],
    "java": ["java", "Worker"],
    "python": ["env", f"PYTHONPATH={WORK}/sdk", sys.executable, f"{HERE.parent}/python/main.py"],
}


@dataclass(frozen=True)
class Round:
    """Times are in seconds."""

    operations: int
    elapsed: float
    members_cpu: float
    client_cpu: float
    # The whole machine's, which reveals a run that other programs have disturbed.
    machine_cpu: float
    median_latency: float | None

    @property
    def rate(self) -> float:
        return self.operations / self.elapsed


class Worker:
    def __init__(self, language: str, system: str, servers: Cluster | Etcd | ZooKeeper, endpoint: str = "") -> None:
        """Without an `endpoint`, the client chooses its member."""
        self.servers = servers
        command = [*PROGRAMS[language], system, endpoint or ",".join(servers.endpoints)]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        self.process.wait()

    def run(self, operation: str, callers: int, seconds: float) -> Round:
        return self.send(operation, callers, round(seconds * 1000))

    def send(self, operation: str, callers: int = 0, amount: int = 0) -> Round:
        before = self._clocks()
        print(operation, callers, amount, file=self.process.stdin, flush=True)
        reply = self.process.stdout.readline() if self.process.stdout else ""
        if not reply:
            raise RuntimeError(f"{self.process.args!r} has exited during {operation}")
        elapsed, members, client, machine = (end - start for start, end in zip(before, self._clocks()))
        count, *latency = map(int, reply.split())
        return Round(count, elapsed, members, client, machine, latency[0] / 1e6 if latency else None)

    def members_cpu(self) -> float:
        return sum(process_cpu(process.pid) for process in self.servers.processes)

    def _clocks(self) -> list[float]:
        return [time.monotonic(), self.members_cpu(), process_cpu(self.process.pid), machine_cpu()]


def idle_cpu(workers: list[Worker], seconds: float) -> list[float]:
    """Returns the cores that each system's members use."""
    # Let the members finish the previous step's work.
    time.sleep(2)
    before = [worker.members_cpu() for worker in workers]
    time.sleep(seconds)
    return [(worker.members_cpu() - start) / seconds for worker, start in zip(workers, before)]


def process_cpu(pid: int) -> float:
    # This is the clock that clock_getcpuclockid returns on Linux. /proc has only a resolution of 10 ms.
    return time.clock_gettime(~pid << 3 | 2)


def machine_cpu() -> float:
    user, nice, system, _idle, _iowait, irq, softirq = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + irq + softirq) / os.sysconf("SC_CLK_TCK")
