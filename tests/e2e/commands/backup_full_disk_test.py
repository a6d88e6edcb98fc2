"""Backups and restores while their destination is full, or a member has less free space than its reserve."""

import os
import shutil
from pathlib import Path

import pytest

from support.cluster import Cluster
from support.command_line import Quorate, expect
from support.polling import eventually

from .backup_test import JOB


def fail_to_write(cli: Quorate, kib: int, *arguments: object) -> None:
    """Runs a command under a limit on the size of files, which acts as a full disk and needs no privileges."""
    limited = ["bash", "-c", f"""trap '' XFSZ; ulimit -f {kib} && exec "$0" "$@" """]
    assert "File too large" in expect(1, *limited, *cli.command, *arguments)


def test_a_failed_write_leaves_no_partial_file_and_the_command_can_be_repeated(member: Cluster, work: Path) -> None:
    cli, location = member.cli, work / "backup"
    # The first backup fails in its snapshot, and the second in a log segment.
    for path in "/in-snapshot", "/in-log":
        cli("create", path, "x" * 10_000)
        fail_to_write(cli, 4, *JOB, location)
        assert not list(location.glob("*.partial"))
        # A killed backup leaves such a file.
        (location / "snapshot.1.partial").touch()
        cli.run(*JOB, location)
        assert not list(location.glob("*.partial"))
        cli.run("backup", "verify", "--from", location, "--name=main")

    restore = ("backup", "restore", "--from", location)
    into_directory = (*restore, "--data-dir", work / "data", "--", "--member-id=1")
    fail_to_write(cli, 4, "snapshot", "save", work / "saved")
    fail_to_write(cli, 4, *restore, "--snapshot", work / "restored")
    assert os.listdir(work) == ["backup"]
    # The temporary snapshot fits within the second limit, but the member's files do not.
    for kib, left in (4, []), (250, ["LOCK"]):
        fail_to_write(cli, kib, *into_directory)
        assert sorted(os.listdir(work)) == ["backup", "data"]
        assert os.listdir(work / "data") == left
    # The parent of a mounted volume may be small or read-only, so no file is created there.
    modified = work.stat().st_mtime_ns
    cli.run(*into_directory)
    assert work.stat().st_mtime_ns == modified


def test_old_files_are_deleted_before_a_backup_writes_to_its_full_disk(member: Cluster, work: Path) -> None:
    member.cli.run(*JOB, work)
    (intact,) = work.glob("*.qsnap")
    # By their names, the older of these two snapshots is needed for no recent point.
    obsolete, needed = (work / f"snapshot-{index:020}-0-{index}.qsnap" for index in range(2))
    obsolete.touch()
    shutil.copy(intact, needed)
    member.cli("create", "/large", "x" * 10_000)
    fail_to_write(member.cli, 4, *JOB, work, "--keep=1d")
    assert not obsolete.exists() and needed.exists()


@pytest.mark.slow
def test_below_the_reserve_backups_and_repairs_work_and_a_restore_says_how_far_it_came(member: Cluster, work: Path) -> None:
    def reserve(times_the_free_space: float) -> None:
        megabytes = int(times_the_free_space * shutil.disk_usage(member.directory).free) >> 20
        kept = [word for word in member.commands[0] if not str(word).startswith("--disk-reserve-mb")]
        member.commands[0] = [*kept, f"--disk-reserve-mb={megabytes}"]
        member.restart(0)

    cli, admin, snapshots = member.cli, member.superuser, member.directory / "1/snapshots"
    restore = ("backup", "restore", "--from", work / "backup", "--subtree=/app")
    cli("create", "--parents", "/app/child")
    cli("create", "/probe")
    admin("role", "grant", "reader", "x509:CN=ann")
    # The member stays above a quarter of the reserve, where it would reject all writes.
    reserve(2)
    eventually(lambda: "disk_reserve_mb" in cli.attempt("--timeout=2s", "set", "/probe", "x").stderr)

    printed = cli.expect(0, *JOB, work / "backup")
    assert "the backup is stored" in printed and "disk_reserve_mb" in printed
    cli.run("snapshot", "save", work / "saved")
    assert os.listdir(snapshots) == []
    # Only an admin may set an ACL or a quota.
    assert "disk_reserve_mb" in cli.expect(5, "acl", "set", "/app", "world:anyone:cdrw")
    admin("acl", "set", "/app", "world:anyone:cdrw")
    admin("quota", "set", "/probe", "--nodes=5", "--watches=5")
    cli("delete", "-r", "/app")
    admin("role", "revoke", "reader", "x509:CN=ann")
    printed = cli.expect(5, *restore)
    assert "after 0 of 2 writes" in printed and "disk_reserve_mb" in printed

    # Between a quarter and a third of the reserve, the member still serves but exports no snapshot.
    reserve(3.5)
    printed = cli.expect(5, "snapshot", "save", work / "rejected")
    assert "for a snapshot file" in printed and "disk_reserve_mb" in printed
    assert os.listdir(snapshots) == []

    reserve(0)
    cli.run(*restore)
    cli("get", "/app/child")
