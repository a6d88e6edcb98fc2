"""Runs a command with the console test's clusters: a new one, and one member on the data of an earlier release."""

from support.tools import ROOT
import json
import os
import subprocess
import sys
from pathlib import Path

from support.cluster import Cluster

RELEASED = ROOT / "jepsen-tests/released/0.1.0/members.tar.gz"

new = Cluster(3, "--console-writes", frontends=["console"])
old = Cluster(1, "--console-writes", "--admin-access=roles", frontends=["console"])
subprocess.run(["tar", "-xzf", RELEASED, "-C", old.directory, "stopped"], check=True)
(old.directory / "stopped").rename(old.directory / "1")
with new, old:
    variables = {
        "QUORATE_ENDPOINTS": ",".join(new.endpoints),
        "MEMBER_PIDS": json.dumps([member.pid for member in new.processes]),
        "CONSOLE": new.addresses("console")[0],
        "OLD_CONSOLE": old.addresses("console")[0],
        "OLD_ADMIN": old.admin_socket,
    }
    subprocess.run(sys.argv[1:], env=os.environ | variables, check=True)
