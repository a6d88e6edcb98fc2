"""Locks and elections, and how a holder learns of a loss."""

import logging
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from scripts import line, script

import quorate
from quorate import Client, LockLostError
from support.cluster import Cluster, frozen
from support.polling import TIMEOUT, eventually


def test_a_lock_excludes_others_and_fences_its_former_holder(client: Client) -> None:
    with client.lock("/l", timeout=0) as first:
        for timeout in (0, 0.1):
            pytest.raises(quorate.WaitTimeoutError, client.lock, "/l", timeout=timeout)
        assert not first.wait_lost(0.01)
    with client.lock("/l", timeout=TIMEOUT) as second:
        assert (first.held, second.held, second.token > first.token) == (False, True, True)
        pytest.raises(quorate.GuardFailedError, client.transaction().guard_lock("/l", first.token).commit)
    with pytest.raises(LockLostError), first:
        pytest.fail("the block runs without the lock")


def test_leaving_the_block_of_a_lost_lock_raises(client: Client) -> None:
    with pytest.raises(LockLostError, match="deleted"), client.lock("/l") as lock:
        client.delete("/l", recursive=True)
        observed = lock.wait_lost(TIMEOUT), lock.held
    assert observed == (True, False)
    with pytest.raises(KeyboardInterrupt), client.lock("/l"):
        client.delete("/l", recursive=True)
        raise KeyboardInterrupt
    with pytest.raises(LockLostError, match="closed"), client.lock("/l"):
        client.close()


def test_a_forgotten_lock_is_released_with_a_warning(client: Client, caplog: pytest.LogCaptureFixture) -> None:
    client.lock("/l")
    eventually(lambda: not client.children("/l") and "garbage-collected" in caplog.text)
    assert caplog.record_tuples[0][:2] == ("quorate", logging.WARNING)


def test_observers_see_the_leader_and_its_value(client: Client) -> None:
    with client.watch_leader("/e") as leaders:
        assert leaders.next(TIMEOUT) is None
        with client.campaign("/e", b"a") as leadership:
            assert leaders.next(TIMEOUT) == quorate.Leader(b"a", leadership.token)
            leadership.proclaim(b"b")
            assert leaders.next(TIMEOUT) == client.leader("/e") == quorate.Leader(b"b", leadership.token)
        assert leaders.next(TIMEOUT) is None


def test_a_lock_survives_a_c_call_that_holds_the_gil(name: str) -> None:
    with script(f"""
        import ctypes
        with quorate.connect(session_timeout=4) as client, client.lock("/{name}") as lock:
            ctypes.PyDLL(None).sleep(15)  # PyDLL does not release the GIL
            client.transaction().guard_lock(lock.path, lock.token).commit()
            print(client.session_timeout, lock.held)
    """) as holder:
        assert line(holder) == "4.0 True"


def test_a_holder_whose_member_is_frozen_learns_first(cluster: Cluster, name: str) -> None:
    with (
        quorate.connect(cluster.endpoints[0], session_timeout=4) as holder,
        quorate.connect(cluster.endpoints[1:], session_timeout=40) as other,
        ThreadPoolExecutor() as pool,
    ):
        lock = holder.lock(f"/{name}")
        learned = pool.submit(lambda: (lock.wait_lost(TIMEOUT), time.monotonic()))
        with frozen(cluster.processes[0]), other.lock(f"/{name}", timeout=TIMEOUT):
            assert learned.done() and learned.result()[0] and not lock.held
            print(f"the holder learned {time.monotonic() - learned.result()[1]:.2f} s earlier")
        pytest.raises(LockLostError, lock.release)


def test_an_outage_loses_locks_but_not_watches_or_services(cluster: Cluster, name: str) -> None:
    with quorate.connect(session_timeout=4, chroot=f"/{name}") as client:
        registration, service = client.register(name, "a", "127.0.0.1", 1), client.follow(name)
        lock, watch, cache = client.lock("/l"), client.watch("/w"), client.tree_cache("/")
        with frozen(*cluster.processes):
            assert lock.wait_lost(TIMEOUT)
            pytest.raises(LockLostError, lock.release)
            eventually(lambda: cache.stale and service.stale)
            assert service.locate("key") and not service.may_own("a", "key")
        eventually(lambda: registration.state == "registered" and service.may_own("a", "key"))
        client.create("/w")
        assert watch.next(timeout=TIMEOUT).path == "/w"
        eventually(lambda: cache.get("/w"))
        with client.lock("/l", timeout=TIMEOUT) as again:
            assert again.token > lock.token


def test_a_paused_holder_knows_of_its_loss_when_it_resumes(client: Client, name: str) -> None:
    with script(f"""
        lock = quorate.connect(session_timeout=4).lock("/{name}/l")
        print(lock.held)
        os.kill(os.getpid(), signal.SIGSTOP)
        print(lock.held)
    """) as holder:
        assert line(holder) == "True"
        with client.lock("/l", timeout=TIMEOUT):
            holder.send_signal(signal.SIGCONT)
            assert line(holder) == "False"
