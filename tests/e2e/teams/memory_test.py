"""No kind of request on a session's stream makes a member outgrow `client_memory_mb` and its stated margin."""

import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import grpc
import pytest

from quorate.v1 import session_pb2, session_pb2_grpc
from support.polling import eventually

from .shared import Host, Shared, Stream

# `client_memory_mb` of a `Shared` cluster, and the margin in semantics.md.
GROWTH_MAX_MIB = 64 + 64
# What each flood tries to send.
FLOOD_BYTES = 256 << 20
FLOOD_SECONDS = 5
BIG = "/apps/shop/big"
LONG = "/apps/shop/" + "x" * 4000
VALUE = bytes(4000)
ACL = {"entries": [{"permissions": 31, "scheme": "world", "id": "anyone"}]}
WATCH = {"path": LONG, "kind": "WATCH_KIND_PERSISTENT"}
RELEASED = [{"shard": 0, "token": token} for token in range(1, 20_000)]


def registration(number):
    instance = {"id": f"i{number}", "address": "127.0.0.1", "ports": {"http": 1}, "generation": 1}
    return {"namespace": "shop", "service": "web", "instance": instance, "shard_count": 1, "released": RELEASED}


# Each maps a request's number to its operation.
WRITES = {
    "create": lambda n: {"path": f"{LONG}{n}", "data": VALUE, "acl": ACL},
    "delete": lambda _: {"path": LONG},
    "delete_recursive": lambda _: {"path": LONG},
    "set_data": lambda _: {"path": LONG, "data": VALUE},
    "set_acl": lambda _: {"path": LONG, "acl": ACL},
    "multi": lambda _: {"operations": [{"check": {"path": LONG}}]},
    "close_session": lambda _: {},
}
OTHERS = {
    "get": lambda _: {"path": BIG},
    "exists": lambda n: {"path": f"{LONG}{n}", "watch_id": n},
    "get_acl": lambda _: {"path": LONG},
    "list": lambda _: {"path": "/apps/shop", "with_data": True},
    "ephemerals": lambda _: {"prefix": LONG},
    "count_descendants": lambda _: {"path": LONG},
    "multi_read": lambda _: {"reads": [{"get": {"path": BIG}}] * 4},
    "multi_read of many parts": lambda _: {"reads": [{"get": {"path": LONG[:200]}}] * 1000},
    "who_am_i": lambda _: {},
    "sync": lambda _: {"path": LONG},
    "read_sessions": lambda _: {},
    "add_watch": lambda n: {**WATCH, "id": n, "path": f"{LONG}{n}"},
    "remove_watch": lambda _: WATCH,
    "check_watch": lambda _: WATCH,
    "auth": lambda n: {"scheme": "digest", "credential": b"user%d:password" % n},
    "claim": lambda _: {"lock": {"path": LONG}},
    "claim that has lost its node": lambda _: {"lock": {"path": LONG}, "resent": True, "path": LONG, "token": 1},
    "claim of a node": lambda n: {"node": {"path": f"{LONG}{n}", "data": VALUE, "acl": ACL, "mode": "CREATE_MODE_EPHEMERAL"}},
    "claim with a long report": lambda n: {"instance": registration(n)},
}
KINDS = [*WRITES, *OTHERS]


def test_every_kind_of_request_is_flooded():
    fields = session_pb2.Request.DESCRIPTOR.oneofs_by_name["operation"].fields
    assert {kind.split()[0] for kind in KINDS} == {field.name for field in fields}


def request(kind, number):
    if kind in WRITES:
        return {"write_number": number, kind: WRITES[kind](number)}
    return {"xid": number, kind.split()[0]: OTHERS[kind](number)}


def flood(host, kind, credentials, reads):
    """Sends requests for some seconds, or until the member ends the stream. The stream stays open."""
    end = time.monotonic() + FLOOD_SECONDS
    finished, closing = threading.Event(), threading.Event()
    host.callback(closing.set)

    def frames():
        yield session_pb2.ClientFrame(connect={"timeout_ms": 40_000, "credentials": credentials, "with_claims": True})
        number, sent = 1, 0
        while sent < FLOOD_BYTES and time.monotonic() < end:
            frame = session_pb2.ClientFrame(requests=[request(kind, number)])
            while len(frame.requests) < 50 and frame.ByteSize() < 100_000:
                frame.requests.add(**request(kind, number + len(frame.requests)))
            number += len(frame.requests)
            sent += frame.ByteSize()
            yield frame
        finished.set()
        closing.wait()

    def read():
        with suppress(grpc.RpcError):
            for _ in call:
                pass

    call = session_pb2_grpc.SessionStub(host.new_channel()).Open(frames())
    assert host.first_of(call).HasField("connected")
    if reads:
        threading.Thread(target=read, daemon=True).start()
    finished.wait(FLOOD_SECONDS)


def memory_mib(cluster, field):
    status = Path(f"/proc/{cluster.processes[0].pid}/status").read_text()
    return int(re.search(rf"{field}:\s*(\d+)", status)[1]) >> 10


@pytest.mark.parametrize("reads", [False, True], ids=["unread", "read"])
@pytest.mark.parametrize("has_rights", [False, True], ids=["anonymous", "team"])
@pytest.mark.parametrize(
    "kinds",
    [
        pytest.param(["claim that has lost its node", "claim with a long report", "get"], id="usual"),
        *(pytest.param([kind], id=kind.replace(" ", "-"), marks=pytest.mark.slow) for kind in KINDS),
    ],
)
def test_a_flood_stays_within_the_budget(stack, kinds, has_rights, reads):
    cluster = stack.enter_context(Shared(1))
    # The nodes themselves are the replicated state, which has a budget of its own.
    host = stack.enter_context(Host(cluster.team("shop", "--bytes=2MiB"), 2))
    host.kazoo.create(BIG, bytes(200_000))
    before = memory_mib(cluster, "VmRSS")
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda kind: flood(host, kind, host.credentials if has_rights else [], reads), kinds))
    assert memory_mib(cluster, "VmHWM") - before <= GROWTH_MAX_MIB
    cluster.team("pay").run("lock", "/apps/pay/lock", "--", "true")


def test_claims_count_against_their_team(stack):
    cluster = stack.enter_context(Shared(1))
    stream = Stream(stack.enter_context(Host(cluster.team("shop"), 2)), with_claims=True)
    for xid in range(1, 11):
        stream.send(requests=[{"xid": xid, "claim": {"instance": registration(xid)}}])
    eventually(lambda: cluster.admin.usage()["shop", "queue_bytes"] > 10 * 16 * len(RELEASED))


def test_a_client_at_its_limit_of_claims_still_gets_large_responses(stack):
    cluster = stack.enter_context(Shared(1))
    host = stack.enter_context(Host(cluster.team("shop"), 2))
    host.kazoo.create(BIG, bytes(200_000))

    def claim_locks(stream, first):
        """Returns the errors of 16 claims, which is as many as a stream may always have."""
        xids = range(first, first + 16)
        stream.send(requests=[{"xid": xid, "claim": {"lock": {"path": LONG}}} for xid in xids])
        errors = {}
        while not errors.keys() >= set(xids):
            notice = next(stream.notices)
            errors[notice.xid] = notice.error.detail
        return "".join(errors.values())

    stream = Stream(host, with_claims=True)
    assert any("client_memory_mb" in claim_locks(stream, first) for first in range(1, 2000, 16))
    assert not claim_locks(Stream(host, with_claims=True), 1)
    reader = Stream(host)
    reader.send(requests=[{"xid": 1, "get": {"path": BIG}}])
    assert not next(reader.replies).HasField("error")


def test_a_slow_reader_costs_its_team_no_lock(stack):
    cluster = stack.enter_context(Shared(1))
    shop = cluster.team("shop")
    host = stack.enter_context(Host(shop, 2))
    holder = Stream(host, with_claims=True)
    for number in range(30):
        host.kazoo.create(f"{BIG}{number}", bytes(900_000))
        reads = [{"xid": xid, "get": {"path": f"{BIG}{number}"}} for xid in range(1, 50)]
        Stream(stack.enter_context(Host(shop, 2))).send(requests=reads)
    # Beyond this, the member rejects the team's large responses.
    eventually(lambda: cluster.admin.usage()["shop", "queue_bytes"] > 20 << 20)
    for xid in range(1, 21):
        holder.send(requests=[{"xid": xid, "claim": {"lock": {"path": f"/apps/shop/lock{xid}"}}}])
        assert next(holder.notices).state == session_pb2.Notice.STATE_HELD
