"""Whatever has once worked reports a fault of its access or its budget, and then works again without a restart.

All selected rows go through a fault together, and each is then reported as one test. Python covers the Rust SDK,
which it wraps.
"""

import os
import re
import tempfile
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from functools import cache
from pathlib import Path

import pytest

from e2e.libraries import programs
from support.polling import eventually

from . import scenarios
from .deployment import Deployment
from .faults import ACCESS, BUDGETS, CONNECTIONS, FAULTS, NODES, SESSIONS, TOKEN
from .scenarios import config_values, instances, leaders, members
from .trial import Trial

# Longer than a session's timeout plus that of a new connection, so that no bounded retry can bridge the fault.
OUTAGE_SECONDS = 30


@dataclass(frozen=True)
class Row:
    clients: str
    name: str
    scenario: object
    arguments: tuple = ()
    faults: tuple = FAULTS
    # The faults that take nothing from the object, so that it has nothing to report.
    unaffected: tuple = ()
    # Replaces the fault's own pattern for a report.
    cause: str = ""


UNCOUNTED = (SESSIONS, NODES)
TABLE = [
    Row("python go java", "registration", scenarios.registration),
    Row("python go java", "shards", scenarios.shards),
    Row("python go java", "lock_waiter", scenarios.waiter, ("lock",)),
    # A budget takes nothing from a holder.
    Row("python go java", "lock_holder", scenarios.holder, faults=ACCESS),
    Row("python", "group_member", scenarios.presence, ("join",), faults=ACCESS),
    Row("cli", "lock_holder", scenarios.holder_command, ("lock",), faults=ACCESS),
    Row("cli", "elect_leader", scenarios.holder_command, ("elect",), faults=ACCESS),
    # Renewing a node's lease needs no right to the node.
    Row("go java", "ephemeral", scenarios.presence, ("ephemeral",), faults=(TOKEN,)),
    # These need no session.
    Row("cli", "shell", scenarios.shell, unaffected=(SESSIONS,)),
    Row("go java", "watch", scenarios.watch, unaffected=(SESSIONS,)),
    Row("go java", "tree_cache", scenarios.polled_cache, unaffected=(SESSIONS,)),
    Row("go java", "leader_watch", scenarios.observer, (leaders, "observe {path}"), unaffected=(SESSIONS,)),
    Row("go java", "ring", scenarios.router, ("owner",), unaffected=(SESSIONS,)),
    Row("go java", "channel", scenarios.router, ("call",), unaffected=(SESSIONS,)),
    Row("cli", "watch", scenarios.watch_command, unaffected=(SESSIONS,)),
    Row("cli", "config_watch", scenarios.observer, (config_values, "config watch {config}"), unaffected=(SESSIONS,)),
    # Nor does a stream of instances count as a watch.
    Row("python", "ring", scenarios.router, ("owner",), unaffected=UNCOUNTED),
    Row("python", "service_watch", scenarios.observer, (instances, "instances {service}"), unaffected=UNCOUNTED),
    Row("cli", "service_watch", scenarios.observer, (instances, "service watch {service}"), unaffected=UNCOUNTED),
    # These use a session.
    Row("python", "watch", scenarios.watch),
    Row("python", "tree_cache", scenarios.tree_cache),
    Row("python", "leader_watch", scenarios.observer, (leaders, "observe {path}")),
    Row("python", "group_watch", scenarios.observer, (members, "members {path}")),
    Row("python", "config_watch", scenarios.observer, (config_values, "config {config}")),
    Row("cli", "service_register", scenarios.register_command),
    Row("cli", "lock_waiter", scenarios.waiter, ("lock",)),
    Row("cli", "elect_candidate", scenarios.waiter, ("elect",)),
    # An admin has no budget, but the syncer's instances count for their team.
    Row("cli", "kubernetes_sync", scenarios.sync_command, unaffected=(SESSIONS, CONNECTIONS)),
    Row("cli", "backup_run", scenarios.backup_command, unaffected=BUDGETS),
    Row("cli", "import_follow", scenarios.import_command, faults=ACCESS),
    # ZooKeeper's protocol has no error texts, and kazoo stops for good if its only token is rejected.
    Row("kazoo", "renewed_token", scenarios.renewed_session, faults=BUDGETS, cause="session has expired"),
]
ROWS = {f"{client}-{row.name}": (client, row) for row in TABLE for client in row.clients.split()}
MARKS = {"cli-kubernetes_sync": pytest.mark.all_features}
CASES = [
    pytest.param(fault, name, id=f"{fault.name}-{name}", marks=MARKS.get(name, ()))
    for fault in FAULTS
    for name, (_, row) in ROWS.items()
    if fault in row.faults
]


@pytest.fixture(scope="module")
def selected(request):
    """The parameters of this module's selected tests, after their drivers have been built."""
    cases = [item.callspec.params for item in request.session.items if item.path == request.path]
    # Rows of any client may have a Go client as their peer.
    for client in {"go", *(ROWS[case["name"]][0] for case in cases)} - {"cli"}:
        programs.driver(client)
    return cases


@pytest.mark.parametrize(("fault", "name"), CASES)
def test_reports_and_works_again(selected, fault, name):
    run = run_together(fault, tuple(each["name"] for each in selected if each["fault"] == fault))[name]
    if isinstance(run, Exception):
        raise run
    if run.failures:
        log = run.trial.log.read_text().splitlines()
        pytest.fail("\n".join([*run.failures, "--- last lines of its log", *log[-4:]]), pytrace=False)


@cache
def run_together(fault, names):
    """Returns each row's Run, or the error that has stopped them all."""
    try:
        with ExitStack() as stack, ThreadPoolExecutor(len(names)) as threads:
            deployment = Deployment(stack, Path(tempfile.mkdtemp(dir=os.environ["WORK"])), fault.token_ttl)
            runs = [Run(stack, deployment, name) for name in names]
            # Starting all processes at once would starve the first ones of their renewals.
            with ThreadPoolExecutor(4) as starters:
                list(starters.map(lambda run: run.step("before"), runs))
            for run in runs:
                run.log_start = len(run.trial.log.read_text())
            with fault.inject(deployment):
                outage = threads.map(lambda run: run.endure(fault), runs)
                time.sleep(OUTAGE_SECONDS)
                list(outage)
            list(threads.map(lambda run: run.step("after"), runs))
        return dict(zip(names, runs))
    except Exception as error:  # noqa: BLE001 - otherwise each row would repeat the whole run
        return dict.fromkeys(names, error)


class Run:
    """Takes one row through its steps, and collects its failures."""

    def __init__(self, stack, deployment, name):
        client, self.row = ROWS[name]
        self.trial = Trial(stack, deployment, client, name)
        self.steps = self.row.scenario(self.trial, *self.row.arguments)
        self.failures = []
        self.log_start = 0

    def step(self, when):
        try:
            next(self.steps, None)
        except Exception as error:  # noqa: BLE001 - one row's failure must not stop the others
            frames = [each for each in traceback.extract_tb(error.__traceback__) if each.filename == scenarios.__file__]
            self.failures.append(f"{when} the fault: {error!r}, at `{frames[-1].line}`")

    def endure(self, fault):
        self.step("during")
        if self.failures or fault in self.row.unaffected:
            return
        cause = re.compile(self.row.cause or fault.cause, re.IGNORECASE)
        try:
            eventually(lambda: cause.search(self.trial.log.read_text(), self.log_start), interval=1)
        except AssertionError:
            self.failures.append("reported no cause during the fault")
