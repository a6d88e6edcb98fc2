"""`run.py overload`: many clients go through faults while the members have little CPU time to spare.

The members may use ten times what the clients cost at rest. Python's clients run the sessions of the Rust SDK.
"""

import argparse
import time
from collections.abc import Callable
from pathlib import Path

from .. import programs
from ..client import Client, milliseconds
from ..cluster import Cluster, cores_used
from ..run import BenchmarkError, Figures, Run, describe, save_json
from ..systems import VOTERS, Quorate
from ..throttle import Throttle

HEADROOM = 10
# A trial's few clients cost too little to measure.
CORES_MIN = 0.03
QUIET_SECONDS = 5
OUTAGE_SECONDS = 6
RECOVERY_SECONDS_MAX = 15
DIALS_MAX = 3
GIVE_UP_SECONDS = 50
# A session that has not been renewed since the fault has ended by then.
EXPIRY_SECONDS = 20


def outage(cluster: Cluster, throttle: Throttle) -> None:
    with throttle.freezing([cluster.processes[member.id].pid for member in cluster.followers()]):
        time.sleep(OUTAGE_SECONDS)


def killed_leader(cluster: Cluster, throttle: Throttle) -> None:
    leader = cluster.leader()
    throttle.remove(cluster.processes[leader.id].pid)
    cluster.kill(leader).wait()


def rolling_restart(cluster: Cluster, throttle: Throttle) -> None:
    """A member has no limit while it stops and starts."""
    for member in cluster.members:
        throttle.remove(cluster.processes[member.id].pid)
        process = cluster.processes.pop(member.id)
        process.terminate()
        process.wait()
        cluster.start(member)
        cluster.leader()
        throttle.add(cluster.processes[member.id].pid)
        time.sleep(QUIET_SECONDS)


FAULTS: dict[str, Callable[[Cluster, Throttle], None]] = {
    "outage": outage,
    "killed-leader": killed_leader,
    "rolling-restart": rolling_restart,
}
PROGRAMS = {"go": programs.go, "java": programs.java, "python": programs.python}


def check(run: Run, options: argparse.Namespace) -> None:
    program = PROGRAMS[options.library]()
    results: dict[str, Figures] = {}
    cores = options.cores
    for fault in options.fault or FAULTS:
        results[fault] = measure(run, program, fault, run.count(options.clients), cores)
        run.log(f"{fault}: {describe(results[fault])}")
        cores = results[fault]["cores"]
        save_json(options.output, results)
    if failed := [fault for fault, figures in results.items() if not has_passed(figures)]:
        raise BenchmarkError(
            f"after {', '.join(failed)}, a session has expired, the recovery has taken over {RECOVERY_SECONDS_MAX} s, "
            f"or the clients have connected more than {DIALS_MAX} times on average"
        )


def has_passed(figures: Figures) -> bool:
    return figures["expired"] == 0 and figures["seconds"] <= RECOVERY_SECONDS_MAX and figures["dials"] <= DIALS_MAX


def accepted_connections() -> int:
    """Counts the TCP connections that all servers in this network namespace have accepted."""
    names, values = (line.split() for line in Path("/proc/net/snmp").read_text().splitlines() if line.startswith("Tcp"))
    return int(values[names.index("PassiveOpens")])


def measure(run: Run, program: programs.Command, fault: str, clients: int, cores: float | None) -> Figures:
    """Runs one fault on a new cluster. Without `cores` for each member, it derives them from the cost at rest."""
    with Cluster(Quorate()) as cluster, Client(program, cluster) as client:
        (empty,) = cores_used([cluster], run.seconds(QUIET_SECONDS))
        client.call("holders", clients)
        time.sleep(run.seconds(QUIET_SECONDS))
        (idle,) = cores_used([cluster], run.seconds(QUIET_SECONDS))
        cores = cores or max((empty + HEADROOM * (idle - empty)) / VOTERS, CORES_MIN)
        with Throttle(cores) as throttle:
            for pid in cluster.pids():
                throttle.add(pid)
            time.sleep(run.seconds(QUIET_SECONDS))
            accepted = accepted_connections()
            FAULTS[fault](cluster, throttle)
            recovery = client.measure("await-holders", milliseconds(GIVE_UP_SECONDS))
            time.sleep(run.seconds(max(EXPIRY_SECONDS - recovery["seconds"], 0)))
        counts = {"dials": (accepted_connections() - accepted) / clients} | client.call("count-holders")
    return {"cores": cores, "seconds": recovery["seconds"], "missing": recovery["missing"], **counts}
