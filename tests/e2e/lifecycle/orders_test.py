"""Runs life.py on the workstation of machines.sh, once for each seed."""

import os
import subprocess

import pytest

from support import tools

from .deployment import HOSTS
from .manual import ROOT

# The PID namespace ends all members with the test.
NAMESPACES = ["--user", "--map-root-user", "--net", "--mount", "--pid", "--mount-proc", "--kill-child"]


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("seed", os.environ.get("SEEDS", "1,2,3,4,5").split(","))
def test_procedures_in_any_order_lose_only_the_writes_that_a_restore_names(seed, work):
    home = work / "workstation"
    home.mkdir()
    life = [tools.python(), "-um", "e2e.lifecycle.life", seed]
    command = ["unshare", *NAMESPACES, ROOT / "jepsen-tests/tests/manual/machines.sh", *life]
    environment = os.environ | {"MACHINE_COUNT": str(len(HOSTS)), "HOME": str(home)}
    assert subprocess.run(command, cwd=home, env=environment, check=False).returncode == 0
