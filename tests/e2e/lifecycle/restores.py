"""The procedures of backup.md, and the production guide's second drill."""

import math
import re
import time
from pathlib import Path

from support.polling import eventually

from .backup_service import LOCATION
from .credentials import replace_token
from .deployment import SAMPLE_VOTERS, Deployment
from .load import PARENT
from .manual import adapt, blocks
from .members import crash_quorum
from .workstation import SHOP, attempt, query, run

DRILL = "production.md#8-drill-restore-the-cluster"
RESTORE = "backup.md#restore-a-cluster"


def verify_and_repair_backup(site: Deployment) -> None:
    (verify,) = blocks("backup.md#verify-a-backup")
    verify = adapt(verify, {"--from backup": "--from backups"})
    run(verify)
    damaged = max(Path("backups").glob("*.qsnap"))
    damaged.write_bytes(damaged.read_bytes()[:-1])
    result = attempt("backup", "verify", "--from=backups")
    assert result.returncode == 1 and damaged.name in result.stdout + result.stderr, result
    damaged.unlink()
    site.backup.stop()
    run("as backup backup run --to backups --once --new-snapshot")
    site.backup.start()
    run(verify)


def restore_subtree(site: Deployment) -> None:
    order = next(iter(site.load.acknowledged.copy()))
    before_mistake = restore_point()
    query(*SHOP, "delete", f"{PARENT}/{order}")
    site.backup.wait_until_past(time.time())
    (restore,) = blocks("backup.md#restore-a-subtree")
    run(adapt(restore, LOCATION | {"10m": f'"{before_mistake}"'}))


def practise_restore(site: Deployment) -> None:
    order = max(site.load.acknowledged.copy())
    (save,) = blocks("backup.md#snapshots")
    (practise,) = blocks("backup.md#practise-a-restore")
    run(save)
    run(adapt(practise, {"/settings": f"{PARENT}/{order}"}))


def restore_drill(site: Deployment) -> None:
    """Loses no write, although the continuous backup lacks the last ones."""
    with site.load.running():
        site.backup.stop()
        site.load.wait_for_write()
    update, restore, read, _new_backup = blocks(DRILL)
    run(update)
    run(adapt(restore, {SAMPLE_VOTERS: site.membership(), "10.0.0.1": site.random.choice(site.voters)}))
    assert run(read) == "blue"
    start_new_backup(site)


def restore_cluster(site: Deployment) -> None:
    """Goes back to a time before a token was replaced."""
    with site.load.running():
        kept = site.load.last_zxid
        point = restore_point()
        replace_token(site)
        site.backup.wait_until_past(time.time())
        site.load.wait_for_write()
        undone = site.load.wait_for_write()
    site.backup.stop()
    move_aside, extract, restore, _reconcile = blocks(RESTORE)
    for host in site.members:
        run(move_aside, host)
    first = site.random.choice(site.voters)
    named = named_zxid(run(adapt(extract, LOCATION | {"2026-12-23 12:45:00": point, "10.0.0.1": first})))
    assert kept <= named < undone, f"the restore point {named} is not between {kept} and {undone}"
    site.load.go_back_to(named)
    run(restore, first)
    add_other_members(site)
    # The revoked token stays so, and its replacement is younger than the restore point.
    assert query("token", "list")["tokens"] == []
    site.invalid_logins.append([f"--auth=token:{Path('ci.token').read_text().strip()}"])
    run("quorate token create ci --ttl 90d >ci.token")
    start_new_backup(site)


def recover_from_one_member(site: Deployment) -> None:
    with site.load.running():
        replicated = site.load.last_zxid
        for host in site.members:
            query("--endpoints", f"{host}:7400", "sync")
        lost = crash_quorum(site)
    site.backup.stop()
    for host in lost:
        run("sudo rm -r /var/lib/quorate", host)
    positions = {host: stop_and_inspect(host) for host in site.members if host not in lost}
    # Of equal logs, take an observer's, whose role has to change twice.
    newest = max(positions, key=lambda host: (positions[host], host in site.observers))
    (recover,) = blocks("backup.md#recover-from-one-member")
    named = named_zxid(run(recover, newest))
    assert named >= replicated, f"recovered up to {named}, although every member had {replicated}"
    site.load.go_back_to(named)
    for host in sorted(positions.keys() - {newest}):
        run(blocks(RESTORE)[0], host)
    if newest in site.observers:
        site.observers.remove(newest)
        add_other_members(site)
        site.observers.append(newest)
    add_other_members(site)
    start_new_backup(site)


def stop_and_inspect(host: str) -> tuple[int, int]:
    """Returns the term and the index at which a member's log ends."""
    report = run("sudo systemctl stop quorated; sudo quorated recover --dry-run --from /var/lib/quorate", host)
    ((term, index),) = re.findall(r"term (\d+), log entry (\d+)", report)
    return int(term), int(index)


def add_other_members(site: Deployment) -> None:
    for host in site.members:
        run("sudo systemctl start quorated", host)
    run(adapt(blocks(RESTORE)[-1], {SAMPLE_VOTERS: site.membership()}))


def start_new_backup(site: Deployment) -> None:
    run(blocks(DRILL)[-1])
    site.backup.start()


def restore_point() -> str:
    """Returns a value for `--at` that is after all earlier writes, and before all later ones."""
    second = math.ceil(time.time())
    eventually(lambda: time.time() > second + 1)
    return time.strftime("%Y-%m-%d %H:%M:%S", time.gmtime(second))


def named_zxid(output: str) -> int:
    """Returns the last transaction that a restore or a recovery tells the operator it has kept."""
    (zxid,) = re.findall(r"UTC, transaction (\d+)", output)
    return int(zxid)
