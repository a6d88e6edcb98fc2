"""The recipes besides the exclusive lock, and configuration values."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest
from scripts import cli

import quorate
from quorate import Client, WaitTimeoutError, aio
from support.cluster import Cluster
from support.polling import TIMEOUT


def test_readers_share_a_lock_and_exclude_writers(client: Client) -> None:
    with client.read_lock("/l"), client.read_lock("/l", timeout=0) as second:
        guarded = client.transaction().guard_created(second.node, second.token)
        guarded.commit()
        for timeout in (0, 0.05):
            pytest.raises(WaitTimeoutError, client.write_lock, "/l", timeout=timeout)
    with client.write_lock("/l", timeout=TIMEOUT):
        pytest.raises(WaitTimeoutError, client.read_lock, "/l", timeout=0)
        pytest.raises(quorate.GuardFailedError, guarded.commit)


def test_a_semaphore_admits_its_permits_and_reports_a_loss(client: Client) -> None:
    with client.semaphore("/s", 2):
        permit = client.semaphore("/s", 2, timeout=0)
        pytest.raises(WaitTimeoutError, client.semaphore, "/s", 2, timeout=0)
        for permits in (1, 3):
            with pytest.raises(quorate.BadArgumentsError, match="holders use 2"):
                client.semaphore("/s", permits)
        client.delete(permit.node)
        assert permit.wait_lost(TIMEOUT)
        client.semaphore("/s", 2, timeout=0).release()
    pytest.raises(quorate.BadArgumentsError, client.semaphore, "/s", -1).match("permits")


def test_barriers_hold_tasks_back(name: str) -> None:
    steps = []

    async def participate(client: aio.Client) -> None:
        await client.barrier("/gate").wait()
        steps.append("arrived")
        async with client.double_barrier("/round", 3):
            steps.append("entered")
        steps.append("left")

    async def main() -> None:
        async with aio.connect(chroot=f"/{name}") as client:
            gate = client.barrier("/gate")
            await gate.wait(0)
            assert await gate.close()
            tasks = asyncio.gather(*(participate(client) for _ in range(3)))
            for wait in (gate.wait(0), gate.wait(0.05), client.double_barrier("/alone", 2, timeout=0.05)):
                with pytest.raises(WaitTimeoutError):
                    await wait
            assert not steps and await gate.open()
            await tasks

    asyncio.run(asyncio.wait_for(main(), TIMEOUT))
    assert steps == ["arrived"] * 3 + ["entered"] * 3 + ["left"] * 3


def test_each_item_is_counted_once_however_short_the_timeout(client: Client) -> None:
    queue, counter = client.queue("/q"), client.counter("/c")
    tokens = [queue.put(b"%d" % number) for number in range(10)]
    assert queue.peek().token == tokens[0]
    with ThreadPoolExecutor(3) as pool:
        list(pool.map(lambda _: counter.add(int(queue.take(1e-6).data)), tokens))
    assert counter.value() == 45
    pytest.raises(WaitTimeoutError, queue.take, 0)


def test_a_group_lists_its_members_and_their_data(client: Client) -> None:
    group = client.group("/g")
    with group.join(b"a"), group.watch() as changes:
        with group.join(b"b") as second:
            second.set(b"c")
            assert changes.next(TIMEOUT)[1] == group.members()[1] == quorate.Member(second.node, b"c", second.token)
        assert [member.data for member in changes.next(TIMEOUT)] == [b"a"]


def test_a_value_shares_its_history_with_the_command_line_tool(client: Client, name: str) -> None:
    config = client.config(name)
    with config.watch() as revisions:
        assert (revisions.next(TIMEOUT), config.history(), config.put(b"good", revision=0)) == (None, [], 1)
        cli(f"config put {name} bad")
        pytest.raises(quorate.BadVersionError, config.put, b"late", revision=1)
        assert (config.rollback(1), cli(f"config get {name} --raw")) == (3, "good")
        assert revisions.next(TIMEOUT) == config.get() == config.history()[-1]
    with ThreadPoolExecutor(2) as pool:
        assert sorted(pool.map(config.put, [b""] * 30)) == list(range(4, 34))
    assert [each.number for each in config.history()] == list(range(2, 34))
    pytest.raises(quorate.NoNodeError, config.rollback, 1).match("no revision 1")
    pytest.raises(quorate.BadArgumentsError, client.config, "a/b")


def test_a_write_quota_lets_a_session_delete_only_its_own_ephemeral_nodes(client: Client, name: str) -> None:
    own = [client.create(f"/own-{number}", ephemeral=True) for number in range(20)]
    locks = [client.lock(f"/l-{number}") for number in range(5)]
    cli(f"quota set /{name} --writes 1")
    with quorate.connect(chroot=f"/{name}") as other, pytest.raises(quorate.OverloadedError):
        while own:
            other.delete(own.pop())
    for path in own:
        client.delete(path)
    guarded = locks.pop()
    client.transaction().guard_created(guarded.node, guarded.token).delete(guarded.node).commit()
    for lock in locks:
        lock.release()
        assert not client.exists(lock.node)


def test_a_leader_s_job_fails_if_it_loses_another_lock(client: Client) -> None:
    def job(_: quorate.Leadership) -> None:
        with client.lock("/other") as lock:
            client.delete(lock.node)
            assert lock.wait_lost(TIMEOUT)

    pytest.raises(quorate.LockLostError, client.lead, "/leader", job)


@pytest.mark.parametrize("by_role", [False, True])
def test_a_consumer_needs_the_right_to_acknowledge(cluster: Cluster, client: Client, name: str, by_role: bool) -> None:
    client.create("/jobs", acl=[quorate.Acl("world", "anyone", "cdrwa" if by_role else "cr")])
    if by_role:
        cluster.superuser.run("role", "grant", name, "ip:127.0.0.1")
        cluster.superuser.run("role", "allow", name, "crw", f"/{name}/jobs")
    client.queue("/jobs").put(b"job")
    pytest.raises(quorate.NoAuthError, client.queue("/jobs").receive, TIMEOUT)


def test_a_waiting_consumer_gets_an_item_that_an_earlier_one_may_not_read(cluster: Cluster, name: str) -> None:
    async def main() -> None:
        member = cluster.endpoints[0]
        async with aio.connect(member) as other, aio.connect(member, auth="digest:ann:secret") as ann:
            await other.ensure_path(f"/{name}")
            waiting = []
            for queue in other.queue(f"/{name}"), ann.queue(f"/{name}"):
                waiting.append(asyncio.ensure_future(queue.receive()))
                with pytest.raises(WaitTimeoutError):
                    await queue.receive(0.1)
            await ann.create(f"/{name}/item-", b"secret", sequential=True, acl=[quorate.Acl("auth", "", "cdrwa")])
            assert (await waiting[1]).data == b"secret"
            waiting[0].cancel()

    asyncio.run(asyncio.wait_for(main(), TIMEOUT))
