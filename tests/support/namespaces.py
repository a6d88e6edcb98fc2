"""Runs each test that has the mark `unshare`, with its fixtures, in a second pytest in new namespaces.

A new network namespace reaches no registry. The mark's argument `prepare` is a function that installs programs first.
"""

import json
import os
import subprocess
import tempfile

import pytest

from . import fixtures, tools

# Set only in the inner pytest, which appends its reports to this file.
REPORTS = os.environ.get("UNSHARED_REPORTS")


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item) -> bool | None:
    mark = item.get_closest_marker("unshare")
    if not mark or REPORTS:
        return None
    if subprocess.run(["unshare", *mark.args, "true"], capture_output=True, check=False).returncode:
        item.add_marker(pytest.mark.skip(f"this user may not run `unshare {' '.join(mark.args)}`"))
        return None

    item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
    call = pytest.CallInfo.from_call(lambda: run_inside(item, mark), "call", reraise=KeyboardInterrupt)
    for report in [pytest.TestReport.from_item_and_call(item, call)] if call.excinfo else call.result:
        item.ihook.pytest_runtest_logreport(report=report)
    item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
    # The previous test has kept the fixtures that it shares with this one. pytest has no public way to end them.
    item.session._setupstate.teardown_exact(None)
    return True


def run_inside(item: pytest.Item, mark: pytest.Mark) -> list[pytest.TestReport]:
    fixtures.build_server(item.session)
    if prepare := mark.kwargs.get("prepare"):
        prepare()
    config = item.config
    command = ["unshare", *mark.args, tools.python(), "-m", "pytest", item.nodeid]
    if config.getoption("slow"):
        command.append("--slow")
    with tempfile.NamedTemporaryFile("r") as file:
        variables = os.environ | {"UNSHARED_REPORTS": file.name, "CHECK_OMISSIONS": ""}
        inner = subprocess.run(command, cwd=config.rootpath, env=variables, capture_output=True, text=True, check=False)
        reports = [config.hook.pytest_report_from_serializable(config=config, data=json.loads(line)) for line in file]
    assert reports and reports[-1].when == "teardown", f"the test did not finish:\n{inner.stdout}{inner.stderr}"
    for report in reports:
        # JSON has turned a skip's location and reason into a list.
        if isinstance(report.longrepr, list):
            report.longrepr = tuple(report.longrepr)
    return reports


class Recorder:
    def __init__(self, config: pytest.Config, path: str) -> None:
        self.config = config
        self.path = path

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        data = self.config.hook.pytest_report_to_serializable(config=self.config, report=report)
        with open(self.path, "a") as file:
            print(json.dumps(data), file=file)


def pytest_configure(config: pytest.Config) -> None:
    if REPORTS:
        config.pluginmanager.register(Recorder(config, REPORTS))
