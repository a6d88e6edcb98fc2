"""Clients keep their sessions while their tokens are renewed."""

from queue import SimpleQueue

import grpc
import pytest
from kazoo.client import KazooClient
from kazoo.exceptions import AuthFailedError, NoAuthError

from quorate.v1 import session_pb2, session_pb2_grpc
from support.command_line import Quorate, replace
from support.polling import eventually


def wait_for_expiry(cluster, token):
    """Returns once the member has ended a session's connection for this token, and so has checked all others."""
    with Quorate(cluster.endpoints, token).holding("/apps/shop/witness") as witness:
        assert witness.wait(60) == 6


@pytest.fixture
def kazoo(cluster):
    client = KazooClient(
        cluster.addresses("zookeeper")[0], timeout=10, connection_retry={"max_tries": -1, "max_delay": 0.2}
    )
    client.start()
    yield client
    client.stop()
    client.close()


def test_a_lock_and_a_session_outlive_their_first_token_and_its_key(issuer, cluster, tmp_path):
    first, file, frames = issuer.token(ttl=8), tmp_path / "token", SimpleQueue()
    replace(file, first)
    with (
        Quorate(cluster.endpoints, f"@{file}").holding("/apps/shop/lock") as holder,
        grpc.insecure_channel(cluster.endpoints[0]) as channel,
    ):
        metadata = [("authorization", f"Bearer {first}")]
        responses = session_pb2_grpc.SessionStub(channel).Open(iter(frames.get, None), metadata=metadata, timeout=90)

        def call(**frame):
            frames.put(session_pb2.ClientFrame(**frame))
            return str(next(responses))

        call(connect={"timeout_ms": 40_000})
        issuer.rotate()
        replace(file, issuer.token())
        call(requests=[{"xid": 1, "auth": {"scheme": "token", "credential": issuer.token().encode()}}])
        wait_for_expiry(cluster, issuer.token(ttl=8))
        assert "sso:shop:web" in call(requests=[{"xid": 2, "who_am_i": {}}])
        with pytest.raises(grpc.RpcError, match="INVALID_ARGUMENT"):
            call(requests=[{"xid": 3, "write_number": 2, "delete": {"path": "/apps/shop/x"}}])
        frames.put(None)
    assert holder.returncode == 0


def test_kazoo_keeps_its_session_through_100_renewals_and_their_replay(issuer, cluster, kazoo):
    states = []
    kazoo.add_listener(states.append)
    cluster.superuser("team", "create", "pay", "jwt-group:sso:pay")
    for _ in range(100):
        kazoo.add_auth("token", issuer.token(ttl=5, groups=["pay"]))
    kazoo.create("/apps/shop/lock", ephemeral=True)
    kazoo.get("/apps/pay")
    older, newer = issuer.token(ttl=5), issuer.token()
    kazoo.add_auth("token", newer)
    kazoo.add_auth("token", older)
    with pytest.raises(NoAuthError):
        kazoo.get("/apps/pay")
    wait_for_expiry(cluster, older)
    assert kazoo.exists("/apps/shop/lock") and states == []

    cluster.kill(0)
    cluster.start(0)
    eventually(lambda: states, ["SUSPENDED", "CONNECTED"])
    assert kazoo.exists("/apps/shop/lock").ephemeralOwner == kazoo.client_id[0]
    with pytest.raises(AuthFailedError):
        kazoo.add_auth("token", older)


def test_kazoo_fails_to_authenticate_when_its_only_token_expires(issuer, kazoo, caplog):
    kazoo.add_auth("token", issuer.token(ttl=3))
    eventually(lambda: "AUTH_FAILED" in caplog.text)


@pytest.mark.parametrize("mistake", ["placeholder", "truncated", "truncated JWT", "another audience"])
def test_kazoo_learns_of_a_wrong_token_at_once(issuer, cluster, kazoo, mistake):
    tokens = {
        "placeholder": "CHANGE_ME",
        "truncated": cluster.superuser.run("token", "create", "shop").strip()[:-1],
        "truncated JWT": issuer.token()[:-4],
        "another audience": issuer.token(aud=["another"]),
    }
    with pytest.raises(AuthFailedError):
        kazoo.add_auth("token", tokens[mistake])


@pytest.mark.parametrize("kind", ["JWT", "stored token"])
def test_kazoo_outlives_its_session_although_it_replays_an_expired_token(issuer, cluster, kazoo, kind):
    def token(ttl):
        if kind == "JWT":
            return issuer.token(ttl=ttl)
        return cluster.superuser.run("token", "create", "shop", f"--ttl={ttl}s").strip()

    cluster.superuser("role", "grant", "shop", "token:shop")
    expired = token(1)
    eventually(lambda: Quorate(cluster.endpoints, f"token:{expired}").attempt("auth").returncode, 6)
    kazoo.add_auth("token", token(600))
    # kazoo replays every credential that it has ever had.
    kazoo.auth_data.add(("token", expired))
    assert kazoo.exists("/apps/shop")
    states = []
    kazoo.add_listener(states.append)
    cluster.superuser("session", "close", hex(kazoo.client_id[0]))
    eventually(lambda: states[-2:], ["LOST", "CONNECTED"])
    assert kazoo.create("/apps/shop/again", ephemeral=True)
