"""A passing shortage of threads or file descriptors is reported, and ends no member."""

import os
import shutil
import tempfile
from pathlib import Path

import pytest

from support.cluster import Cluster
from support.command_line import run
from support.polling import eventually


@pytest.mark.parametrize(
    ("resource", "warning"), [("nproc", "cannot start a thread"), ("nofile", "waiting for a free file descriptor")]
)
def test_a_member_outlasts_a_shortage(stack, resource, warning):
    # The limit on threads does not apply to root, and another user cannot enter the suite's directories.
    user = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"] if os.getuid() == 0 else []
    home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    home.chmod(0o777)
    cluster = Cluster(1, "--checkpoint-seconds=1", program=shutil.copy(os.environ["QUORATED"], home))
    options = [option for option in cluster.commands[0] if not option.startswith("--data-dir")]
    cluster.commands[0] = [*user, *options, f"--data-dir={home}/data"]
    cli = stack.enter_context(cluster).cli
    prlimit = [*user, "prlimit", f"--pid={cluster.processes[0].pid}"]
    usual = run(*prlimit, f"--{resource}", "--output=SOFT", "--noheadings").strip()

    # The release of the lock is a write that needs no new connection, and that makes a checkpoint due.
    with cli.holding("/lock"):
        run(*prlimit, f"--{resource}=1:")
    eventually(lambda: warning in (cluster.directory / "1.log").read_text())
    run(*prlimit, f"--{resource}={usual}:")

    cli("create", "/after")
    applied = cli("cluster", "status")["members"][0]["applied_index"]
    eventually(lambda: cli("cluster", "status")["members"][0]["checkpoint_index"] >= applied)
    cluster.restart(0)
    cli("stat", "/after")
