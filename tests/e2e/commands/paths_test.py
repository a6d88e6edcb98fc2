"""A malformed path or an unset variable does not pass for a success."""

import pytest

pytestmark = pytest.mark.cluster(1)


@pytest.mark.parametrize("command", [("rm", "-rf", "/app//cache"), ("get", ""), ("stat", ""), ("lock", "", "--", "true")])
def test_a_malformed_path_is_a_usage_error(cluster, command):
    assert cluster.cli.attempt(*command).returncode == 2


def test_paths_that_scripts_rely_on_keep_working(cluster):
    cluster.cli.run("rm", "-f", "/missing")
    cluster.cli.run("put", "/app", "value")
    assert cluster.cli.run("get", "/app") == "value"
    assert "app" in cluster.cli.run("ls")


def test_put_does_not_overwrite_the_parent_of_a_missing_name(cluster):
    cluster.cli.run("put", "/config", "kept")
    cluster.cli.run("put", "/config/key", "value")
    assert cluster.cli.attempt("put", "/config/", "value").returncode == 2
    assert cluster.cli.run("get", "/config") == "kept"
    assert "ends in a slash" in cluster.cli.attempt("cp", "/config", "/copy/", "--delete").stderr


def test_only_a_listing_and_a_sequential_node_forgive_a_trailing_slash(cluster):
    assert "ends in a slash" in cluster.cli.expect(2, "create", "/queue/")
    assert cluster.cli.expect(0, "create", "/queue") == "/queue\n"
    assert cluster.cli.expect(0, "create", "--sequential", "/queue/") == "/queue/0000000000\n"
    assert cluster.cli.expect(0, "ls", "/queue/") == "0000000000\n"
