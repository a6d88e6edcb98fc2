"""Takes over three-server ZooKeeper ensembles under load, and imports their files. migrate.sh runs it.

The clients' connect strings list the servers of both systems, so they move by reconnecting.
"""

import json
import os
import random
import subprocess
import tempfile
import threading
import time
from contextlib import ExitStack
from pathlib import Path

from ensemble import CLASSPATH, JAVA, Ensemble, connect, dump, fill, free_port, wait_until
from kazoo.client import KazooClient, KazooState
from kazoo.exceptions import ConnectionLoss
from ports import dev_port

TAKEOVERS = int(os.environ.get("TAKEOVERS", "2"))
NODES = int(os.environ.get("NODES", "500"))
CURATOR_JARS = ["curator-client", "curator-framework", "curator-recipes", "guava", "slf4j-nop"]
CURATOR_CLASSPATH = ":".join([CLASSPATH, *(f"/usr/share/java/{name}.jar" for name in CURATOR_JARS)])


def spawn(stack: ExitStack, command: list, log: Path) -> subprocess.Popen:
    with log.open("a") as output:
        process = stack.enter_context(subprocess.Popen(command, stdout=output, stderr=output))
    stack.callback(process.terminate)
    return process


class Cluster:
    """A Quorate cluster of three members."""

    def __init__(self, stack: ExitStack, log: Path):
        port, zookeeper_port = dev_port(3), free_port(range(3))
        spawn(stack, [os.environ["QUORATED"], "dev", f"--port={port}", f"--zookeeper-port={zookeeper_port}"], log)
        wait_until(lambda: "members run" in log.read_text(), "the cluster runs")
        self.addresses = ",".join(f"127.0.0.1:{zookeeper_port + member}" for member in range(3))
        self.command = [os.environ["QUORATE"], f"--endpoints=127.0.0.1:{port}"]

    def migrate(self, *arguments) -> dict:
        return json.loads(subprocess.check_output([*self.command, "--output=json", "migrate", *arguments]))

    def expect_failure(self, expected: str, *arguments) -> None:
        result = subprocess.run([*self.command, *arguments], capture_output=True, text=True, check=False)
        assert result.returncode != 0 and expected in result.stderr, result

    def is_following(self, epoch: int = 0) -> int | None:
        """Returns the leader's epoch if the cluster follows one after `epoch`."""
        migration = self.migrate("status")["migration"]
        is_following = migration and migration["phase"] == "following" and migration["epoch"] > epoch
        return migration["epoch"] if is_following else None


class Writer(threading.Thread):
    """Takes turns holding a lock, and creates a sequential node in each turn."""

    holder = threading.Lock()

    def __init__(self, hosts: str):
        super().__init__(daemon=True)
        self.client, self.is_running, self.failures = connect(hosts), True, []
        self.acknowledged: list[tuple[float, str, int]] = []
        self.client.add_listener(lambda state: state == KazooState.LOST and self.failures.append("session lost"))
        self.start()

    def run(self) -> None:
        lock = self.client.Lock("/load/lock")
        while self.is_running:
            lock.acquire()
            assert self.holder.acquire(blocking=False), "the lock has two holders"
            try:
                path, stat = self.client.create("/load/items/", sequence=True, include_data=True)
                self.acknowledged.append((time.monotonic(), path, stat.czxid))
            except ConnectionLoss:
                pass
            time.sleep(0.02)
            self.holder.release()
            while lock.is_acquired:
                try:
                    lock.release()
                except ConnectionLoss:
                    pass

    def finish(self) -> None:
        assert self.is_alive(), "the writer has failed"
        self.is_running = False
        self.join(60)
        assert not self.failures, self.failures


def add_nodes(client: KazooClient) -> None:
    """Creates NODES nodes of 100 bytes, in directories of 500."""
    client.create("/bulk")
    for first in range(0, NODES, 500):
        transaction = client.transaction()
        transaction.create(f"/bulk/{first}")
        for number in range(first + 1, min(first + 500, NODES)):
            transaction.create(f"/bulk/{first}/{number}", b"x" * 100)
        transaction.commit()


def dump_static(client: KazooClient) -> list[str]:
    return [line for path in ("/app", "/bulk/0", "/zookeeper/quota") for line in dump(client, path)]


def take_over(stack: ExitStack, work: Path, number: int) -> None:
    """Runs one takeover. Every second one has an election, and ends with all servers killed at once."""
    is_rough = number % 2 == 1
    ensemble, cluster = Ensemble(work), Cluster(stack, work / "quorate.log")
    stack.callback(ensemble.stop)
    ensemble.start()
    hosts = f"{ensemble.addresses},{cluster.addresses}"
    owner = connect(ensemble.addresses)
    stack.callback(owner.stop)
    fill(owner)
    add_nodes(owner)
    owner.create("/load/items", makepath=True)
    expected, session, changed = dump_static(owner), owner.client_id, threading.Event()

    command = [*cluster.command, "migrate", "follow", f"--from={ensemble.quorum_addresses}"]
    follow = spawn(stack, command, work / "follow.log")
    epoch = wait_until(cluster.is_following, "the cluster follows")
    cluster.expect_failure("not complete", "--timeout=1s", "get", "/app")
    # Only now may clients try the cluster: before, it would have told them that their sessions had expired.
    owner.set_hosts(hosts)
    writers = [Writer(hosts), Writer(hosts)]
    for writer in writers:
        stack.callback(writer.client.stop)
    turns = work / "curator.log"
    curator = spawn(stack, [*JAVA, "-cp", f"{work.parent}:{CURATOR_CLASSPATH}", "Contenders", hosts], turns)
    wait_until(lambda: "held" in turns.read_text(), "Curator holds its lock")
    if is_rough:
        follow.kill()
        follow = spawn(stack, command, work / "follow.log")
        wait_until(lambda: (work / "follow.log").read_text().count("following") == 2, "the observer has resumed")
        former = ensemble.leader()
        former.stop()
        wait_until(lambda: cluster.is_following(epoch), "the cluster follows the next leader")
        former.start()
        wait_until(former.mode, "the former leader is back")
    # kazoo drops its watches when it loses a connection, and its recipes set them again.
    owner.DataWatch("/load", lambda data, _stat: changed.set() if data == b"moved" else None)

    leader = ensemble.leader()
    followers = [server for server in ensemble.servers if server is not leader]
    cutover = ["cutover", f"--data-dir={leader.directory}", "--confirm-stopped"]
    for server in ensemble.servers:
        (server.directory / "myid").rename(server.directory / "myid.retired")
    cluster.expect_failure("is still running", "migrate", *cutover)
    time.sleep(random.uniform(0, 2))
    for server in [*followers, leader]:
        server.process.kill() if is_rough else server.stop()
    ensemble.stop()
    stopped = time.monotonic()
    if is_rough:
        cutover = ["cutover", *(f"--data-dir={server.directory}" for server in random.sample(ensemble.servers, 2))]
    summary = cluster.migrate(*cutover)
    finished, turns_before = time.monotonic(), turns.read_text().count("held")
    assert summary["digest"] == "verified" and summary["sessions"] == 5, summary

    wait_until(lambda: all(writer.acknowledged[-1][0] > finished for writer in writers), "the writers continue")
    wait_until(lambda: curator.poll() or turns.read_text().count("held") > turns_before + 3, "Curator continues")
    assert curator.poll() is None, turns.read_text()
    for writer in writers:
        writer.finish()
    wait_until(lambda: owner.connected, "the owner of the ephemeral nodes has reconnected")
    owner.sync("/")
    assert owner.client_id == session and dump_static(owner) == expected
    acknowledged = sorted(writers[0].acknowledged + writers[1].acknowledged)
    assert all(owner.exists(path).czxid == czxid for _, path, czxid in acknowledged), "a write is lost"
    for column in (1, 2):
        values = [write[column] for write in acknowledged]
        assert values == sorted(set(values)), "a sequence number or zxid has gone back"
    writers[0].client.set("/load", b"moved")
    assert changed.wait(60), "the watch is lost"
    assert follow.wait(60) == 0 or is_rough, (work / "follow.log").read_text()
    leader.start()
    assert leader.process.wait(60) != 0, "ZooKeeper has started again"
    resumed = next(moment for moment, _, _ in acknowledged if moment > finished)
    print(
        f"takeover {number + 1}: {len(acknowledged)} writes kept; after the last server's exit, the cutover was done "
        f"in {finished - stopped:.1f} s and writes resumed in {resumed - stopped:.1f} s"
    )
    if number == 0:
        import_files(stack, work, leader.directory, expected)


def import_files(stack: ExitStack, work: Path, directory: Path, expected: list[str]) -> None:
    cluster, started = Cluster(stack, work / "second.log"), time.monotonic()
    command = [*cluster.command, "migrate", "files", f"--data-dir={directory}"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        output = process.stdout.read()
        usage = os.wait4(process.pid, 0)[2]
    seconds = time.monotonic() - started
    assert "matches ZooKeeper's digest" in output, output
    client = connect(cluster.addresses)
    stack.callback(client.stop)
    assert dump_static(client) == expected
    cluster.expect_failure("not empty", *command[2:])
    print(f"files: {output.splitlines()[0]} in {seconds:.1f} s with {usage.ru_maxrss // 1024} MiB")


with tempfile.TemporaryDirectory() as root:
    subprocess.run(
        ["javac", "-cp", CURATOR_CLASSPATH, "-d", root, Path(__file__).with_name("Contenders.java")], check=True
    )
    for takeover in range(TAKEOVERS):
        directory = Path(root) / str(takeover)
        try:
            with ExitStack() as cleanup:
                take_over(cleanup, directory, takeover)
        except BaseException:
            for path in directory.glob("**/*.log"):
                print(f"== {path.relative_to(directory)}", *path.read_text().splitlines()[-10:], sep="\n")
            raise
