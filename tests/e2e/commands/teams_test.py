"""A team owns what it was given, and keeps its limits and its locks."""

from support.command_line import Quorate


def budget(cluster, team):
    return {row["kind"]: row for row in cluster.superuser("team", "list")["budgets"] if row["team"] == team}


def test_a_right_to_a_path_does_not_make_it_the_teams(cluster):
    for path in ("/apps/old", "/quorate/registry/old", "/apps/shared"):
        cluster.superuser("create", "-p", path)
        cluster.superuser("role", "allow", "old", "cdrwa", path)
    for options, nodes in (([], 2), (["--add-path", "/apps/shared"], 3), (["--remove-path", "/apps/shared"], 2)):
        cluster.superuser("team", "set", "old", *options)
        assert budget(cluster, "old")["nodes"]["used"] == nodes


def test_adding_a_member_keeps_the_limits_and_the_paths(cluster):
    cluster.superuser("team", "create", "pay", "--nodes", 77, "--path", "/payments")
    assert cluster.superuser("team", "create", "pay", "user:ann")["path"] == "/payments"
    assert budget(cluster, "pay")["nodes"]["limit"] == 77


def test_a_lock_moves_to_another_member_at_the_limit(cluster):
    cluster.superuser("team", "create", "shop", "token:shop")
    shop = Quorate(cluster.endpoints, cluster.superuser.run("token", "create", "shop").strip())
    with shop.holding("/apps/shop/job") as holder:
        cluster.superuser("team", "set", "shop", "--connections", 0, "--watches", 0)
        for index in range(3):
            cluster.restart(index)
        holder.stdin.close()
        assert holder.wait() == 0
    assert cluster.superuser("locks")["locks"] == []
