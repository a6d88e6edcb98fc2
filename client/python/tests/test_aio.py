"""The asyncio API and its cancellation."""

import asyncio
import gc
import inspect
import os

import pytest

import quorate
from quorate import aio
from support.polling import TIMEOUT


def test_both_apis_have_the_same_documented_names() -> None:
    for name in aio.__all__:
        both = [
            {key: value for key, value in inspect.getmembers(getattr(api, name)) if key[0] != "_"}
            for api in (quorate, aio)
        ]
        assert both[0].keys() == both[1].keys()
        assert all(member.__doc__ for members in both for member in members.values())


def test_concurrent_writes_apply_in_order_and_cancelled_waits_lose_no_event(name: str) -> None:
    async def main() -> None:
        async with aio.connect(chroot=f"/{name}") as client, client.watch("/") as watch:
            values = [b"%d" % number for number in range(2000)]
            writes = asyncio.gather(*(client.set("/", value) for value in values))
            for value in values:
                while True:
                    task = asyncio.create_task(anext(watch))
                    await asyncio.wait([task], timeout=0.001)
                    if not task.cancel():
                        break
                assert task.result().data == value
            await writes

    asyncio.run(asyncio.wait_for(main(), TIMEOUT))


def test_cancelling_at_any_moment_leaves_no_contender(name: str) -> None:
    async def main() -> None:
        async with aio.connect(chroot=f"/{name}") as client:
            async with client.lock("/l"):
                tasks = [asyncio.create_task(client.lock("/l")) for _ in range(20)]
                for index, task in enumerate(tasks):
                    await asyncio.sleep(index / 1000)
                    task.cancel()
            lock = await client.lock("/l", timeout=TIMEOUT)
            assert len(await client.children("/l")) == 1
            await client.delete("/l", recursive=True)
            assert await lock.wait_lost(TIMEOUT)
            with pytest.raises(quorate.LockLostError):
                await lock.release()

    asyncio.run(main())


def test_a_client_serves_many_event_loops_without_leaking_sockets() -> None:
    client = asyncio.run(aio.connect())
    before = len(os.listdir("/dev/fd"))
    for _ in range(50):
        assert asyncio.run(client.exists("/"))
    asyncio.run(client.close())
    gc.collect()
    assert len(os.listdir("/dev/fd")) <= before
