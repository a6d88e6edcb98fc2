"""`quorated recover` opens the members that release 0.5.0 has left waiting in a needless repair."""

import json
import os
from pathlib import Path

import pytest

from support.cluster import Cluster
from support.command_line import run

from .data_test import check_nodes
from .recorded import FIXTURES


@pytest.mark.parametrize("member", ["2", "3"], ids=["log_in_place", "log_moved_aside"])
def test_recovery_keeps_every_node(work: Path, member: str) -> None:
    run("tar", "--extract", "--file", FIXTURES / "0.5.0/repair.tar.xz", "--directory", work)
    cluster = Cluster(1)
    run(os.environ["QUORATED"], "recover", f"--from={work}/{member}", "--member-id=1", f"--data-dir={cluster.directory}/1")
    with cluster:
        check_nodes(cluster.superuser, json.loads((work / "expected.json").read_text()))
        assert "read: 2s" in cluster.cli.run("config", "get", "app.timeouts")
        assert "10.0.0.1" in cluster.cli.run("service", "show", "billing")
