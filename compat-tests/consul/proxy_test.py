"""Tests locks through the shipped HAProxy configuration while a member is frozen. `slow_` selects the slow tests."""

import json
import os
import signal
import subprocess
from collections.abc import Iterator, Sequence
from concurrent import futures
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from fixtures import POOL, TIMEOUT, Api, Quorate, run_tests, wait_for
from ports import free_port
from programs import Program

WORK = Path(os.environ["WORK"])
CONFIGURATION = Path(__file__).resolve().parents[2] / "deploy/consul/haproxy.cfg"
os.environ["CHECKPOINT_DISABLE"] = "1"


def proxy(stack: ExitStack, members: Sequence[Api]) -> Api:
    port = free_port()
    variables = [f"MEMBER_{number}=127.0.0.1:{api.port}" for number, api in enumerate(members, 1)]
    command = ["env", f"LISTEN=127.0.0.1:{port}", *variables, "haproxy", "-db", "-f", CONFIGURATION]
    stack.enter_context(Program(f"proxy-{port}", command, port, WORK))
    return Api(port)


@contextmanager
def frozen(cluster: Quorate, index: int) -> Iterator[None]:
    """Makes a member silent without closing its connections, as a power cut does."""
    cluster.processes[index].send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        cluster.processes[index].send_signal(signal.SIGCONT)


def hold(stack: ExitStack, api: Api, key: str, name: str) -> subprocess.Popen:
    """Runs `consul lock`, whose command holds a file lock. It creates the file `name`, or else KEY.twice."""
    script = f"exec 9>>{key}.lock; flock --nonblock 9 || exec touch {key}.twice; touch {name}; exec sleep 600"
    command = [os.environ["CONSUL"], "lock", f"-http-addr=127.0.0.1:{api.port}", key, script]
    process = subprocess.Popen(command, cwd=WORK, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    def stop() -> None:
        process.terminate()
        with suppress(subprocess.TimeoutExpired):
            process.wait(10)
        process.kill()
        process.wait()

    stack.callback(stop)
    return process


def test_a_holder_learns_of_a_silent_member_before_its_session_ends(cluster: Quorate) -> None:
    leader = cluster.leader()
    victim, direct = (leader + 1) % 3, cluster.apis[leader]
    with ExitStack() as stack:
        cut_off, connected = proxy(stack, [cluster.apis[victim]]), proxy(stack, cluster.apis)
        holder = hold(stack, cut_off, "early", "early-first")
        wait_for(True, (WORK / "early-first").exists)
        key = direct.get("kv/early/.lock")
        # The proxy gives each member one of these queries.
        queries = [POOL.submit(connected.get, f"kv/early/.lock?index={key.index}&wait=50s") for _ in range(3)]
        assert not futures.wait(queries, timeout=1).done
        with frozen(cluster, victim):
            holder.wait(TIMEOUT)
            assert direct.get("kv/early/.lock").json() == key.json(), "the session has ended first"
            ended = futures.wait(queries, TIMEOUT, futures.FIRST_COMPLETED).done
            assert [isinstance(query.exception(), ConnectionError) for query in ended] == [True]
            connected.put(f"session/destroy/{key.json()[0]['Session']}")
            assert [query.result(TIMEOUT).status for query in queries if query not in ended] == [200, 200]


def slow_consul_lock_runs_one_command(cluster: Quorate) -> None:
    victim = (cluster.leader() + 1) % 3
    with ExitStack() as stack:
        hold(stack, proxy(stack, [cluster.apis[victim]]), "job", "job-first")
        wait_for(True, (WORK / "job-first").exists)
        hold(stack, proxy(stack, [api for api in cluster.apis if api != cluster.apis[victim]]), "job", "job-second")
        with frozen(cluster, victim):
            wait_for(True, lambda: (WORK / "job-second").exists() or (WORK / "job.twice").exists(), 2 * TIMEOUT)
        assert not (WORK / "job.twice").exists()


def slow_vault_has_one_active_instance(cluster: Quorate) -> None:
    """The first Vault reaches only the member that freezes, which is its worst case. The second reaches all."""
    victim = (cluster.leader() + 1) % 3

    def start(stack: ExitStack, members: Sequence[Api]) -> Api:
        port, peer = free_port(), f"127.0.0.1:{free_port()}"
        settings = {"storage": {"consul": {"address": f"127.0.0.1:{proxy(stack, members).port}"}}, "disable_mlock": True}
        settings["listener"] = {"tcp": {"address": f"127.0.0.1:{port}", "cluster_address": peer, "tls_disable": True}}
        settings |= {"api_addr": f"http://127.0.0.1:{port}", "cluster_addr": f"https://{peer}"}
        (WORK / f"vault-{port}.json").write_text(json.dumps(settings))
        stack.enter_context(Program(f"vault-{port}", ["vault", "server", "-config", f"vault-{port}.json"], port, WORK))
        return Api(port)

    with ExitStack() as stack:
        first, second = start(stack, [cluster.apis[victim]]), start(stack, cluster.apis)
        keys = first.call("PUT", "sys/init", {"secret_shares": 1, "secret_threshold": 1}).json()
        for vault, health in ((first, 200), (second, 429)):
            vault.put("sys/unseal", {"key": keys["keys"][0]})
            wait_for(health, lambda vault=vault: vault.get("sys/health").status)

        def has_failed_over() -> bool:
            active = [vault.get("sys/health").status == 200 for vault in (second, first)]
            assert not all(active), "both instances are active"
            return active[0]

        with frozen(cluster, victim):
            wait_for(True, has_failed_over, 3 * TIMEOUT)
        wait_for(429, lambda: first.get("sys/health").status)
        assert has_failed_over()


def slow_a_lock_outlasts_an_election(cluster: Quorate) -> None:
    leader = cluster.leader()
    followers = [api for api in cluster.apis if api != cluster.apis[leader]]
    with ExitStack() as stack:
        api = proxy(stack, followers)
        holder = hold(stack, api, "kept", "kept-first")
        wait_for(True, (WORK / "kept-first").exists)
        key = api.get("kv/kept/.lock").json()
        cluster.kill(leader)
        # Longer than the proxy takes to give up on a member.
        with suppress(subprocess.TimeoutExpired):
            holder.wait(12)
        assert holder.poll() is None and api.get("kv/kept/.lock").json() == key
    cluster.start(leader)


with Quorate(3) as three:
    run_tests(globals(), three)
