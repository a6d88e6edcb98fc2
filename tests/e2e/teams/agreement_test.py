"""The console and the CLI show the same figures, to an admin and to a team."""

import json

from .shared import Host, Shared


def select(rows, *names):
    return sorted(tuple(row[name] for name in names) for row in rows)


def test_locks_sessions_sizes_and_services(stack):
    cluster = stack.enter_context(Shared(1))
    shop, pay = cluster.team("shop"), cluster.team("pay")
    for team in (shop, pay):
        client = stack.enter_context(Host(team, 2)).kazoo
        for _ in range(3):
            client.create(f"/apps/{team.name}/job/lock-", b"data", ephemeral=True, sequence=True, makepath=True)
        team.run("service", "register", f"{team.name}/web", "a", "--address=127.0.0.1", "--port=1", "--persistent")
    compare(stack.enter_context(Host(cluster.admin, 3)), teams=2)
    compare(stack.enter_context(Host(shop, 3)), teams=1)


def compare(host, teams):
    user = host.user

    def console(route):
        return json.loads(host.http("console", "GET", f"/api/{route}"))

    def agree(shown, printed, count, *names):
        assert select(shown, *names) == select(printed, *names)
        assert len(shown) == count

    shown, printed = console("locks")["locks"], user.json("locks")["locks"]
    agree([{**lock, "waiters": lock["waiting"]} for lock in shown], printed, teams, "path", "holders", "waiters")
    agree(shown[0]["queue"], printed[0]["queue"], 3, "name", "token", "session", "since_ms")
    sessions = user.json("session", "list")["sessions"]
    agree(console("sessions")["sessions"], sessions, teams, "id", "team", "member", "timeout_ms", "ephemerals")
    session = sessions[0]["id"]
    agree([console(f"session?id={session}")], [user.json("session", "show", session)], 1, "address", "nodes")
    subtrees = user.json("du", "/apps/shop")["subtrees"]
    agree(console("sizes?path=/apps/shop")["children"], subtrees, 1, "nodes", "bytes", "memory")
    services = [{"instances": sum(service["statuses"].values())} for service in console("services")["services"]]
    agree(services, user.json("service", "list")["services"], teams, "instances")
