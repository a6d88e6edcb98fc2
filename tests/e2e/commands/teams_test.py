"""A team owns what it was given, and keeps its limits and its locks. Mistakes with roles are explained."""

from support.command_line import Quorate


def budget(cluster, team):
    return {row["kind"]: row for row in cluster.superuser("team", "list")["budgets"] if row["team"] == team}


def test_a_right_to_a_path_does_not_make_it_the_teams(cluster):
    for path in ("/apps/old", "/quorate/registry/old", "/apps/shared"):
        cluster.superuser("create", "-p", path)
        cluster.superuser("role", "allow", "old", "cdrwa", path, "--force")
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


def test_a_denial_names_the_rule_or_the_acl(member):
    member.superuser("create", "/shop")
    member.superuser("create", "/fixed", "--acl=world:anyone:r")
    member.superuser("role", "allow", "shop", "cdrw", "/shop", "--force")
    assert "a rule of role shop restricts the path: cdrw /shop" in member.cli.denial("get", "/shop")
    hint = '"hint":"write, admin: not granted by the ACL of /fixed"'
    assert hint in member.cli.denial("-o", "json", "set", "/fixed", "x")


def test_a_mistyped_role_and_the_loss_of_the_last_admin_get_a_warning(member):
    def role(*arguments):
        return member.superuser.expect(0, "role", *arguments)

    assert "permits nothing" in role("grant", "admins", "ip:127.0.0.1")
    for holder in "ip:127.0.0.1", "user:ann":
        assert "warning" not in role("grant", "admin", holder)
    assert "no identity has the role admin" not in role("revoke", "admin", "user:ann")
    assert "no identity has the role admin" in role("revoke", "admin", "ip:127.0.0.1")
