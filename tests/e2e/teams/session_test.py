"""The session protocol for a team's client: throttled writes, a withdrawn right, and large values."""

import os
import shutil
import time

import grpc
import pytest
from kazoo.security import make_acl

from quorate.v1 import common_pb2
from support.command_line import run
from support.polling import TIMEOUT, eventually

from .shared import Host, Shared, Stream

NODE = "/apps/shop/counter"
WRITES = 300


@pytest.fixture
def host(stack):
    team = stack.enter_context(Shared(1)).team("shop", "--writes", "2")
    team.run("create", NODE)
    return stack.enter_context(Host(team, 2))


class Writer(Stream):
    def write(self, numbers):
        self.send(requests=[{"write_number": number, "set_data": {"path": NODE}} for number in numbers])
        return self.outcomes(numbers)

    def outcomes(self, numbers):
        """Returns for each write whether it has taken effect."""
        replies = [next(self.replies) for _ in numbers]
        assert [reply.write_number for reply in replies] == list(numbers)
        assert all(reply.error.kind == common_pb2.ERROR_KIND_OVERLOADED for reply in replies if reply.HasField("error"))
        return [not reply.HasField("error") for reply in replies]


def test_a_zookeeper_clients_rejections_take_no_zxid_and_reads_keep_their_order(host):
    client = host.kazoo
    before = client.last_zxid
    calls = [(client.set_async(NODE, b""), client.exists_async(NODE)) for _ in range(WRITES)]
    version = 0
    for write, read in calls:
        stat = read.get(timeout=TIMEOUT)
        version += write.successful()
        assert stat.version == version
    assert version < WRITES / 10
    assert client.last_zxid - before < WRITES / 10


def test_a_resumed_session_gets_the_same_rejections_again(host):
    stream = Writer(host)
    outcomes = stream.write(range(1, WRITES + 1))
    assert not all(outcomes)

    def write_once():
        outcomes.extend(stream.write([len(outcomes) + 1]))
        return outcomes[-1]

    eventually(write_once)
    resumed = Writer(host, stream)
    assert resumed.connected.last_applied_write == len(outcomes)
    assert resumed.outcomes(range(1, len(outcomes) + 1)) == outcomes
    assert host.kazoo.exists(NODE).version == sum(outcomes)


def test_a_resumed_session_can_continue_after_rejections_that_the_log_has_not_seen(host):
    stream = Writer(host)
    outcomes = stream.write(range(1, WRITES + 1))
    resumed = Writer(host, stream, acknowledged=WRITES)

    def write_once():
        outcomes.extend(resumed.write([len(outcomes) + 1]))
        return outcomes[-1]

    eventually(write_once)
    assert host.kazoo.exists(NODE).version == sum(outcomes)


def test_a_new_stream_does_not_prolong_a_denied_claim(host):
    stream = Stream(host, with_claims=True)
    claim = {"lock": {"path": NODE}}
    stream.send(requests=[{"xid": 1, "claim": claim}])
    (held,) = next(stream.call).notices
    host.user.cluster.admin.run("role", "revoke", "shop", "token:shop")
    for denied, state in (False, held.STATE_HELD), (True, held.STATE_REVOKED):
        resumed = Stream(host, stream, with_claims=True)
        claim |= {"resent": True, "path": held.path, "token": held.token, "denied": denied}
        resumed.send(requests=[{"xid": 1, "claim": claim}])
        (notice,) = next(resumed.call).notices
        assert (notice.state, notice.error.kind) == (state, common_pb2.ERROR_KIND_NO_AUTH)


@pytest.mark.unshare("--user", "--map-root-user", "--mount")
def test_a_denied_watch_ends_a_read_only_stream_as_unavailable_so_that_its_client_reconnects(stack):
    cluster = Shared(1)
    data, ballast = cluster.directory / "1", cluster.directory / "ballast"
    run("mount", "--types=tmpfs", "--options=size=256m", "tmpfs", cluster.directory)
    host = stack.enter_context(Host(stack.enter_context(cluster).team("shop"), 2))
    host.kazoo.create(NODE)

    def read_only_stream():
        stream = Stream(host, with_claims=True)
        return stream.connected.HasField("read_only") and stream

    def is_ended_by_the_denial():
        cluster.root.run("acl", "set", NODE, "world:anyone:ra")
        with ballast.open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(data).free - (1 << 20))
        stream = eventually(read_only_stream, interval=0.5)
        stream.send(requests=[{"xid": 1, "add_watch": {"id": 1, "path": NODE, "kind": "WATCH_KIND_PERSISTENT"}}])
        assert not next(stream.replies).HasField("error")
        # This write waits for disk space. It then races with the stream's own check of whether writes work again.
        host.kazoo.set_acls_async(NODE, [make_acl("world", "anyone", admin=True)])
        ballast.unlink()
        with pytest.raises(grpc.RpcError) as ended:
            list(stream.messages)
        assert ended.value.code() == grpc.StatusCode.UNAVAILABLE
        return "lost its READ permission" in ended.value.details()

    eventually(is_ended_by_the_denial)


def test_values_that_are_outdated_by_the_time_of_the_receipt_are_not_sent(host):
    host.user.cluster.admin.run("team", "set", "shop", "--writes", "none")
    values = [bytes([number]) * 100_000 for number in range(4)]
    stream = Stream(host, whole_values=True)
    watch = {"id": 1, "path": NODE, "kind": "WATCH_KIND_PERSISTENT", "with_value": True}
    stream.send(requests=[{"xid": 1, "add_watch": watch}])
    next(stream.call)
    host.kazoo.set(NODE, values[0])
    assert next(stream.call).needs_receipt
    for value in values[1:]:
        host.kazoo.set(NODE, value)
    stream.send(receipt=True)
    assert [message.event.value.data for message in next(stream.call).messages] == [b"", b"", values[-1]]


def test_all_waiting_values_come_from_one_state_if_memory_allows(stack):
    host = stack.enter_context(Host(stack.enter_context(Shared(1, memory_mb=256)).team("shop"), 2))
    host.kazoo.create(NODE)
    paths = [f"{NODE}/{number}" for number in range(12)]
    since = {"zxid": host.kazoo.set(NODE, b"").mzxid, "ordinal": 2**32 - 1}
    for path in paths:
        host.kazoo.create(path, bytes(900_000))
    stream = Stream(host, whole_values=True)
    watch = {"id": 1, "path": NODE, "kind": "WATCH_KIND_RECURSIVE", "with_value": True, "since": since}
    stream.send(requests=[{"xid": 1, "add_watch": watch}])
    events = []
    while len(events) < len(paths):
        events += [message.event for message in next(stream.call).messages if message.HasField("event")]
        # The member has read this value before it sent the first.
        host.kazoo.set(paths[-1], b"newer")
        stream.send(receipt=True)
    assert [len(event.value.data) for event in events[: len(paths)]] == [900_000] * len(paths)


def test_a_reply_overtakes_values_that_wait_for_a_receipt(host):
    host.user.cluster.admin.run("team", "set", "shop", "--writes", "none")
    stream = Stream(host, whole_values=True)
    watch = {"id": 1, "path": NODE, "kind": "WATCH_KIND_RECURSIVE", "with_value": True}
    stream.send(requests=[{"xid": 1, "add_watch": watch}])
    next(stream.call)
    count = 30
    for number in range(count):
        host.kazoo.create(f"{NODE}/{number}", bytes(100_000))
    stream.send(requests=[{"xid": 2, "check_watch": {"path": NODE, "kind": watch["kind"]}}], heartbeat={"sequence": 1})
    stream.send(requests=[{"xid": 3, "exists": {"path": NODE}}])
    events, order = [], []
    for frame in stream.call:
        for message in frame.messages:
            if message.HasField("event"):
                events.append(message.event)
            elif message.HasField("heartbeat"):
                # A watch that resumed from there would miss nothing.
                assert message.heartbeat.delivered_through.zxid <= events[-1].position.zxid
            else:
                order.append((message.reply.xid, len(events) == count))
        if len(order) == 2:
            break
        if frame.needs_receipt:
            # This is the link's delay.
            time.sleep(0 if order else 0.3)
            stream.send(receipt=True)
    assert order == [(3, False), (2, True)]
    assert [len(event.value.data) for event in events] == [100_000] * count
