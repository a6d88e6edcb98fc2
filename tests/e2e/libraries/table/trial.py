"""Takes one client with all its activities through one fault, which may be paired with a standing condition."""

import threading
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import replace

from support.cluster import tails

from ..driver import TTL
from . import activities
from .conditions import CONDITIONS, Condition
from .deployment import Deployment
from .exceptions import STATED
from .faults import FAULTS

# Starting takes most of a trial's CPU time. Too many starts at once would starve other clients of their heartbeats.
starting = threading.Semaphore(2)


def run(library: str, fault_name: str, names: list[str]) -> dict[str, str | None]:
    """Returns each activity's failure, or None. An exception means that the trial could not test them."""
    first, _, second = fault_name.partition("+")
    fault = replace(FAULTS[first], **STATED.get((first, library), {}))
    condition = CONDITIONS[second] if second else Condition()
    failures: dict[str, str | None] = dict.fromkeys(names)

    def advance(name: str, when: str) -> None:
        try:
            next(steps[name], None)
        except Exception as error:  # noqa: BLE001 - one activity's failure must not stop the others
            frames = [
                each for each in traceback.extract_tb(error.__traceback__) if each.filename == activities.__file__
            ]
            failures[name] = f"{when} the fault: {error!r}, at `{frames[-1].line}`\n{tails([deployment.log])}"

    with ThreadPoolExecutor(len(names)) as threads, ExitStack() as stack:
        with starting:
            deployment = Deployment(stack, library, replace(fault.setup, **condition.setup))
            steps = {name: activities.ACTIVITIES[name](deployment, fault) for name in names}
            for activity in steps.values():
                next(activity)
        deployment.change()
        if fault.is_idle:
            # The client finishes the exchanges of its start.
            time.sleep(TTL / 2)
        stop_changing = deployment.repeat(lambda: fault.is_idle or deployment.change(), fault.setup.change_interval)

        # A condition can make the client probe, and a spare connection must not lead to the fault's member too.
        deployment.proxy.pinned = None
        with contextmanager(condition.hold)(deployment):
            before = deployment.totals()
            if "health" in names:
                activities.report_recovery(deployment)
            with contextmanager(fault.inject)(deployment):
                checks = threads.map(lambda name: advance(name, "during"), names)
                time.sleep(fault.seconds)
                list(checks)
                # Caches must then catch up without a further change that would prompt them.
                stop_changing()
                deployment.cost = deployment.totals() - before
        if fault.is_idle:
            deployment.change()
        print(f"{fault_name}-{library}: {deployment.cost}")
        for _ in range(2):
            list(threads.map(lambda name: advance(name, "after"), names))
    return failures
