"""Mistakes in a member's settings name their cause."""

import os
import socket

import pytest

from support.cluster import Cluster
from support.command_line import Quorate, attempt, expect
from support.polling import eventually
from support.ports import free_port
from support.programs import spawn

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
    defaults = ["--client-tls=off", "--peer-tls=off"]
    cluster.commands[2] += [f"--audit-log={work}/audit.log", *defaults]
    cluster.restart(2)
    eventually(lambda: cluster.cli.findings("security_settings"), ["members 1 and 3 differ in audit_log"])


def test_hints_point_at_the_log_while_a_first_start_waits(stack):
    cluster = Cluster(3)
    spawn(stack, cluster.commands[0], cluster.directory / "1.log")
    status = ("--timeout=1s", "cluster", "status")
    eventually(lambda: "waiting for member 2" in Quorate(cluster.endpoints[:1]).attempt(*status).stderr)
    error = Quorate(cluster.endpoints[:1]).attempt(*status).stderr
    assert "their logs" in error and "cluster status" not in error
    assert "has finished starting" in cluster.superuser.attempt(*status).stderr


def test_only_a_bootstrap_needs_the_password_file(stack, work):
    password = work / "password"
    cluster = Cluster(1, f"--initial-admin-password-file={password}")
    kept = [word for word in cluster.commands[0] if not word.startswith(("--member-id", "--initial-cluster"))]
    serve = cluster.commands[0] = [*kept, f"--peers={cluster.peers[0]}"]
    # The second start finds the directory that the first has left.
    for _ in range(2):
        assert "cannot bootstrap without" in expect(1, *serve)
    password.write_text("password")
    stack.enter_context(cluster)
    password.unlink()
    cluster.restart(0)
    cluster.kill(0)
    # An interrupted bootstrap leaves this file.
    (cluster.directory / "1/initial-access-pending").touch()
    assert "cannot bootstrap without" in expect(1, *serve)


def test_dev_names_a_port_that_is_in_use():
    base = free_port(100)
    with socket.create_server(("127.0.0.1", base + 10)):
        printed = expect(1, QUORATED, "dev", "--members=2", f"--port={base}")
    assert "client_listen" in printed and f"127.0.0.1:{base + 10}" in printed


def test_dev_rejects_so_many_members_that_their_ports_would_collide():
    assert "1..=8" in expect(2, QUORATED, "dev", "--members=9")
