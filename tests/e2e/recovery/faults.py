"""The faults. Each is in force for the duration of a `with` block."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from functools import partial

from support.cluster import frozen
from support.polling import eventually

from .deployment import ROLES, Deployment


@dataclass(frozen=True)
class Fault:
    name: str
    inject: Callable[[Deployment], AbstractContextManager[None]]
    # A regular expression for a report that names the cause.
    cause: str
    token_ttl: int = 3600


@contextmanager
def late_token(deployment: Deployment) -> Iterator[None]:
    with deployment.renewal:
        deployment.wait_for_expiry(deployment.token_file("application").read_text())
        yield


@contextmanager
def withdrawn_right(deployment: Deployment) -> Iterator[None]:
    for subject, role in ROLES.items():
        deployment.admin.run("role", "revoke", role, f"jwt:sso:{subject}")
    yield
    for subject, role in ROLES.items():
        deployment.admin.run("role", "grant", role, f"jwt:sso:{subject}")


@contextmanager
def full_budget(resources: list[str], deployment: Deployment) -> Iterator[None]:
    admin = deployment.admin
    # A limit rejects only what is new. So a pause ends the clients' sessions, and a restart ends their streams.
    with frozen(*(process for process in deployment.clients if process.poll() is None)):
        eventually(lambda: "0x" not in admin.run("session", "list", "--team=shop"), interval=1)
        admin.run("team", "set", "shop", *(f"--{resource}=0" for resource in resources))
        # The subtree's quota follows the budget, and would also hit the peers.
        admin.run("quota", "delete", "/apps/shop")
        deployment.cluster.restart(0)
    yield
    admin.run("team", "set", "shop", *(f"--{resource}=1000" for resource in resources))


LIMIT = "quota|budget|limit"
TOKEN = Fault("late_token", late_token, "auth.?failed|authenticat|credential|(token|JWT).* expired", token_ttl=15)
RIGHT = Fault("withdrawn_right", withdrawn_right, "no.?auth|permission|denied|needs the role")
# These limits are separate faults, because a client without a connection or a session never reaches the others.
NODES = Fault("full_nodes_and_watches", partial(full_budget, ["nodes", "watches"]), LIMIT)
SESSIONS = Fault("full_sessions", partial(full_budget, ["sessions"]), LIMIT)
CONNECTIONS = Fault("full_connections", partial(full_budget, ["connections"]), LIMIT)

ACCESS = (TOKEN, RIGHT)
BUDGETS = (NODES, SESSIONS, CONNECTIONS)
FAULTS = ACCESS + BUDGETS
