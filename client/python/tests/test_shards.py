"""Leases on shards, and calls to their holders."""

import asyncio
import os
import signal

import pytest
from scripts import cli, line, script

import quorate
from quorate import Client, aio
from support.polling import TIMEOUT


def test_a_shard_moves_only_after_its_release(client: Client, name: str) -> None:
    with client.register(name, "a", "127.0.0.1", 1) as a, a.shards(1, revocation_timeout=600) as first:
        old = first.next(TIMEOUT).lease
        assert first.leases == [first.lease_for("key")] == [old]
        b = client.register(name, "b", "127.0.0.1", 2)
        pytest.raises(quorate.BadArgumentsError, b.shards, 2)
        second = b.shards(1)
        first.leave()
        assert first.next(TIMEOUT) == quorate.ShardEvent("revoked", old)
        assert old.held and old.revoked and second.lease_for("key") is None
        assert second.rejection("key")["quorate-holder-endpoint"] == "127.0.0.1:1"
        guarded = client.transaction().guard_lease(old)
        guarded.commit()
        old.release()
        assert list(first) == []
    new = second.next(TIMEOUT).lease
    assert new.token > old.token and first.lease_for("key") is None
    pytest.raises(quorate.GuardFailedError, guarded.commit)
    with quorate.connect() as root:
        root.transaction().guard_lock(new.path, new.token).commit()
    client.close()
    assert (new.held, list(second)) == (False, [])


def test_a_paused_holder_loses_its_lease_and_joins_again(client: Client, name: str) -> None:
    with script(f"""
        with quorate.connect(session_timeout=4).register("{name}", "a", "127.0.0.1", 1) as me, me.shards(1) as shards:
            lease = shards.next({TIMEOUT}).lease
            print(lease.held)
            os.kill(os.getpid(), signal.SIGSTOP)
            print(lease.held, shards.next({TIMEOUT}).kind, shards.next({TIMEOUT}).kind)
    """) as holder:
        assert line(holder) == "True"
        os.waitpid(holder.pid, os.WUNTRACED)
        with client.register(name, "b", "127.0.0.1", 2) as me, me.shards(1) as shards:
            assert shards.next(TIMEOUT).kind == "acquired"
        holder.send_signal(signal.SIGCONT)
        assert line(holder) == "False lost acquired"


def test_an_asyncio_caller_waits_for_the_holder(name: str) -> None:
    async def call(service: aio.Service) -> quorate.Instance:
        async with service.pick("key") as instance:
            return instance

    async def main() -> None:
        async with aio.connect() as client, client.register(name, "a", "127.0.0.1", 1) as me:
            async with me.shards(4) as shards:
                assert {(await anext(shards)).shard for _ in range(4)} == {0, 1, 2, 3}
            service = await client.follow(name)
            with pytest.raises(quorate.UnavailableError), service.pick("key"):
                pass
            holder, shards = await asyncio.gather(call(service), me.shards(4))
            shard = service.shard_for("key")
            assert shard and (shard.number, shard.holder) == (quorate.shard_of("key", 4), holder)

    asyncio.run(asyncio.wait_for(main(), TIMEOUT))


def test_keys_map_to_shards_as_documented() -> None:
    assert (quorate.shard_of("", 1000), quorate.shard_key(17)) == (0xEF46DB3751D8E999 % 1000, "shard-17")
    pytest.raises(quorate.BadArgumentsError, quorate.shard_of, "", 0).match("count must be between 1 and 65536")


def test_shards_can_be_placed_evenly_and_confirmed_explicitly(client: Client, name: str) -> None:
    with client.register(name, "a", "127.0.0.1", 1) as me, me.shards(8, placement="even", auto_confirm=False) as shards:
        leases = [shards.next(TIMEOUT).lease for _ in range(4)]
        pytest.raises(TimeoutError, shards.next, 0.3)
        leases[0].confirm()
        assert shards.next(TIMEOUT).kind == "acquired"
        assert '"even"' in cli(f"-o json ring show {name}")
