"""A team restores its keys from before a switchover, while Patroni's primary takes writes."""

import json
import os
import shutil
import tempfile
import threading
from pathlib import Path

import pytest

from support.command_line import run
from support.polling import TIMEOUT, eventually
from support.ports import free_port
from support.programs import Program
from third_party.consul.fixtures import POOL, fetch

from .operators import Site

pytestmark = pytest.mark.cluster(kind=Site)
# PostgreSQL cannot run as root.
USER = ["setpriv", "--reuid=postgres", "--regid=postgres", "--init-groups"] if os.getuid() == 0 else []


def patroni(cluster: Site, home: Path, index: int, rest: int, port: int) -> Program:
    http, database = (dict.fromkeys(("listen", "connect_address"), f"127.0.0.1:{own}") for own in (rest, port))
    database |= {
        "data_dir": f"{home}/{index}",
        "pgpass": f"{home}/pgpass-{index}",
        "bin_dir": str(max(Path("/usr/lib/postgresql").glob("*/bin"))),
        "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator", "password": "x"}},
        "parameters": {"unix_socket_directories": str(home)},
    }
    settings = {"namespace": "/db", "scope": "demo", "name": f"node-{index}", "restapi": http, "postgresql": database}
    settings["consul"] = {"host": f"127.0.0.1:{cluster.consul.port}", "token": cluster.token}
    settings["bootstrap"] = {"dcs": {"loop_wait": 1, "ttl": 30}}
    (file := home / f"{index}.yml").write_text(json.dumps(settings))
    return Program(f"patroni-{index}", [*USER, "env", "LC_ALL=C.UTF-8", "patroni", file], rest, home)


def sql(port: int, statement: str) -> str:
    return run("psql", "-h", "127.0.0.1", "-p", str(port), "-U", "postgres", "-qtAXc", statement).strip()


def insert_until(stop: threading.Event, ports: list[int]) -> dict[int, int]:
    """Offers rows to every server. Returns those that were acknowledged, each with the port of its server."""
    acknowledged, number = {}, 0
    while not stop.wait(0.05):
        for port in ports:
            number += 1
            try:
                sql(port, f"insert into kept values ({number})")
                acknowledged[number] = port
            except AssertionError:
                continue
    return acknowledged


@pytest.mark.slow
@pytest.mark.usefixtures("recent_patroni")
def test_patroni_keeps_one_primary_and_every_row(cluster, stack):
    rest, ports, backup = [free_port(), free_port()], [free_port(), free_port()], cluster.directory / "backup"

    def wait_for_role(index: int, role: str) -> None:
        eventually(lambda: isinstance(fetch(rest[index], f"/{role}"), str), seconds=3 * TIMEOUT, ignoring=ConnectionError)

    def wait_for_cycle() -> None:
        """Waits until the primary has published a position that it has not reached yet."""
        position = int(sql(ports[1], "select pg_current_wal_flush_lsn() - '0/0'"))
        eventually(lambda: cluster.consul.get("kv/db/demo/status?raw").json()["optime"] > position)

    home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    if USER:
        shutil.chown(home, "postgres")
    for index, role in enumerate(("primary", "replica")):
        stack.enter_context(patroni(cluster, home, index, rest[index], ports[index]))
        wait_for_role(index, role)
    sql(ports[0], "create table kept (id int)")
    eventually(lambda: cluster.consul.get("kv/db/demo/status").status, 200)
    cluster.admin.run("backup", "run", "--once", "--to", backup)
    eventually(lambda: json.loads(fetch(rest[0], "/cluster"))["members"][-1].get("state") == "streaming", ignoring=ConnectionError)
    run("patronictl", "-c", home / "0.yml", "switchover", "--candidate", "node-1", "--force")
    wait_for_role(1, "primary")
    wait_for_role(0, "replica")

    lock, stop = cluster.consul.get("kv/db/demo/leader").json(), threading.Event()
    stack.callback(stop.set)
    rows = POOL.submit(insert_until, stop, ports)
    for _ in range(3):
        # Patroni rewrites its status meanwhile, so the trees may differ afterwards.
        cluster.team.run("backup", "restore", "--from", backup, "--subtree", "/quorate/kv/db", "--delete", codes=(0, 4))
        assert cluster.consul.get("kv/db/demo/leader").json() == lock
        for _ in range(3):
            wait_for_cycle()
    stop.set()
    acknowledged = rows.result(TIMEOUT)
    assert set(acknowledged.values()) == {ports[1]}, "another server has taken writes"
    for port in ports:
        eventually(lambda port=port: [int(row) for row in sql(port, "select id from kept order by id").split()], sorted(acknowledged))
