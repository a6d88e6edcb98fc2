"""A backup restores every point that it covers, and a job judges its backup by the files that are there."""

import os
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from quorate.v1 import cluster_pb2, cluster_pb2_grpc
from support.backup_damage import TIMEOUT, Directory, check_recovery
from support.cluster import Cluster
from support.command_line import Quorate
from support.polling import eventually

from .conftest import open_channel

JOB = ("backup", "run", "--once", "--to")


def start_job(cli: Quorate, stack: ExitStack, location: Path) -> subprocess.Popen[bytes]:
    """Starts a continuous backup, which restores points from its first snapshot on."""
    job = stack.enter_context(subprocess.Popen([*cli.command, "backup", "run", "--every=200ms", "--to", location]))
    stack.callback(job.kill)
    eventually(lambda: list(location.glob("*.qsnap")))
    return job


def restore_point(cli: Quorate, location: Path, zxid: int) -> dict[str, object]:
    """Describes the snapshot that the backup restores for a transaction, as soon as it covers that."""
    file = location.with_name(f"restored-{zxid}")

    def is_restored() -> bool:
        result = cli.attempt("backup", "restore", "--from", location, "--at", zxid, "--exact", "--snapshot", file)
        assert result.returncode == 0 or "does not cover" in result.stderr, result
        return result.returncode == 0

    eventually(is_restored)
    return cli("snapshot", "inspect", file)


def test_any_point_in_time_is_restorable_despite_kills(stack: ExitStack, work: Path) -> None:
    cluster, location = stack.enter_context(Cluster(3)), work / "backup"
    cli = cluster.cli
    cli("create", "/app")
    job = start_job(cli, stack, location)

    def agreed_point() -> tuple[int, str] | None:
        points = {(each.get("zxid"), each.get("digest")) for each in cli("cluster", "status")["members"]}
        return points.pop() if len(points) == 1 else None

    points = []
    for turn in range(10):
        cli.run("shell", stdin="".join(f"put /app/{number % 7} {turn}-{number}\n" for number in range(100)))
        # A rejected write takes a zxid too.
        cli.expect(4, "create", "/app")
        points.append(eventually(agreed_point))
        if turn in (2, 6):
            job.kill()
            job.wait()
            job = start_job(cli, stack, location)
        if turn == 4:
            leader = cli("cluster", "status")["leader"] - 1
            cluster.kill(leader)
            cli("--timeout=60s", "sync")
            cluster.restart(leader)
    for zxid, digest in points:
        restored = restore_point(cli, location, zxid)
        assert (restored["zxid"], restored["digest"]) == (zxid, digest)

    assert "already writing to" in cli.expect(4, *JOB, location)
    job.kill()
    job.wait()
    verified = cli.expect(0, "backup", "verify", "--from", location)
    assert verified.startswith("valid") and "gaps" not in verified
    cli.run("backup", "restore", "--from", location, "--at", points[5][0], "--subtree=/app")
    assert cli.run("get", "/app/3") == "5-94"


def test_invalid_backups_and_restores_fail_without_overwriting(member: Cluster, other: Cluster, work: Path) -> None:
    cli, location, new = member.cli, work / "backup", work / "new"
    restore, verify = ("backup", "restore", "--from", location), ("backup", "verify", "--from", location)
    for number in range(3):
        cli("create", f"/{number}")
        cli.run(*JOB, location)
    assert "is not empty" in cli.expect(4, *restore, "--data-dir", work, "--at=1")
    assert "does not cover 2001" in cli.expect(3, *restore, "--data-dir", new, "--at=2001-01-01 00:00:00")
    assert "does not cover transaction" in cli.expect(3, *restore, "--data-dir", new, "--at=99999999")
    assert "a UTC time" in cli.expect(2, *restore, "--data-dir", new, "--at=tomorrow")
    assert "unrelated files" in cli.expect(4, *JOB, work)
    assert "of cluster" in other.cli.expect(4, *JOB, location)
    assert "Restored" in cli.expect(0, *restore, "--data-dir", new, "--", "--member-id=1")

    # The first run's entries may all precede its snapshot, but a restore needs the second run's.
    needed = sorted(location.glob("*.qlog"))[-2]
    damaged = bytearray(needed.read_bytes())
    damaged[len(damaged) // 2] ^= 1
    needed.write_bytes(damaged)
    assert "is damaged" in cli.expect(1, *verify)
    needed.unlink()
    assert "a gap" in cli.expect(1, *restore, "--snapshot", work / "file")
    assert "still restorable" in cli.expect(1, *verify)
    assert "taking a new snapshot" in cli.expect(0, *JOB, location)
    assert "1 gaps" in cli.expect(0, *verify)


def test_a_backup_takes_a_new_snapshot_after_the_log_was_purged(stack: ExitStack, work: Path) -> None:
    cluster = stack.enter_context(Cluster(1, "--checkpoint-seconds=1", "--checkpoint-log-mb=1"))
    cli, location = cluster.cli, work / "backup"
    cli.run(*JOB, location)
    cli("create", "/large")
    status = cluster_pb2_grpc.ClusterStub(open_channel(cluster, stack)).Status
    stored = status(cluster_pb2.StatusRequest()).applied_index

    def is_purged() -> bool:
        cli.run("set", "/large", "-", stdin="x" * 500_000)
        return status(cluster_pb2.StatusRequest()).purged_index > stored

    eventually(is_purged)
    late = cli("create", "/late")["zxid"]
    cli.run(*JOB, location)
    cli.run(*JOB, location)
    assert restore_point(cli, location, late)["zxid"] == late


def test_single_backups_of_an_idle_cluster_take_no_further_snapshot(stack: ExitStack, work: Path) -> None:
    cluster = stack.enter_context(Cluster(1, "--checkpoint-seconds=1"))
    cli, location = cluster.cli, work / "backup"
    status = cluster_pb2_grpc.ClusterStub(open_channel(cluster, stack)).Status
    cli("create", "/kept")
    cli.run(*JOB, location)
    (snapshot,) = location.glob("*.qsnap")
    # The job's report causes a checkpoint, which purges the entry that the next job would compare.
    eventually(lambda: status(cluster_pb2.StatusRequest()).purged_index >= int(snapshot.name.split("-")[1]))
    cli.run(*JOB, location)
    assert list(location.glob("*.qsnap")) == [snapshot]
    cli.run("backup", "verify", "--from", location, "--name=main")


def test_the_clusters_record_of_a_backup_reveals_the_loss_of_its_newest_files(member: Cluster, work: Path) -> None:
    cli, verify = member.cli, ("backup", "verify", "--from", work)
    for path in "/in-snapshot", "/in-log":
        cli("create", path)
        cli.run(*JOB, work)
        cli.run(*verify, "--name=main")
    for file in work.glob("*.qlog"):
        file.unlink()
    cli.run(*verify)
    assert "the newest files are missing" in cli.expect(1, *verify, "--name=main")
    cli.expect(3, *verify, "--name=other")


def test_a_denied_backup_names_the_role_that_it_needs(stack: ExitStack, work: Path) -> None:
    cluster = stack.enter_context(Cluster(1, "--admin-access=roles"))
    assert "role grant operator" in cluster.cli.denial(*JOB, work)


def test_pruning_keeps_the_intact_snapshot_before_a_truncated_one(member: Cluster, work: Path) -> None:
    for value in "first", "second":
        member.cli("put", "/value", value)
        member.cli.run(*JOB, work, "--new-snapshot")
    # The time in a file's name decides whether it has expired.
    for file in list(work.glob("*.q*")):
        file.rename(f"{str(file).rpartition('-')[0]}-1{file.suffix}")
    first, second = sorted(work.glob("*.qsnap"))
    os.truncate(second, second.stat().st_size // 2)
    assert "damaged" in member.cli.attempt(*JOB, work, "--new-snapshot", "--keep=1d").stderr
    assert first.exists()


@pytest.mark.slow
@pytest.mark.timeout(TIMEOUT)
def test_the_reported_point_can_be_restored_again_after_any_loss(member: Cluster, stack: ExitStack, work: Path) -> None:
    check_recovery(member.cli, Directory(work), stack, work)
