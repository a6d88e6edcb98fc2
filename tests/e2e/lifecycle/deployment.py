"""The production guide's cluster, and what its operator knows about it."""

import random
from collections.abc import Iterable

from .backup_service import BackupService
from .load import Load
from .manual import adapt, blocks
from .workstation import query, run

# Enough for five voters, two observers, and the target of a move.
HOSTS = [f"10.0.0.{number}" for number in range(1, 9)]
SAMPLE_VOTERS = "10.0.0.1:7401 10.0.0.2:7401 10.0.0.3:7401"
SAMPLE_PEERS = SAMPLE_VOTERS.replace(" ", ",")


def addresses(hosts: Iterable[str], port: int) -> str:
    return ",".join(f"{host}:{port}" for host in hosts)


class Deployment:
    def __init__(self, choices: random.Random) -> None:
        """Follows the production guide up to its drills."""
        self.random = choices
        self.voters = HOSTS[:3]
        self.observers: list[str] = []
        # The number of each member's certificate, by its host, and the highest number so far.
        self.certificates = {host: number for number, host in enumerate(self.voters, 1)}
        self.last_certificate = len(self.voters)
        # The options to log in with each credential that was revoked, or whose CA was replaced.
        self.invalid_logins: list[list[str]] = []

        _build, install = blocks("production.md#1-install")
        run(adapt(install, {" ".join(self.voters): " ".join(HOSTS)}))
        run(f'hosts="{" ".join(self.voters)}"')
        for step in ("2-create-certificates", "3-configure-and-start", "4-grant-roles", "5-back-up"):
            for block in blocks(f"production.md#{step}"):
                run(block)
        (accounts,) = blocks("accounts.md#users-and-tokens")
        run(accounts, stdin="ann-password")
        self.load = Load()
        self.backup = BackupService()

    @property
    def members(self) -> list[str]:
        return self.voters + self.observers

    def member_id(self, host: str) -> str:
        (member,) = (member for member in query("cluster", "status")["members"] if member["peer"] == f"{host}:7401")
        return str(member["id"])

    def membership(self) -> str:
        """Returns the arguments of `cluster reconcile` for the wanted members."""
        voters = " ".join(f"{host}:7401" for host in self.voters)
        return f"{voters} --observers {addresses(self.observers, 7401)}" if self.observers else voters

    def copy_tls(self) -> None:
        for host in self.members:
            run(f"./copy-tls {self.certificates[host]} {host}")

    def configure_and_start(self, *hosts: str) -> None:
        """Writes the current `peers` into the machines' configurations. A running member is not restarted."""
        (configure,) = blocks("production.md#3-configure-and-start")
        run(adapt(configure, {"$hosts": " ".join(hosts), SAMPLE_PEERS: addresses(self.members, 7401)}))

    def update_addresses(self) -> None:
        """Updates `peers` and the endpoints, as after each change of the members."""
        self.configure_and_start(*self.members)
        run(f'hosts="{" ".join(self.members)}" QUORATE_ENDPOINTS={addresses(self.members, 7400)}')
        self.backup.stop()
        self.backup.start()
