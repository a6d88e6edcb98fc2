"""Appends skipped tests and expected failures to the file $CHECK_OMISSIONS, from which .ci/status shows them.

Suites that run another project's pytest load this plugin there too.
"""

import os
from pathlib import Path

import pytest


def record(kind: str, what: str, reason: str) -> None:
    with open(os.environ.get("CHECK_OMISSIONS") or os.devnull, "a") as omissions:
        omissions.write(f"{kind}: {what}: {' '.join(reason.split())}\n")


def pytest_runtest_logreport(report: pytest.TestReport | pytest.CollectReport) -> None:
    if not report.skipped:
        return
    if hasattr(report, "wasxfail"):
        record("expected failure", report.nodeid, report.wasxfail)
    else:
        assert isinstance(report.longrepr, tuple)
        record("skipped", report.nodeid, report.longrepr[2].removeprefix("Skipped: "))


def pytest_collectreport(report: pytest.CollectReport) -> None:
    pytest_runtest_logreport(report)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Marks the check as skipped if all selected tests were, because it has then shown nothing about them."""
    outcomes = terminalreporter.stats.keys() & {"passed", "failed", "xfailed", "error", "skipped"}
    omissions = os.environ.get("CHECK_OMISSIONS")
    if omissions and outcomes == {"skipped"} and not terminalreporter.config.getoption("setuponly"):
        Path(omissions).with_suffix(".skipped").touch()
