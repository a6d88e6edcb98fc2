"""A backup job judges its backup by the files that are there."""

import os

import pytest

from support.backup_damage import TIMEOUT, Directory, check_recovery

pytestmark = pytest.mark.cluster(1)


def test_pruning_keeps_the_intact_snapshot_before_a_truncated_one(cluster, work):
    job = ["backup", "run", "--once", "--to", work / "backup"]
    for value in "first", "second":
        cluster.cli("put", "/value", value)
        cluster.cli.run(*job, "--new-snapshot")
    # The time in a file's name decides whether it has expired.
    snapshots = sorted(work.glob("backup/*.qsnap"))
    first, second = (file.rename(f"{str(file).rpartition('-')[0]}-1.qsnap") for file in snapshots)
    os.truncate(second, second.stat().st_size // 2)
    assert "damaged" in cluster.cli.attempt(*job, "--new-snapshot", "--keep=1d").stderr
    assert first.exists()


@pytest.mark.slow
@pytest.mark.timeout(TIMEOUT)
def test_the_reported_point_can_be_restored_again_after_any_loss(cluster, stack, work):
    check_recovery(cluster.cli, Directory(work), stack, work)
