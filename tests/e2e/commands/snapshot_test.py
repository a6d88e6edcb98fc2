"""Snapshots pass through pipes and outlast a slow member, and a restore that fails harms nothing."""

import os
import shutil
import subprocess
from pathlib import Path

from support.cluster import Cluster, frozen
from support.command_line import expect, run
from support.polling import TIMEOUT
from support.tools import ROOT

QUORATED = os.environ["QUORATED"]
RESTORE = (QUORATED, "restore", "--member-id=1", "--data-dir")
THROUGH_PIPES = """
head --bytes 500K /dev/urandom | quorate create /large -
quorate snapshot save - | quorate snapshot inspect -
mkfifo fifo
timeout 60 cat fifo >received &
quorate snapshot save fifo
wait $!
quorate snapshot inspect received
ln -s /proc/self/fd/1 stdout
quorate snapshot save --force stdout | quorate snapshot inspect -
quorate snapshot save stdout >redirected
quorate snapshot inspect redirected
[[ -p fifo && -L stdout && ! -e - ]]
if quorate snapshot save - | true; then exit 1; fi

quorate backup run --once --to backup
restore() { quorate --output json snapshot restore "$1" --data-dir "$2" -- --member-id 1; }
if restore <(head --bytes 100K received) first; then exit 1; fi
restore <(cat received) first
quorate backup restore --from backup --snapshot - | restore - second
"""


def test_a_snapshot_passes_through_pipes_and_links(member: Cluster, work: Path) -> None:
    run("env", "-C", work, f"QUORATE_ENDPOINTS={member.endpoints[0]}", "bash", "-euxo", "pipefail", "-c", THROUGH_PIPES)


def test_a_snapshot_may_start_later_than_the_request_timeout(member: Cluster, work: Path) -> None:
    with frozen(*member.processes):
        save = subprocess.Popen([*member.cli.command, "--timeout=1s", "snapshot", "save", work / "snapshot"])
        member.cli.expect(5, "--timeout=2s", "get", "/")
    assert save.wait(TIMEOUT) == 0


def test_the_error_for_a_compressed_snapshot_names_the_cause(member: Cluster, work: Path) -> None:
    member.cli.run("snapshot", "save", work / "snapshot")
    run("gzip", work / "snapshot")
    assert "decompress it" in member.cli.expect(1, "snapshot", "inspect", work / "snapshot.gz")


def test_restoring_a_directory_as_a_snapshot_points_at_backup_restore(work: Path) -> None:
    (work / "backup").mkdir()
    printed = expect(1, *RESTORE, work / "data", "--snapshot", work / "backup")
    assert "quorate backup restore" in printed and "the new cluster" not in printed


def test_a_rejected_restore_leaves_no_file(work: Path) -> None:
    (work / "snapshot").write_text("something else")
    expect(1, *RESTORE, work / "data", "--snapshot", work / "snapshot")
    assert not list(work.glob("data/*"))


def test_a_killed_restore_can_be_repeated_and_no_other_file_is_deleted(work: Path) -> None:
    snapshot, data = ROOT / "jepsen-tests/released/0.3.0/snapshot", work / "missing/data"
    restore = (*RESTORE, data, "--snapshot")
    with subprocess.Popen([*restore, "-"], stdin=subprocess.PIPE) as killed:
        # This exceeds the pipe's buffer, so the restore has begun its copy when the write returns.
        killed.stdin.write(bytes(4 << 20))
        killed.stdin.flush()
        killed.kill()
    # A later kill also leaves a part of the checkpoint.
    (data / "checkpoint").mkdir()
    (data / "checkpoint/db").write_text("partial")

    (data / "notes").touch()
    assert "is not empty" in expect(1, *restore, snapshot)
    assert (data / "checkpoint/db").exists()
    (data / "notes").unlink()
    inside = shutil.copy(snapshot, data / "checkpoint")
    expect(1, *restore, inside)
    assert os.path.exists(inside)
    assert "run it again" in expect(1, QUORATED, "check", "--member-id=1", "--data-dir", data)
    run(*restore, snapshot)
    assert "is not empty" in expect(1, *restore, snapshot)
    # A member that has lost one file is not an unfinished restore.
    (data / "founding").unlink()
    assert "is not empty" in expect(1, *restore, snapshot)
