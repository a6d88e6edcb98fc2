"""Runs console_test.mjs with a new cluster, and with one member on the data of an earlier release."""

import json
import os
import shutil
from pathlib import Path

import pytest

from support import omissions
from support.cluster import Cluster
from support.tools import ROOT, call, require

pytestmark = pytest.mark.cluster(3, "--console-writes", frontends=["console"])


def test_every_page_works_in_a_browser(cluster, stack, work):
    browser = os.environ.get("CHROMIUM", "chromium")
    require("chromium", browser)
    shutil.copytree(Path(__file__).parent, work, dirs_exist_ok=True)
    call("npm", "ci", "--silent", "--no-audit", "--no-fund", "--ignore-scripts", cwd=work)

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
        "CHROMIUM": shutil.which(browser),
        "QUORATE_ENDPOINTS": ",".join(cluster.endpoints),
        "MEMBER_PIDS": json.dumps([member.pid for member in cluster.processes]),
        "CONSOLE": cluster.addresses("console")[0],
        "OLD_CONSOLE": old.addresses("console")[0],
        "OLD_ADMIN": old.admin_socket,
    }
    call("timeout", "--kill-after=100", 300, "node", work / "console_test.mjs", **variables)
