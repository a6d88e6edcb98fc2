"""A backup never mixes the data of two clusters, even if one was restored from the other, or both have the same id."""

import os
import shutil
from contextlib import ExitStack
from pathlib import Path
from urllib.request import urlopen

import pytest

from support.cluster import Cluster
from support.command_line import Quorate, run
from support.polling import TIMEOUT, eventually
from support.tools import ROOT

from .backup_test import JOB, restore_point, start_job


def start_twin(stack: ExitStack, name: str, program: Path | None = None) -> Cluster:
    """Starts a member on a directory of release 0.1.0, which derived a cluster's id from its name."""
    cluster = Cluster(1, program=program)
    run("tar", "--extract", "--file", ROOT / "jepsen-tests/released/0.1.0/members.tar.gz", "-C", cluster.directory, name)
    (cluster.directory / name).rename(cluster.directory / "1")
    return stack.enter_context(cluster)


def test_clusters_that_share_an_id_have_their_own_backups_and_can_be_linked(stack: ExitStack, work: Path) -> None:
    one, twin = start_twin(stack, "stopped"), start_twin(stack, "killed")
    one.cli.run(*JOB, work)
    assert "contains a backup of cluster" in twin.cli.expect(4, *JOB, work)
    assert "gaps" not in one.cli.expect(0, "backup", "verify", "--from", work)

    both = Quorate(one.endpoints + twin.endpoints).attempt("cluster", "check")
    assert "different clusters" in both.stdout + both.stderr
    one.cli.run("link", "create", "other", "--endpoints", twin.endpoints[0], "--as=one")
    eventually(lambda: "connected" in one.cli.run("link", "list"))
    one.cli.run("link", "create", "own", "--endpoints", one.endpoints[0], "--as=one")
    eventually(lambda: "this cluster itself" in one.cli.attempt("link", "show", "own").stdout)


@pytest.mark.parametrize("runs", [1, 2], ids=["only_a_snapshot", "with_log_entries"])
def test_a_backup_without_a_unique_id_continues_only_with_its_own_cluster(
    stack: ExitStack, work: Path, released: Path, runs: int
) -> None:
    one, twin = (start_twin(stack, name, released / "quorated") for name in ("stopped", "killed"))
    for number in range(runs):
        for cluster in one, twin:
            cluster.cli.run("create", f"/before-{number}")
        run(released / "quorate", "--endpoints", one.endpoints[0], *JOB, work)
    for cluster in one, twin:
        cluster.restart(0, os.environ["QUORATED"])
    twin.cli.expect(4, *JOB, work)
    one.cli.run(*JOB, work)
    assert "gaps" not in one.cli.expect(0, "backup", "verify", "--from", work)


def test_a_link_survives_the_upgrade_that_gives_its_cluster_a_unique_id(
    member: Cluster, stack: ExitStack, released: Path
) -> None:
    old = start_twin(stack, "stopped", released / "quorated")
    member.cli.run("link", "create", "old", "--endpoints", old.endpoints[0], "--as=new")
    eventually(lambda: "connected" in member.cli.run("link", "list"))
    old.restart(0, os.environ["QUORATED"])
    unique_id = old.cli("cluster", "status")["unique_id"]
    eventually(lambda: unique_id in member.cli.attempt("link", "show", "old").stdout)
    assert "connected" in member.cli.run("link", "list")


def test_a_running_backup_stops_at_a_restored_cluster_and_can_be_retired(
    member: Cluster, stack: ExitStack, work: Path
) -> None:
    def has_metric() -> bool:
        with urlopen(f"http://{member.addresses('http')[0]}/metrics") as response:
            return b"quorate_backup_timestamp_seconds{" in response.read()

    cli, location, data = member.cli, work / "backup", member.directory / "1"
    # Both directories look like freshly formatted disks.
    (location / "lost+found").mkdir(parents=True)
    job = start_job(cli, stack, location)
    eventually(lambda: "main is restorable" in cli.run("cluster", "status"))
    zxid = cli("sync")["zxid"]
    restore_point(cli, location, zxid)
    member.kill(0)
    shutil.rmtree(data)
    (data / "lost+found").mkdir(parents=True)
    cli.run("backup", "restore", "--from", location, "--at", zxid, "--data-dir", data, "--", "--member-id=1")
    member.restart(0)
    assert job.wait(TIMEOUT) == 4
    cli.run("backup", "verify", "--from", location)
    assert "the cluster that this one was restored from" in cli.expect(0, "cluster", "check")

    assert has_metric()
    cli.run("backup", "retire", "main")
    assert not has_metric()
    cli.expect(3, "backup", "retire", "main")
