"""Runs each procedure that restores, copies or recovers, while clients of all three protocols hold locks."""

import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from kazoo.client import KazooClient
from kazoo.exceptions import NoAuthError, NoNodeError

from support.polling import TIMEOUT, eventually

from .operators import PASSWORD, Caller, Site

KV, APP = "/quorate/kv/db", "/apps/db"
# Enough data for several transactions, so that a copy can be interrupted between two.
FILLERS, FILLER = 12, "x" * 200_000
# The SDK's and kazoo's locks are newer than the saved trees, so `--delete` cannot remove their nodes.
CODES = (0, 4)


def session(site: Site, delay: str = "0s") -> str:
    return site.consul.call("PUT", "session/create", {"TTL": "10m", "Behavior": "delete", "LockDelay": delay}).json()["ID"]


def acquire(site: Site, key: str, holder: str) -> bool:
    return site.consul.call("PUT", f"kv/db/{key}?acquire={holder}&flags=42", holder).json()


@contextmanager
def sdk_lock(site: Site, path: str) -> Iterator[subprocess.Popen[str]]:
    command = site.team.command("lock", path, "--session-timeout=10s", "--", "sh", "-c", "echo held; exec sleep 600")
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as process:
        try:
            assert process.stdout.readline() == "held\n"
            yield process
        finally:
            process.terminate()


def fill(site: Site, client: KazooClient, value: str) -> None:
    for number in range(FILLERS):
        site.consul.put(f"kv/db/filler/{number}", value + FILLER)
        client.ensure_path(f"{APP}/filler/{number}")
        client.set(f"{APP}/filler/{number}", (value + FILLER).encode())


def interrupt(caller: Caller, arguments: list[object], client: KazooClient, top: str) -> None:
    """Kills a copy as soon as it has written its first filler."""
    path = f"{top}/filler/0"
    before = client.exists(path).mzxid
    with subprocess.Popen(caller.command(*arguments), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        eventually(lambda: getattr(client.exists(path), "mzxid", before) != before, interval=0)
        process.kill()


def save(site: Site, other: Site, top: str) -> dict[str, list[object] | bytes]:
    """Saves the subtree at `top` in every way. Returns the command, or the console's file, that brings it back."""
    backup, snapshot, file = (site.directory / f"{top.split('/')[1]}.{ending}" for ending in ("backup", "snap", "json"))
    remote, copy = ["--path", top, "--zookeeper-auth", f"digest:{PASSWORD}"], f"/apps/copy-of-{top.split('/')[1]}"
    site.admin.run("backup", "run", "--once", "--to", backup)
    site.admin.run("snapshot", "save", snapshot)
    site.team.run("export", "file", file, "--path", top)
    site.team.run("cp", top, copy)
    site.team.run("export", "zookeeper", "--to", other.zookeeper, *remote, "--force")
    return {
        "backup restore --subtree": ["backup", "restore", "--from", backup, "--subtree", top, "--delete"],
        "cp from a snapshot": ["cp", f"@{snapshot}", top, "--delete"],
        "cp": ["cp", copy, top, "--delete"],
        "import file": ["import", "file", file, "--path", top, "--delete"],
        "import zookeeper": ["import", "zookeeper", "--from", other.zookeeper, *remote, "--force"],
        "the console's import": site.team.console("GET", f"path={top}"),
    }


def test_no_copy_gives_a_lock_twice_or_opens_a_node() -> None:
    with Site() as site, Site() as other, site.kazoo() as client, site.kazoo() as rival, ExitStack() as stack:
        other.consul.put("kv/db/filler/0", "")
        fill(site, client, "saved")
        site.team.run("create", f"{APP}/password", "secret", "--acl", "auth::cdrwa", "--acl", "token:root:cdrwa")
        first = session(site)
        assert acquire(site, "member", first)
        site.consul.put("kv/db/leader", "an earlier holder")
        with client.Lock(f"{APP}/kazoo"), sdk_lock(site, f"{APP}/sdk"):
            saved = {top: save(site, other, top) for top in (APP, KV)}

        # Every lock passes on, so the saved sequence counters and values are out of date.
        site.consul.put(f"session/destroy/{first}")
        holder, waiter = session(site), session(site)
        assert acquire(site, "leader", holder) and acquire(site, "new/lock", holder)
        for _ in range(3):
            with client.Lock(f"{APP}/kazoo"):
                site.team.run("lock", f"{APP}/sdk", "--", "true")
        locks = [stack.enter_context(sdk_lock(site, f"{APP}/{name}")) for name in ("sdk", "new-sdk")]
        assert all(client.Lock(f"{APP}/{name}").acquire(blocking=False) for name in ("kazoo", "new-kazoo"))
        held = [site.consul.get(f"kv/db/{key}").json() for key in ("leader", "new/lock")]
        site.admin.run("role", "grant", "db", "ip:127.0.0.1")
        stranger = KazooClient(site.zookeeper)
        stranger.start(TIMEOUT)
        stack.callback(stranger.stop)

        def check(where: str) -> None:
            assert [site.consul.get(f"kv/db/{key}").json() for key in ("leader", "new/lock")] == held, where
            assert site.consul.get("kv/db/member").status == 404, where
            assert not any(acquire(site, key, waiter) for key in ("leader", "new/lock", delayed)), where
            assert not any(rival.Lock(f"{APP}/{name}").acquire(blocking=False) for name in ("kazoo", "new-kazoo")), where
            for name in ("sdk", "new-sdk"):
                site.team.run("lock", f"{APP}/{name}", "--wait=0s", "--", "true", codes=(4,))
            assert all(lock.poll() is None for lock in locks), where
            with suppress(NoAuthError, NoNodeError):
                assert stranger.get(f"{APP}/password")[0] != b"secret", where

        for caller in (site.admin, site.team):
            for name in saved[APP]:
                where, delayed, gone = f"{name} by the {caller.name}", f"delayed-{time.monotonic_ns()}", session(site, "60s")
                assert acquire(site, delayed, gone)
                site.consul.put(f"session/destroy/{gone}")
                fill(site, client, where)
                client.delete(f"{APP}/password")
                client.create(f"{APP}/password", b"public")
                for top, procedure in ((top, ways[name]) for top, ways in saved.items()):
                    if isinstance(procedure, bytes):
                        caller.console("POST", f"path={top}", procedure)
                        continue
                    interrupt(caller, procedure, client, top)
                    check(f"{where}, interrupted")
                    caller.run(*procedure, codes=CODES)
                check(where)
                assert client.get(f"{APP}/password")[0] == b"secret", where
                assert site.consul.get(f"kv/db/filler/{FILLERS - 1}?raw").text.startswith('"saved'), where


def restores(site: Site, old: Path) -> dict[str, Callable[[], subprocess.CompletedProcess[str]]]:
    """Returns the procedures that create the member's data directory from a backup, or from its `old` directory."""
    data, backup, snapshot = site.directory / "1", site.directory / "backup", site.directory / "state.snap"
    site.admin.run("backup", "run", "--once", "--to", backup)
    site.admin.run("snapshot", "save", snapshot)
    quorated, _, *settings = site.commands[0]

    def server(*arguments: object) -> subprocess.CompletedProcess[str]:
        return subprocess.run([quorated, *arguments, *settings], check=True, capture_output=True, text=True)

    others = [setting for setting in settings if not setting.startswith("--data-dir")]
    return {
        "backup restore": lambda: site.admin.run("-o", "json", "backup", "restore", "--from", backup, "--data-dir", data, "--", *others),
        "quorated restore": lambda: server("restore", "--snapshot", snapshot),
        "quorated recover": lambda: server("recover", "--from", old),
    }


def test_a_restored_cluster_resumes_no_session_and_shortens_no_lock_delay() -> None:
    delay_s = 3
    with Site() as site, site.kazoo() as client, sdk_lock(site, f"{APP}/sdk") as lock:
        holder, old = session(site, f"{delay_s}s"), site.directory / "old"
        site.team.run("create", f"{APP}/password", "secret", "--acl", "auth::cdrwa")
        assert acquire(site, "leader", holder) and client.Lock(f"{APP}/kazoo").acquire()
        procedures, identity, acl = restores(site, old), client.client_id, client.get_acls(f"{APP}/password")[0]
        assert acquire(site, "later", holder)
        site.kill(0)
        (site.directory / "1").rename(old)
        # A delay that ran from the backup's time would be over now.
        time.sleep(delay_s)
        for name, restore in procedures.items():
            assert "may still believe" in restore().stderr, name
            started = time.monotonic()
            site.start(0)
            eventually(lambda: site.consul.get("kv/db/leader?consistent").status, 404, ignoring=ConnectionError)
            assert site.consul.call("PUT", f"session/renew/{holder}").status == 404, name
            waiter = session(site)
            eventually(lambda waiter=waiter: acquire(site, "leader", waiter))
            assert time.monotonic() - started >= delay_s, name
            eventually(lambda: client.connected and client.client_id != identity)
            assert client.get_children(f"{APP}/kazoo") == [] and client.get_acls(f"{APP}/password")[0] == acl, name
            assert client.get_children(f"{APP}/sdk") == [], name
            site.kill(0)
            shutil.rmtree(site.directory / "1")
        assert lock.wait(TIMEOUT) == 5
