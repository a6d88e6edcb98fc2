"""What must be true after every procedure."""

import json

from support.polling import TIMEOUT, eventually

from .deployment import Deployment
from .workstation import attempt, query

DENIED = 6


def check(site: Deployment) -> None:
    wait_until_healthy()
    roles = {member["peer"]: member["role"] for member in query("cluster", "status")["members"]}
    wanted = {f"{host}:7401": "voter" if host in site.voters else "learner" for host in site.members}
    assert roles == wanted, f"the members are {roles}, and should be {wanted}"
    site.backup.check()
    for host in site.members:
        endpoint = f"{host}:7400"
        site.load.check(endpoint)
        # The admin's certificate does not open the team's subtree, but the team's token does.
        assert attempt("--endpoints", endpoint, "get", "/apps/shop/colour").returncode == DENIED
        query("--endpoints", endpoint, "--auth=@ci.token", "get", "/apps/shop/colour")
        for login in site.invalid_logins:
            wait_until_rejected(endpoint, login)


def wait_until_healthy() -> None:
    def problems() -> list[str]:
        result = attempt("cluster", "check")
        if not result.stdout:
            return [result.stderr]
        findings = json.loads(result.stdout)["findings"]
        # A busy machine has a slow disk whatever the procedures do.
        return [each["what"] for each in findings if each["severity"] != "note" and each["cause"] != "slow_disk"]

    eventually(problems, [], seconds=5 * TIMEOUT, interval=0.5)


def wait_until_rejected(endpoint: str, login: list[str]) -> None:
    def outcome() -> object:
        result = attempt("--endpoints", endpoint, *login, "auth")
        return "rejected" if result.returncode == DENIED else result

    eventually(outcome, "rejected", interval=0.5)
