"""The counter examples in Go, Java and Rust serve one service together."""

import signal
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from support.cluster import Cluster, frozen
from support.polling import eventually

from . import programs, workload
from .driver import LANGUAGES, TTL

KEYS = [f"key-{number}" for number in range(16)]
ROUNDS = 10
COUNTERS = ("go", "java", "rust")


class Service:
    def __init__(self, stack, members):
        self.stack = stack
        self.cluster = stack.enter_context(Cluster(members))
        self.endpoints = ",".join(self.cluster.endpoints)
        self.count = 0

    def start(self, language, id):
        command = [programs.counter(language), "serve", self.endpoints, id]
        instance = self.stack.enter_context(subprocess.Popen(command))
        self.stack.callback(instance.kill)
        eventually(lambda: self.holds_shards(id), True, interval=0.25)
        return instance

    def holds_shards(self, id):
        located = self.cluster.cli.attempt("ring", "locate", "counter", *map(str, range(200))).stdout.splitlines()
        return any(line.split()[2:3] == [id] for line in located)

    def increment(self, language):
        """Fails if a call fails, or if an increment is lost or repeated."""
        command = [programs.counter(language), "increment", self.endpoints, *KEYS * ROUNDS]
        output = subprocess.check_output(command, text=True)
        assert output.splitlines() == [f"{key} {self.count + round + 1}" for round in range(ROUNDS) for key in KEYS]
        self.count += ROUNDS

    def await_total(self):
        eventually(lambda: self.cluster.cli.run("get", "/counter-total").strip(), str(self.count * len(KEYS)))


def test_no_call_fails_in_a_rolling_deploy_with_killed_members(stack):
    service = Service(stack, 3)
    old = {language: service.start(language, f"{language}-old") for language in ("go", "java")}
    deployed = threading.Event()

    def keep_calling():
        while not deployed.is_set():
            service.increment("go")

    with ThreadPoolExecutor() as pool:
        calls = pool.submit(keep_calling)
        try:
            for language, instance in old.items():
                service.start(language, f"{language}-new")
                instance.terminate()
                # The JVM reports the signal even after its shutdown hooks have finished.
                assert instance.wait() in (0, 128 + signal.SIGTERM)
            for member in range(3):
                service.cluster.kill(member)
                goal = service.count + 2 * ROUNDS
                eventually(lambda goal=goal: service.count >= goal or calls.done(), True)
                service.cluster.start(member)
                service.cluster.wait_until_ready(member)
        finally:
            deployed.set()
        calls.result()
    service.increment("java")
    service.await_total()


def test_each_language_calls_the_instances_of_all(stack):
    service = Service(stack, 1)
    for language in COUNTERS:
        service.start(language, language)
    for language in COUNTERS:
        service.increment(language)
    service.await_total()


@pytest.mark.parametrize("language", LANGUAGES)
def test_an_instance_survives_an_expiry_and_an_outage(stack, language):
    service = Service(stack, 1)
    cluster, cli = service.cluster, service.cluster.cli
    instance = service.start(language, language)
    reports = []

    def check(step):
        """Uses the setting, the service, the leader's job and the worker."""

        def increment():
            command = [programs.counter("go"), "increment", service.endpoints, "key", "key"]
            return [int(word) for word in subprocess.check_output(command, text=True).split()[1::2]]

        cli.run("config", "put", "counter.step", step)
        eventually(lambda: service.holds_shards(language), True, interval=0.25)
        total = eventually(lambda: (values := increment())[0] + step == values[1] and values[1])
        eventually(lambda: cli.run("get", "/counter-total").strip(), str(total))
        cli.run("create", "--sequential", "--parents", "/counter-requests/item-", step)
        eventually(lambda: cli.run("ls", "/counter-requests").split(), [])
        reports.append(f"{step} {total}")
        names = cli.run("ls", "/counter-reports").split()
        assert [cli.run("get", f"/counter-reports/{name}").strip() for name in names] == reports

    check(2)
    with frozen(instance):
        eventually(lambda: workload.sessions(cluster), [], interval=1)
    check(3)
    cluster.kill(0)
    # The instance gives up all that it holds.
    time.sleep(TTL + 1)
    cluster.restart(0)
    check(4)
