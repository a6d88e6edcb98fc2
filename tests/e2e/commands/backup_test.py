"""A backup job judges its backup by the files that are there."""

import os
import random
import subprocess

import pytest

from support.polling import eventually

pytestmark = pytest.mark.cluster(1)

REPORT_SECONDS = 60
DAMAGES = {
    "deleted": lambda file: file.unlink(),
    "truncated": lambda file: os.truncate(file, file.stat().st_size // 2),
    "overwritten": lambda file: file.write_text("another program's file"),
}


def test_pruning_keeps_the_intact_snapshot_before_a_truncated_one(cluster, work):
    job = ["backup", "run", "--once", "--to", work / "backup"]
    for value in "first", "second":
        cluster.cli("put", "/value", value)
        cluster.cli.run(*job, "--new-snapshot")
    first, second = sorted(work.glob("backup/*.qsnap"))
    DAMAGES["truncated"](second)

    def prunes():
        """Returns whether the second snapshot was old enough to be considered."""
        return "damaged" in cluster.cli.attempt(*job, "--new-snapshot", "--keep=2s").stderr or not first.exists()

    eventually(prunes)
    assert first.exists()


@pytest.mark.slow
@pytest.mark.timeout(6 * REPORT_SECONDS)
def test_the_reported_point_can_be_restored_again_after_any_loss(cluster, stack, work):
    chance = random.Random(os.environ.get("SEED", "1"))
    cases = {f"{damage}-{kind}": (damage, kind) for damage in DAMAGES for kind in ("qsnap", "qlog")}
    cases["archive"] = ("deleted", "json")

    def write():
        cluster.cli("put", "/value", chance.random())
        return cluster.cli("stat", "/value")["stat"]["mzxid"]

    def reported():
        write()
        return {each["name"]: each["zxid"] for each in cluster.cli("cluster", "status")["backups"] if each["name"] in cases}

    for name in cases:
        job = subprocess.Popen([*cluster.cli.command, "backup", "run", "--every=1s", "--name", name, "--to", work / name])
        stack.enter_context(job)
        stack.callback(job.terminate)
    eventually(lambda: len(reported()), len(cases))
    eventually(lambda: write() and all(len(list(work.glob(f"{name}/*.qlog"))) > 4 for name in cases), interval=1)
    for name, (damage, kind) in cases.items():
        DAMAGES[damage](chance.choice(sorted(work.glob(f"{name}/*.{kind}"))[-3:]))
    damaged_at = write()
    eventually(lambda: min(reported().values()) > damaged_at, seconds=3 * REPORT_SECONDS, interval=1)
    for name, zxid in reported().items():
        cluster.cli.run("backup", "restore", "--from", work / name, "--at", zxid, "--snapshot", work / f"{name}.snap")
