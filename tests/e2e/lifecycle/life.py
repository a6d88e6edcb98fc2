"""One cluster's life: runs each procedure twice, in the order of a seed, and checks the invariants after each.

orders_test.py starts this script in namespaces, where `ssh` reaches the machines of machines.sh. Its output is a
transcript of the operator's commands.
"""

import os
import random
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from . import credentials, invariants, members, restores
from .deployment import Deployment
from .workstation import SHOP

Procedure = Callable[[Deployment], None]

# Clients keep writing, and keep their locks.
ONLINE: list[Procedure] = [
    members.restart_members,
    members.transfer_leadership,
    members.replace_member,
    members.lost_disk_drill,
    members.replace_machine,
    members.add_voter,
    members.add_observer,
    members.remove_voter,
    members.remove_observer,
    members.move_member,
    members.verify_stopped_member,
    credentials.renew_certificates,
    credentials.rotate_members_ca,
    credentials.rotate_clients_ca,
    credentials.revoke_renewed_certificate,
    credentials.replace_token,
    restores.verify_and_repair_backup,
    restores.restore_subtree,
    restores.practise_restore,
]
# These start the load themselves, and stop it where the manual says so.
OUTAGES: list[Procedure] = [
    members.lose_and_regain_quorum,
    restores.restore_drill,
    restores.restore_cluster,
    restores.recover_from_one_member,
]


def main(seed: int) -> None:
    assert "MACHINES" in os.environ, "use orders_test.py: outside its namespaces, the commands would reach real hosts"
    site = Deployment(random.Random(seed))
    invariants.check(site)
    for procedure in order(site):
        print(f"=== {procedure.__name__}: voters {site.voters}, observers {site.observers}")
        if procedure in OUTAGES:
            procedure(site)
        else:
            with site.load.running(), holding_lock():
                procedure(site)
                site.load.wait_for_write()
        invariants.check(site)
    load = site.load
    print(f"=== of {load.sent} writes, {len(load.acknowledged)} were kept and {len(load.undone)} undone by restores")


def order(site: Deployment) -> Iterator[Procedure]:
    if names := os.environ.get("PROCEDURES"):
        by_name = {procedure.__name__: procedure for procedure in ONLINE + OUTAGES}
        yield from (by_name[name] for name in names.split(","))
        return
    remaining = 2 * (ONLINE + OUTAGES)
    while remaining:
        procedure = site.random.choice([each for each in remaining if is_possible(each, site)])
        remaining.remove(procedure)
        yield procedure


def is_possible(procedure: Procedure, site: Deployment) -> bool:
    if procedure is members.remove_voter:
        return len(site.voters) > 3
    if procedure is members.remove_observer:
        return bool(site.observers)
    return True


@contextmanager
def holding_lock() -> Iterator[None]:
    """Fails unless a client keeps one lock for the whole block."""
    lock = [
        "quorate",
        *SHOP,
        "lock",
        "--session-timeout=40s",
        "/apps/shop/job",
        "--",
        "sh",
        "-c",
        "echo held; exec cat",
    ]
    with subprocess.Popen(lock, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as holder:
        assert holder.stdout and holder.stdout.readline() == "held\n"
        yield
    assert holder.returncode == 0, f"the lock's holder has exited with code {holder.returncode}"


if __name__ == "__main__":
    main(int(sys.argv[1]))
