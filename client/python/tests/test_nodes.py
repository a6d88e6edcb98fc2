"""Nodes, transactions, watches and the tree cache."""

from concurrent.futures import ThreadPoolExecutor

import pytest

import quorate
from quorate import Client
from support.polling import TIMEOUT


def test_nodes_are_written_and_read(client: Client) -> None:
    client.ensure_path("/a/b")
    path = client.create("/a/n-", b"\0\xff", ephemeral=True, sequential=True)
    node = client.get(path)
    assert (node.data, node.stat.data_length, node.stat.ephemeral_owner) == (b"\0\xff", 2, client.session_id)
    assert client.children("/a") == ["b", "n-0000000001"]
    assert client.set(path, b"", version=0) == client.exists(path)
    client.delete("/a", recursive=True)
    assert client.exists("/a") is None


def test_each_kind_of_error_has_its_exception(client: Client) -> None:
    acl = [quorate.Acl("world", "anyone", "a")]
    client.create("/a", acl=acl)
    assert client.get_acl("/a") == acl
    pytest.raises(quorate.NoAuthError, client.get, "/a")
    pytest.raises(quorate.NoNodeError, client.get, "/b")
    pytest.raises(quorate.NodeExistsError, client.create, "/a")
    pytest.raises(quorate.NotEmptyError, client.delete, "/")
    pytest.raises(quorate.BadVersionError, client.set_acl, "/a", acl, version=3)
    pytest.raises(quorate.TooLargeError, client.create, "/b", bytes(2 << 20))
    pytest.raises(quorate.BadArgumentsError, client.create, "/b", ephemeral=True, ttl=1)
    for timeout in (-1, float("nan")):
        pytest.raises(ValueError, client.lock, "/b", timeout=timeout).match("timeout")
    client.close()
    pytest.raises(quorate.ClosedError, client.get, "/a")


def test_a_transaction_applies_all_operations_or_none(client: Client) -> None:
    results = client.transaction().guard_absent("/a").create("/a").set("/a", b"1").commit()
    assert results == [None, "/a", client.exists("/a")]
    with pytest.raises(quorate.BadVersionError) as raised:
        client.transaction().delete("/a").check("/", version=7).commit()
    assert (raised.value.operation, client.get("/a").data) == (1, b"1")


def test_a_watch_yields_each_change_and_resumes(client: Client) -> None:
    with client.watch("/", recursive=True) as watch:
        for timeout in (0.01, -0.01):
            pytest.raises(TimeoutError, watch.next, timeout)
        client.transaction().create("/a", b"1").set("/a", b"2").delete("/a").commit()
        events = [watch.next(TIMEOUT) for _ in range(3)]
    assert [(each.kind, each.data) for each in events] == [("created", b"1"), ("changed", b"2"), ("deleted", None)]
    assert list(watch) == []
    assert client.watch("/a", since=events[0].position).next(TIMEOUT) == events[1]


def test_the_cache_follows_its_subtree(client: Client) -> None:
    with client.tree_cache("/a") as cache:
        client.transaction().create("/a").create("/a/b", b"1").commit()
        while "/a/b" not in cache:
            cache.next(TIMEOUT)
        assert (cache.children("/a"), cache.snapshot()["/a/b"].data) == (["b"], b"1")
    pytest.raises(quorate.ClosedError, cache.get, "/a")


def test_closing_the_client_ends_the_iterators_of_other_threads(client: Client, name: str) -> None:
    with ThreadPoolExecutor(4) as pool:
        watches = (client.watch("/"), client.tree_cache("/"), client.watch_leader("/"), client.follow(name))
        loops = [pool.submit(lambda items: list(items), watch) for watch in watches]
        client.close()
        assert all(len(loop.result(TIMEOUT)) <= 1 for loop in loops)
