"""Appends skipped tests and expected failures to the file $CHECK_OMISSIONS, from which .ci/status shows them.

Suites that run another project's pytest load this plugin there too.
"""

import os

import pytest


def pytest_runtest_logreport(report: pytest.TestReport | pytest.CollectReport) -> None:
    path = os.environ.get("CHECK_OMISSIONS")
    if not path or not report.skipped:
        return
    if hasattr(report, "wasxfail"):
        kind, reason = "expected failure", report.wasxfail
    else:
        assert isinstance(report.longrepr, tuple)
        kind, reason = "skipped", report.longrepr[2].removeprefix("Skipped: ")
    with open(path, "a") as omissions:
        omissions.write(f"{kind}: {report.nodeid}: {' '.join(reason.split())}\n")


def pytest_collectreport(report: pytest.CollectReport) -> None:
    pytest_runtest_logreport(report)
