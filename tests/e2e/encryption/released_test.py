"""This build reads the encrypted backups that releases wrote. jepsen-tests/released/cluster.sh records them."""

import pytest

from support.command_line import run
from support.tools import ROOT

pytestmark = [pytest.mark.all_features, pytest.mark.cluster(1)]
FIXTURES = ROOT / "jepsen-tests/released"
RELEASES = sorted(path.name for path in FIXTURES.glob("[0-9]*") if tuple(map(int, path.name.split("."))) >= (0, 8))


@pytest.mark.parametrize("release", RELEASES)
def test_a_released_backup_restores_only_with_its_key(cluster, work, release):
    run("tar", "--extract", "--file", FIXTURES / release / "encrypted.tar.gz", "--directory", work)
    source = f"--from={work}/encrypted/backup"
    key = f"--decrypt-with={work}/encrypted/key.txt"
    # The backup is another cluster's.
    restore = ["backup", "restore", source, "--subtree=/after-the-checkpoint", "--force"]
    assert "--decrypt-with" in cluster.cli.attempt(*restore).stderr
    cluster.cli.run("backup", "verify", source, key)
    cluster.cli.run(*restore, key)
    assert cluster.cli.run("get", "/after-the-checkpoint").strip() == "yes"
    cluster.cli.run("delete", "/after-the-checkpoint")
