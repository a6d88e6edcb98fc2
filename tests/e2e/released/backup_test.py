"""This build verifies the backups that releases wrote, and restores the same state for each transaction."""

import json
from pathlib import Path

import pytest

from support.command_line import QUORATE, run

from .recorded import FIXTURES, RELEASES


# Release 0.1.0 had no backups.
@pytest.mark.parametrize("release", RELEASES[1:])
def test_a_released_backup_verifies_and_restores(work: Path, release: str) -> None:
    def report(*arguments: object) -> dict[str, object]:
        return json.loads(run(QUORATE, "--output=json", *arguments))

    run("tar", "--extract", "--file", FIXTURES / release / "backup.tar.gz", "--directory", work)
    source = f"--from={work}/backup"
    verified = report("backup", "verify", source)
    assert verified["ranges"] == report("backup", "list", source)["ranges"]
    assert (verified["snapshots"], verified["gaps"]) == (2, 0)
    for expected in map(json.loads, (FIXTURES / release / "backup.jsonl").read_text().splitlines()):
        snapshot = work / f"{expected['zxid']}.qsnap"
        report("backup", "restore", source, "--at", expected["zxid"], "--exact", "--snapshot", snapshot)
        assert report("snapshot", "inspect", snapshot)["digest"] == expected["digest"], expected
