"""Takes over three-server ZooKeeper ensembles under load, and imports their files. migrate.sh runs it.

The clients' connect strings list the servers of both systems, so they move by reconnecting.
"""

import json
import os
import random
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path

import host_steps
import in_place
import records
import round_trips
from applications import APPLICATIONS
from ensemble import DIRECTORY_NODES, JAVA, Ensemble, Server, add_nodes, connect, fill, wait_until
from load import CURATOR_CLASSPATH, Writer, check_writes, dump_static, is_sealed, peak_mib, spawn
from ports import free_port


class Cluster:
    """A Quorate cluster of three members."""

    def __init__(self, stack: ExitStack, log: Path):
        port, zookeeper_port = free_port(110), free_port(3)
        command = [os.environ["QUORATED"], "dev", f"--port={port}", f"--zookeeper-port={zookeeper_port}"]
        self.process = spawn(stack, command, log)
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


def take_over(stack: ExitStack, work: Path, number: int, names: Sequence[str] = ()) -> float:
    """Runs one takeover, with the named applications. Returns the seconds until writes resumed.

    Every second one has an election, and ends with all servers killed at once.
    """
    is_rough = number % 2 == 1
    ensemble = Ensemble(work)
    stack.callback(ensemble.stop)
    ensemble.start()
    cluster = Cluster(stack, work / "quorate.log")
    ensemble.wait_until_serving()
    hosts = f"{ensemble.addresses},{cluster.addresses}"
    owner = connect(ensemble.addresses)
    stack.callback(owner.stop)
    fill(owner)
    add_nodes(owner, DIRECTORY_NODES)
    owner.create("/load/items", makepath=True)
    expected, session, changed = dump_static(owner), owner.client_id, threading.Event()

    command = [*cluster.command, "migrate", "follow", f"--from={ensemble.quorum_addresses}"]
    follow = spawn(stack, command, work / "follow.log")
    epoch = wait_until(cluster.is_following, "the cluster follows")
    if number == 0:
        cluster.expect_failure("not complete", "--timeout=1s", "get", "/app")
    # Only now may clients try the cluster: before, it would have reported that their sessions had expired.
    owner.set_hosts(hosts)
    applications = [APPLICATIONS[name](stack, work, hosts, owner) for name in names]
    writers = [Writer(hosts), Writer(hosts)]
    for writer in writers:
        stack.callback(writer.client.stop)
    turns = work / "curator.log"
    contenders = [*JAVA, "-cp", f"{work.parent}:{CURATOR_CLASSPATH}", "Contenders", hosts, "15000", "false"]
    curator = spawn(stack, contenders, turns)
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
    time.sleep(random.uniform(0, 1))
    for server in [*followers, leader]:
        server.process.kill() if is_rough else server.stop()
    ensemble.stop()
    stopped = time.monotonic()
    if is_rough:
        cutover = ["cutover", *(f"--data-dir={server.directory}" for server in random.sample(ensemble.servers, 2))]
    summary = cluster.migrate(*cutover)
    finished, turns_before = time.monotonic(), turns.read_text().count("held")
    assert summary["digest"] == "verified" and (summary["sessions"] == 5 or applications), summary

    wait_until(lambda: all(writer.acknowledged[-1][0] > finished for writer in writers), "the writers continue")
    wait_until(lambda: curator.poll() or turns.read_text().count("held") > turns_before + 3, "Curator continues")
    assert curator.poll() is None, turns.read_text()
    for writer in writers:
        writer.finish()
    wait_until(lambda: owner.connected, "the owner of the ephemeral nodes has reconnected")
    owner.sync("/")
    assert owner.client_id == session and dump_static(owner) == expected
    acknowledged = check_writes(owner, writers)
    writers[0].client.set("/load", b"moved")
    assert changed.wait(60), "the watch is lost"
    assert follow.wait(60) == 0 or is_rough, (work / "follow.log").read_text()
    for application in applications:
        application.finish(stopped, finished)
    if number == 0:
        (leader.directory / "myid.retired").rename(leader.directory / "myid")
        leader.start()
        assert leader.process.wait(60) != 0, "ZooKeeper has started again"
    resumed = next(moment for moment, _, _ in acknowledged if moment > finished)
    print(
        f"takeover {number + 1}: {len(acknowledged)} writes kept; after the last server's exit, the cutover was done "
        f"in {finished - stopped:.1f} s and writes resumed in {resumed - stopped:.1f} s"
    )
    return resumed - stopped


def import_files(stack: ExitStack, work: Path, count: int) -> None:
    """Imports a snapshot that ZooKeeper took in the second half of creating `count` nodes, and the log after it."""
    server = Server(work / "zookeeper", properties=["preAllocSize=1024", f"snapCount={count // DIRECTORY_NODES + 50}"])
    stack.callback(server.stop)
    server.start()
    cluster = Cluster(stack, work / "quorate.log")
    wait_until(server.mode, "ZooKeeper serves clients")
    owner = connect(server.address, timeout=40)
    stack.callback(owner.stop)
    fill(owner)
    add_nodes(owner, count)
    expected = dump_static(owner)
    wait_until(lambda: all(map(is_sealed, server.directory.glob("*/snapshot.*"))), "the snapshots are complete")
    server.stop()
    owner.stop()

    command, started = ["migrate", "files", f"--data-dir={server.directory}"], time.monotonic()
    with subprocess.Popen([*cluster.command, "--output=json", *command], stdout=subprocess.PIPE) as process:
        output = process.stdout.read()
        _, status, usage = os.wait4(process.pid, 0)
    seconds = time.monotonic() - started
    assert status == 0, output
    summary = json.loads(output)
    assert summary["digest"] == "verified" and summary["nodes"] > count, summary
    client = connect(cluster.addresses)
    stack.callback(client.stop)
    client.sync("/")
    assert dump_static(client) == expected
    print(
        f"files: {summary['nodes']} nodes in {seconds:.1f} s, digest verified; the command used "
        f"{usage.ru_utime + usage.ru_stime:.1f} s of CPU and {usage.ru_maxrss // 1024} MiB, "
        f"the three members together {peak_mib(cluster.process)} MiB"
    )
    cluster.expect_failure("not empty", *command)


def run(root: str, test: Callable, *arguments):
    """Runs a test in a new directory. Prints the end of its logs if it fails."""
    with tempfile.TemporaryDirectory(dir=root) as work:
        try:
            with ExitStack() as stack:
                return test(stack, Path(work), *arguments)
        except BaseException:
            for path in Path(work).glob("**/*.log"):
                print(f"== {path.relative_to(work)}", *path.read_text(errors="replace").splitlines()[-10:], sep="\n")
            raise


def main(root: str, runs: Sequence[str]) -> None:
    for kind, _, value in (text.partition("=") for text in runs):
        if kind in ("takeovers", "applications", "trips") and not Path(root, "Contenders.class").exists():
            source = Path(__file__).with_name("Contenders.java")
            flags = [f"-J{flag}" for flag in JAVA[1:]]
            subprocess.run(["javac", *flags, "-proc:none", "-cp", CURATOR_CLASSPATH, "-d", root, source], check=True)
        match kind:
            case "takeovers":
                seconds = [run(root, take_over, number) for number in range(int(value))]
                print(f"writes resumed in {statistics.median(seconds):.1f} s (median), at most {max(seconds):.1f} s")
            case "applications":
                for name in value.split(","):
                    APPLICATIONS[name].check_installed()
                run(root, take_over, 0, value.split(","))
            case "files":
                run(root, import_files, int(value))
            case "trips":
                run(root, round_trips.run, int(value))
            case "move":
                run(root, round_trips.measure, int(value))
            case "sequences":
                script = Path(__file__).with_name("sequences.py")
                subprocess.run(["unshare", "--mount", "--net", sys.executable, "-Bu", script, root, value], check=True)
            case "guards" | "slow":
                tests = [*in_place.TESTS, *host_steps.TESTS, *records.TESTS] if kind == "guards" else host_steps.SLOW_TESTS
                for test in [test for test in tests if value in test.__name__]:
                    run(root, test)
                    print(f"{test.__name__}: ok")
            case _:
                sys.exit(f"unknown run {kind}: see migrate.sh")


with tempfile.TemporaryDirectory() as directory:
    main(directory, sys.argv[1:])
