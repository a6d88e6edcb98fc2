"""The session protocol for a team's client: throttled writes, a withdrawn right, and large values."""

import queue

import pytest

from quorate.v1 import common_pb2, session_pb2, session_pb2_grpc
from support.polling import TIMEOUT, eventually

from .shared import Host, Shared

NODE = "/apps/shop/counter"
WRITES = 300


@pytest.fixture
def host(stack):
    team = stack.enter_context(Shared(1)).team("shop", "--writes", "2")
    team.run("create", NODE)
    return stack.enter_context(Host(team, 2))


class Stream:
    def __init__(self, host, earlier=None, acknowledged=0, **options):
        self.frames = queue.Queue()
        host.callback(self.frames.put, None)
        resume = earlier and {"session_id": earlier.connected.session_id, "password": earlier.connected.password}
        connect = {"timeout_ms": 40_000, "credentials": host.credentials, "resume": resume, **options}
        self.send(connect=connect, acknowledged=acknowledged)
        call = session_pb2_grpc.SessionStub(host.channel).Open(iter(self.frames.get, None), timeout=2 * TIMEOUT)
        self.connected = host.first_of(call).connected
        self.call = call
        self.replies = (message.reply for frame in call for message in frame.messages)

    def send(self, **fields):
        self.frames.put(session_pb2.ClientFrame(**fields))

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
    stream = Stream(host)
    outcomes = stream.write(range(1, WRITES + 1))
    assert not all(outcomes)

    def write_once():
        outcomes.extend(stream.write([len(outcomes) + 1]))
        return outcomes[-1]

    eventually(write_once)
    resumed = Stream(host, stream)
    assert resumed.connected.last_applied_write == len(outcomes)
    assert resumed.outcomes(range(1, len(outcomes) + 1)) == outcomes
    assert host.kazoo.exists(NODE).version == sum(outcomes)


def test_a_resumed_session_can_continue_after_rejections_that_the_log_has_not_seen(host):
    stream = Stream(host)
    outcomes = stream.write(range(1, WRITES + 1))
    resumed = Stream(host, stream, acknowledged=WRITES)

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
