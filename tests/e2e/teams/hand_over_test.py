"""A right counts when a lock, a shard or a value is handed over, whenever it was withdrawn."""

import json

import pytest

from quorate.v1 import common_pb2, session_pb2
from support.polling import eventually

from .shared import Host, Shared, Stream

Notice = session_pb2.Notice
NO_AUTH = common_pb2.ERROR_KIND_NO_AUTH
LOCK = "/apps/shop/lock"
SHARDS = "/quorate/registry/shop/web/shards"
CLOSED = "token:ann:cdrwa"
# Each withdraws bob's right to the node that guards something.
WITHDRAWALS = {
    "role": lambda cluster, _: cluster.admin.run("role", "revoke", "shop", "token:bob"),
    "acl": lambda cluster, node: cluster.root.run("acl", "set", node, CLOSED),
}
withdrawals = pytest.mark.parametrize("withdraw", WITHDRAWALS.values(), ids=WITHDRAWALS)


@pytest.fixture
def cluster(stack):
    return stack.enter_context(Shared(1))


@pytest.fixture
def owner(cluster, stack):
    team = cluster.team("shop")
    team.run("create", LOCK)
    return stack.enter_context(Host(team, 2))


@pytest.fixture
def bob(cluster, owner, stack):
    user = cluster.user("bob")
    cluster.admin.run("role", "grant", "shop", "token:bob")
    return stack.enter_context(Host(user, 3))


def claim(host, earlier=None, **fields):
    stream = Stream(host, earlier, with_claims=True)
    stream.send(requests=[{"xid": 1, "claim": fields}])
    return stream


def states_until_end(stream):
    """Returns the states of a claim's further notices, and the kind of its last error."""
    states = []
    for notice in stream.notices:
        states.append(notice.state)
        if notice.state == Notice.STATE_ENDED:
            return states, notice.error.kind
    raise AssertionError(f"the stream has ended after {states}")


def queue_behind_owner(owner, bob):
    holder = claim(owner, lock={"path": LOCK})
    assert next(holder.notices).state == Notice.STATE_HELD
    waiter = claim(bob, lock={"path": LOCK})
    waiting = next(waiter.notices)
    assert waiting.state == Notice.STATE_WAITING
    return holder, waiter, waiting


@withdrawals
def test_a_claim_without_the_right_is_rejected(cluster, bob, withdraw):
    withdraw(cluster, LOCK)
    assert states_until_end(claim(bob, lock={"path": LOCK})) == ([Notice.STATE_ENDED], NO_AUTH)


@pytest.mark.parametrize(
    "withdraw",
    [*WITHDRAWALS.values(), lambda cluster, node: cluster.root.run("acl", "set", node, CLOSED, "token:bob:r")],
    ids=[*WITHDRAWALS, "only-create"],
)
def test_a_denied_waiter_leaves_the_queue_at_its_turn(cluster, owner, bob, withdraw):
    holder, waiter, _ = queue_behind_owner(owner, bob)
    withdraw(cluster, LOCK)
    holder.send(requests=[{"xid": 1, "claim": {"lock": {"path": LOCK}, "intent": "INTENT_RELEASE"}}])
    states, error = states_until_end(waiter)
    assert (Notice.STATE_HELD in states, error) == (False, NO_AUTH)
    assert cluster.root.run("ls", LOCK) == ""
    # The member has deleted both nodes, although their clients had no right to.
    entries = [json.loads(line) for line in (cluster.directory / "audit-1.json").read_text().splitlines()]
    assert not [entry for entry in entries if {"super", "token:bob"} <= set(entry.get("who", []))]


def test_a_waiter_whose_turn_came_while_it_was_away_waits_for_its_right(cluster, owner, bob):
    _, waiter, waiting = queue_behind_owner(owner, bob)
    waiter.call.cancel()
    cluster.admin.run("role", "revoke", "shop", "token:bob")
    cluster.admin.run("session", "close", "--identity=token:shop")
    resumed = claim(bob, waiter, lock={"path": LOCK}, resent=True, path=waiting.path, token=waiting.token)
    notice = next(resumed.notices)
    assert (notice.state, notice.error.kind) == (Notice.STATE_WAITING, NO_AUTH)
    cluster.admin.run("role", "grant", "shop", "token:bob")
    assert next(resumed.notices).state == Notice.STATE_HELD


@withdrawals
def test_a_holder_is_warned_of_its_withdrawn_right(cluster, bob, withdraw):
    holder = claim(bob, lock={"path": LOCK})
    assert not next(holder.notices).HasField("error")
    withdraw(cluster, LOCK)
    notice = next(holder.notices)
    assert (notice.state, notice.error.kind) == (Notice.STATE_HELD, NO_AUTH)


@withdrawals
def test_a_denied_instance_gets_no_further_shard(cluster, owner, bob, withdraw):
    def registration(host, **report):
        instance = {"id": host.team, "address": "127.0.0.1", "ports": {"http": 1}, "generation": 1}
        return {"namespace": "shop", "service": "web", "instance": instance, "shard_count": 1, **report}

    holder = claim(owner, instance=registration(owner))
    shards = eventually(lambda: next(holder.notices).shards)
    waiter = claim(bob, instance=registration(bob))
    next(waiter.notices)
    # The holder never releases its shard, so the other instance stays in that shard's queue.
    leaving = {"instance": registration(owner, confirmed=shards), "intent": "INTENT_LEAVE"}
    holder.send(requests=[{"xid": 1, "claim": leaving}])
    eventually(lambda: len(cluster.root.run("ls", f"{SHARDS}/0").split()), 2)
    withdraw(cluster, SHARDS)
    cluster.admin.run("session", "close", "--identity=token:shop")
    # A deregistration ends a claim only once it lists no shards.
    cluster.root.run("service", "deregister", "shop/web", "bob")
    for notice in waiter.notices:
        assert not notice.shards
        if notice.state == Notice.STATE_ENDED:
            return
    raise AssertionError("the stream has ended before the claim")


def test_a_past_value_needs_the_right_of_its_time_and_of_today(cluster, bob):
    cluster.root.run("create", "/apps/shop/locked", "locked-later")
    cluster.root.run("acl", "set", "/apps/shop/locked", CLOSED)
    cluster.root.run("create", "/apps/shop/opened", "opened-later", "--acl", CLOSED)
    cluster.root.run("acl", "set", "/apps/shop/opened", "world:anyone:r")
    cluster.root.run("create", "/apps/shop/open", "always-open")
    stream = Stream(bob)
    watch = {"id": 1, "path": "/apps/shop", "kind": "WATCH_KIND_RECURSIVE", "with_value": True, "since": {"zxid": 1}}
    stream.send(requests=[{"xid": 1, "add_watch": watch}])
    replayed = ""
    for message in stream.messages:
        if message.HasField("reply"):
            break
        replayed += message.event.value.data.decode()
    history = bob.user.attempt("history", "/apps/shop", "--recursive")
    assert history.returncode == 6, history
    for shown in replayed, history.stdout:
        assert [value for value in ("locked-later", "opened-later", "always-open") if value in shown] == ["always-open"]
