"""Reads what processes cost from Linux's kernel."""

import contextlib
import os
import time
from pathlib import Path


def cpu_seconds(pid: int) -> float:
    # This is the clock that clock_getcpuclockid(3) returns. The 10 ms ticks of /proc are too coarse for an idle member.
    return time.clock_gettime(~pid << 3 | 2)


def memory_mib(pid: int, kind: str = "VmRSS") -> float:
    """Returns a size in /proc/PID/status. `RssAnon` leaves out the program's own pages."""
    _, _, rest = Path(f"/proc/{pid}/status").read_text().partition(f"{kind}:")
    return int(rest.split()[0]) / 1024


def descriptors(pid: int) -> int:
    return len(os.listdir(f"/proc/{pid}/fd"))


def threads(pid: int) -> int:
    return len(os.listdir(f"/proc/{pid}/task"))


def disk_mib(directory: Path) -> float:
    total = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            # A member deletes files meanwhile.
            with contextlib.suppress(FileNotFoundError):
                total += Path(parent, name).lstat().st_size
    return total / 2**20


def machine() -> str:
    """Describes the processor, as in `2 cores of AMD EPYC`."""
    lines = Path("/proc/cpuinfo").read_text().splitlines()
    model = next((line.partition(": ")[2] for line in lines if line.startswith("model name")), os.uname().machine)
    return f"{len(os.sched_getaffinity(0))} cores of {model.replace('(R)', '').replace('(TM)', '')}"
