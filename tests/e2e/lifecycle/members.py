"""The procedures of operations.md, and the production guide's first drill."""

from .credentials import revoke
from .deployment import HOSTS, SAMPLE_VOTERS, Deployment
from .invariants import wait_until_healthy
from .manual import adapt, blocks
from .workstation import attempt, query, run


def restart_members(site: Deployment) -> None:
    can_stop, restart = blocks("operations.md#restart-members")
    for host, member in [(host, site.member_id(host)) for host in site.members]:
        run(adapt(can_stop, {"can-stop 2": f"can-stop {member}"}))
        run(restart, host)


def transfer_leadership(_site: Deployment) -> None:
    term = query("cluster", "status")["term"]
    run("quorate cluster transfer")
    wait_until_healthy()
    assert query("cluster", "status")["term"] > term


def replace_member(site: Deployment) -> None:
    host = site.random.choice(site.members)
    old = site.member_id(host)
    (replace,) = blocks("operations.md#replace-a-member")
    run(adapt(replace, {SAMPLE_VOTERS: site.membership()}), host)
    wait_until_healthy()
    # Only a voter needs a new id, because an observer has no votes to forget.
    assert (site.member_id(host) != old) == (host in site.voters)


def lost_disk_drill(site: Deployment) -> None:
    lose, reconcile, show = blocks("production.md#7-drill-replace-a-lost-disk")
    run(adapt(lose, {"10.0.0.3": site.random.choice(site.voters)}))
    run(adapt(reconcile, {SAMPLE_VOTERS: site.membership()}))
    run(show)


def replace_machine(site: Deployment) -> None:
    old = site.random.choice(site.voters)
    new = prepare_machine(site)
    site.voters[site.voters.index(old)] = new
    site.configure_and_start(new)
    (reconcile,) = blocks("operations.md#change-the-members")
    run(adapt(reconcile, {"10.0.0.1:7401 10.0.0.2:7401 10.0.0.4:7401": site.membership()}))
    retire_machine(site, old)


def add_voter(site: Deployment) -> None:
    host = prepare_machine(site)
    site.voters.append(host)
    site.configure_and_start(host)
    _certify, reconcile = blocks("operations.md#add-a-member")
    run(adapt(reconcile, {f"{SAMPLE_VOTERS} 10.0.0.4:7401": site.membership()}))
    site.update_addresses()


def add_observer(site: Deployment) -> None:
    host = prepare_machine(site)
    site.observers.append(host)
    site.configure_and_start(host)
    (reconcile,) = blocks("operations.md#add-an-observer")
    run(adapt(reconcile, {f"{SAMPLE_VOTERS} --observers 10.0.0.4:7401": site.membership()}))
    site.update_addresses()


def remove_voter(site: Deployment) -> None:
    remove_one_of(site, site.voters)


def remove_observer(site: Deployment) -> None:
    remove_one_of(site, site.observers)


def move_member(site: Deployment) -> None:
    old = site.random.choice(site.members)
    member = site.member_id(old)
    new = prepare_machine(site)
    (move,) = blocks("operations.md#move-a-member")
    run(adapt(move, {"10.0.0.3": old, "10.0.0.4": new}))
    hosts = site.voters if old in site.voters else site.observers
    hosts[hosts.index(old)] = new
    site.configure_and_start(new)
    retire_machine(site, old)
    wait_until_healthy()
    assert site.member_id(new) == member


def verify_stopped_member(site: Deployment) -> None:
    host = site.random.choice(site.members)
    (verify,) = blocks("operations.md#verify-a-stopped-member")
    run("sudo systemctl stop quorated", host)
    run(verify, host)
    run("sudo systemctl start quorated", host)


def lose_and_regain_quorum(site: Deployment) -> None:
    with site.load.running():
        down = crash_quorum(site)
        survivor = site.random.choice([host for host in site.voters if host not in down])
        assert attempt("--timeout=1s", "sync").returncode != 0
        (meanwhile,) = blocks("operations.md#quorum-lost")
        read = "--auth @ci.token get /apps/shop/colour"
        assert "blue" in run(adapt(meanwhile, {"get /app/settings": read, "10.0.0.1": survivor}))
        for host in down:
            run("sudo systemctl start quorated", host)
        site.load.wait_for_write()


def crash_quorum(site: Deployment) -> list[str]:
    """Kills just enough voters that the rest is no majority, and returns their hosts."""
    down = site.random.sample(site.voters, (len(site.voters) + 1) // 2)
    for host in down:
        run("sudo systemctl kill --signal=KILL quorated", host)
    return down


def prepare_machine(site: Deployment) -> str:
    """Gives a certificate to a spare machine, which may have been a member before. Returns its host."""
    host = site.random.choice([host for host in HOSTS if host not in site.members])
    site.last_certificate += 1
    site.certificates[host] = site.last_certificate
    certify, _reconcile = blocks("operations.md#add-a-member")
    run(adapt(certify, {"10.0.0.4": host, " 4 ": f" {site.last_certificate} "}))
    return host


def remove_one_of(site: Deployment, hosts: list[str]) -> None:
    host = site.random.choice(hosts)
    hosts.remove(host)
    reconcile, _erase = blocks("operations.md#remove-a-member")
    run(adapt(reconcile, {SAMPLE_VOTERS: site.membership()}))
    retire_machine(site, host)


def retire_machine(site: Deployment, host: str) -> None:
    site.update_addresses()
    _reconcile, erase = blocks("operations.md#remove-a-member")
    run(erase, host)
    revoke(site, "members", f"member-{site.certificates.pop(host)}")
