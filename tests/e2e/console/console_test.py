"""Runs the browser tests, and starts the members that they need."""

import json
import os
import shutil
from pathlib import Path

import pytest

from support import omissions
from support.cluster import Cluster, secured_member
from support.ports import free_port
from support.tools import ROOT, call, require

pytestmark = pytest.mark.cluster(3, "--console-writes", frontends=["console"])


def run_in_browser(work: Path, script: str, **variables: object) -> None:
    browser = os.environ.get("CHROMIUM", "chromium")
    require("chromium", browser)
    shutil.copytree(Path(__file__).parent, work, dirs_exist_ok=True)
    call("npm", "ci", "--silent", "--no-audit", "--no-fund", "--ignore-scripts", cwd=work)
    call("timeout", "--kill-after=100", 600, "node", work / script, CHROMIUM=shutil.which(browser), **variables)


def test_every_page_works_in_a_browser(cluster, stack, work):
    old = Cluster(1, "--console-writes", "--admin-access=roles", frontends=["console"])
    call("tar", "-xzf", ROOT / "jepsen-tests/released/0.1.0/members.tar.gz", "-C", old.directory, "stopped")
    (old.directory / "stopped").rename(old.directory / "1")
    stack.enter_context(old)
    status = old.superuser("cluster", "status")
    can_upgrade = status["rules_version"] < status["rules_version_known"]
    if not can_upgrade:
        omissions.record("skipped", "the console's upgrade button", "no cluster version is newer than the minimum")
    variables = {
        "CAN_UPGRADE": json.dumps(can_upgrade),
        "QUORATE_ENDPOINTS": ",".join(cluster.endpoints),
        "MEMBER_PIDS": json.dumps([member.pid for member in cluster.processes]),
        "CONSOLE": cluster.addresses("console")[0],
        "OLD_CONSOLE": old.addresses("console")[0],
        "OLD_ADMIN": old.admin_socket,
    }
    run_in_browser(work, "console_test.mjs", **variables)


def test_changes_are_safe_and_pages_are_current(stack, work):
    cluster = stack.enter_context(Cluster(1, "--console-writes", frontends=["console"]))
    other = stack.enter_context(Cluster(1, frontends=["console"]))
    address = f"127.0.0.1:{free_port()}"
    flags = ["--console-writes", f"--console-listen={address}", "--tls-client-auth=want", "--admin-access=roles"]
    secured = stack.enter_context(secured_member(work / "pki", *flags))
    variables = {
        "QUORATE_ENDPOINTS": cluster.endpoints[0],
        "MEMBER_PID": cluster.processes[0].pid,
        "CONSOLE": cluster.addresses("console")[0],
        "OTHER_CONSOLE": other.addresses("console")[0],
        "SECURED_CONSOLE": address,
        "SECURED_ADMIN": secured.admin_socket,
        "PKI": work / "pki",
    }
    run_in_browser(work, "changes_test.mjs", **variables)
