"""A backup job judges its backup by the files that are there."""

import os

import pytest

from support.backup_damage import TIMEOUT, Directory, check_recovery
from support.polling import eventually

pytestmark = pytest.mark.cluster(1)


def test_pruning_keeps_the_intact_snapshot_before_a_truncated_one(cluster, work):
    job = ["backup", "run", "--once", "--to", work / "backup"]
    for value in "first", "second":
        cluster.cli("put", "/value", value)
        cluster.cli.run(*job, "--new-snapshot")
    first, second = sorted(work.glob("backup/*.qsnap"))
    os.truncate(second, second.stat().st_size // 2)

    def prunes():
        """Returns whether the second snapshot was old enough to be considered."""
        return "damaged" in cluster.cli.attempt(*job, "--new-snapshot", "--keep=2s").stderr or not first.exists()

    eventually(prunes)
    assert first.exists()


@pytest.mark.slow
@pytest.mark.timeout(TIMEOUT)
def test_the_reported_point_can_be_restored_again_after_any_loss(cluster, stack, work):
    check_recovery(cluster.cli, Directory(work), stack, work)
