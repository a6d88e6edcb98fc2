"""Mistakes in a member's settings name their cause."""

import os

import pytest

from support.cluster import Cluster
from support.command_line import attempt
from support.polling import eventually

QUORATED = os.environ["QUORATED"]


@pytest.mark.parametrize(
    ("line", "expected"),
    [("client_tls = true", '"required"'), ('peers = ["127.0.0.1:1", "127.0.0.1:1"]', "lists 127.0.0.1:1 twice")],
)
def test_a_mistake_in_the_file_is_named(work, line, expected):
    (work / "quorate.toml").write_text(f'data_dir = "{work}/data"\n{line}\n')
    assert expected in attempt(QUORATED, "serve", "--config", work / "quorate.toml").stderr


def test_join_takes_no_address():
    assert "quorate cluster add" in attempt(QUORATED, "serve", "--join", "127.0.0.1:1").stderr


def test_a_rejected_restore_leaves_no_file(work):
    (work / "snapshot").write_text("something else")
    result = attempt(QUORATED, "restore", "--snapshot", work / "snapshot", "--member-id=1", f"--data-dir={work}/data")
    assert result.returncode == 1 and not list(work.glob("data/*"))


def test_separate_clusters_with_the_same_peers_are_not_healthy(stack):
    clusters = [stack.enter_context(Cluster(1)) for _ in range(2)]
    for own in clusters:
        kept = [word for word in own.commands[0] if not word.startswith(("--member-id", "--initial-cluster"))]
        own.commands[0] = [*kept, "--peers=" + ",".join(each.peers[0] for each in clusters)]
        own.restart(0)
    for own in clusters:
        eventually(lambda cli=own.cli: "another cluster" in cli.attempt("cluster", "check").stdout)
        assert own.cli.attempt("cluster", "check").returncode == 1


def test_different_security_settings_are_reported(cluster, work):
    assert not cluster.cli.findings("security_settings")
    defaults = ["--admin-access=anyone", "--client-tls=off", "--peer-tls=off"]
    cluster.commands[2] += [f"--audit-log={work}/audit.log", *defaults]
    cluster.restart(2)
    eventually(lambda: cluster.cli.findings("security_settings"), ["members 1 and 3 differ in audit_log"])
