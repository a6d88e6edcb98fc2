"""The fixtures for applications' tests, and what an expiry does."""

import asyncio
import os
import socket
import sys
from pathlib import Path

import pytest

import quorate
from quorate import Client
from quorate.testing import DevCluster
from support.command_line import run
from support.polling import TIMEOUT, eventually


def test_events_recipes_and_a_cache_continue_after_expiry(quorate_cluster: DevCluster, quorate_client: Client) -> None:
    quorate_client.create("/a")
    with quorate.connect() as client:
        events, first, counter = client.session_events(), client.session_id, client.counter("/c")
        client.create("/a/alive", ephemeral=True)
        cache = client.tree_cache("/a", survive_expiry=True)
        updates = cache.updates()
        assert [each.kind for each in updates.next(TIMEOUT).changes] == ["created"] * 2
        client.ensure_session()
        quorate_cluster.expire_session(client)
        assert client.state == "expired" and "/a" in cache
        assert [(each.kind, each.path) for each in updates.next(TIMEOUT).changes] == [("deleted", "/a/alive")]
        client.ensure_session()
        assert counter.add() == 1
        eventually(lambda: "/a" in cache and not cache.stale)
        seen = [events.next(TIMEOUT) for _ in range(4)]
        assert [each.state for each in seen] == ["connected", "suspended", "expired", "connected"]
        assert [each.session_id for each in seen] == [first] * 3 + [client.session_id]
    assert ([each.state for each in events], list(updates)) == (["closed"], [])


def test_a_cluster_leaves_nothing_behind(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    with DevCluster() as cluster:
        endpoint, client = cluster.endpoint, cluster.client()
        assert list(tmp_path.iterdir())
    assert client.state == "closed"
    pytest.raises(quorate.UnavailableError, quorate.connect, endpoint, connect_timeout=0.1)
    pytest.raises(quorate.BadArgumentsError, DevCluster, tmp_path / "quorated").match("cannot run .* set QUORATED")
    pytest.raises(quorate.UnavailableError, DevCluster, os.environ["QUORATE"]).match("did not become ready: .*dev")
    assert not list(tmp_path.iterdir())


def test_a_cluster_ends_with_its_parent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    code = "import os, quorate; cluster = quorate.testing.DevCluster(); print(cluster.endpoint); os._exit(0)"
    host, port = run(sys.executable, "-uc", code).split(":")

    def is_closed() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex((host, int(port))) != 0

    eventually(is_closed)


def test_a_client_continues_after_an_expiry_but_writes_only_without_a_lost_lock(
    quorate_cluster: quorate.testing.DevCluster, quorate_client: quorate.Client
) -> None:
    client, jobs = quorate_client, quorate_client.queue("/jobs")
    jobs.put(b"job")
    with client.watch("/a") as events, client.keep_ephemeral("/kept", b"data") as kept:
        lock, lost = client.lock("/lock"), jobs.receive()
        pytest.raises(quorate.WaitTimeoutError, jobs.receive, 0)
        quorate_cluster.expire_session(client)
        assert client.exists("/a") is None and not lost.held
        pytest.raises(quorate.SessionExpiredError, client.create, "/a")
        pytest.raises(quorate.LockLostError, lock.release)
        with jobs.receive(TIMEOUT) as job:
            assert (job.data, job.attempt) == (b"job", 2)
            pytest.raises(quorate.GuardFailedError, client.transaction().ack(lost).commit)
            client.transaction().create("/a").ack(job).commit()
        assert events.next(TIMEOUT).kind == "created" and client.children("/jobs") == []
        eventually(lambda: kept.held and client.get("/kept").data == b"data")
    assert client.exists("/kept") is None


def test_a_leader_s_job_runs_again_after_a_loss(
    quorate_cluster: quorate.testing.DevCluster, quorate_client: quorate.Client
) -> None:
    tokens = []

    def blocking(leadership: quorate.Leadership) -> str:
        tokens.append(leadership.token)
        if len(tokens) == 1:
            quorate_cluster.expire_session(quorate_client)
        return "done"

    async def cancelled(leadership: quorate.aio.Leadership) -> str:
        tokens.append(leadership.token)
        if len(tokens) == 3:
            quorate_client.delete(leadership.node)
            await asyncio.Event().wait()
        return "done"

    async def lead() -> str:
        async with quorate.aio.connect() as client:
            return await client.lead("/leader", cancelled)

    assert quorate_client.lead("/leader", blocking) == asyncio.run(lead()) == "done"
    assert len(tokens) == 4 and tokens == sorted(set(tokens))
