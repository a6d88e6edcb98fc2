"""All four libraries share a semaphore, a read-write lock and a work queue, while they are killed and paused."""

import itertools
import random
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from support.cluster import frozen
from support.polling import eventually

from .driver import CommandError, Driver

DRIVERS = ("go", "java", "python", "rust")
TTL = 4
PERMITS = 2


class Contenders:
    """One process for each library, which takes turns at each recipe."""

    def __init__(self, cluster, stack):
        self.start = lambda language: stack.enter_context(Driver(language, cluster.endpoints, ttl=TTL))
        self.current = {language: self.start(language) for language in DRIVERS}
        self.all = list(self.current.values())
        self.killed = []
        self.stopped = threading.Event()
        self.read_tokens = set()
        self.numbers = itertools.count()
        self.items = set()

    def keep_taking(self, language, path):
        while not self.stopped.is_set():
            driver = self.current[language]
            try:
                self.take(driver, path)
            except (CommandError, BrokenPipeError):
                if driver not in self.killed:
                    raise
                eventually(lambda driver=driver: self.current[language] is not driver)

    def take(self, driver, path):
        before = len(driver.holdings)
        mode = [PERMITS] if path == "/semaphore" else random.choice([[], ["read"]])
        if path == "/jobs":
            item = next(self.numbers)
            try:
                driver("put", path, item)
                self.items.add(item)
            except CommandError as error:
                if not re.search("OUTCOME_UNKNOWN|SESSION_EXPIRED", str(error)):
                    raise
                return
            driver("receive", path, "/done")
        else:
            driver("lock", path, *mode)

        def turn():
            return [each for each in driver.holdings[before:] if each.name.startswith(path)]

        eventually(lambda: turn() or driver in self.killed, interval=0.02)
        if mode == ["read"]:
            self.read_tokens.update(each.token for each in turn() if each.name == "/lock")
        time.sleep(0.15)
        driver("unlock", path)

    def replace(self, language):
        old = self.current[language]
        self.killed.append(old)
        old.process.kill()
        old.process.wait()
        killed_at = time.time()
        self.current[language] = self.start(language)
        self.all.append(self.current[language])
        for holding in old.holdings:
            holding.ended = min(holding.ended, killed_at)

    def await_turns(self):
        """Waits until each library has had a new turn at each recipe."""
        since = time.time()
        for driver, path in itertools.product(self.current.values(), ("/semaphore", "/lock", "/jobs")):
            eventually(lambda d=driver, p=path: any(h.name.startswith(p) and h.began > since for h in d.holdings))

    def overlaps(self, path):
        """Yields the holdings at each moment at which one began."""
        # A process that was paused before it could report a grant has never seen that as valid.
        held = [
            each for driver in self.all for each in driver.holdings if each.name == path and each.ended > each.began
        ]
        return ([other for other in held if other.began <= each.began < other.ended] for each in held)


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_limits_hold_and_each_item_is_acknowledged_once(cluster, stack):
    cluster.cli.run("create", "/done", "")
    contenders = Contenders(cluster, stack)
    with ThreadPoolExecutor(12) as pool:
        work = itertools.product(DRIVERS, ("/semaphore", "/lock", "/jobs"))
        running = [pool.submit(contenders.keep_taking, *each) for each in work]
        try:
            for language in DRIVERS:
                # The session outlasts the first pause, and expires in the second.
                for seconds in TTL / 4, TTL * 1.5:
                    contenders.await_turns()
                    with frozen(contenders.current[language].process):
                        time.sleep(seconds)
                contenders.await_turns()
                contenders.replace(language)
            contenders.await_turns()
        finally:
            contenders.stopped.set()
            for each in running:
                each.result()

    last = contenders.current["go"]
    while cluster.cli.run("ls", "/jobs").split():
        last("receive", "/jobs", "/done")
        eventually(lambda: last.held("/jobs"))
        last("unlock", "/jobs")

    assert max(len(holders) for holders in contenders.overlaps("/semaphore")) == PERMITS
    shared = [holders for holders in contenders.overlaps("/lock") if len(holders) > 1]
    assert shared and not [each for each in shared if {holder.token for holder in each} - contenders.read_tokens]

    done = [tuple(map(int, name.split("-"))) for name in cluster.cli.run("ls", "/done").split()]
    acknowledged = dict(done)
    assert len(acknowledged) == len(done), "an item was acknowledged twice"
    assert contenders.items <= set(acknowledged), "an item was lost"
    assert max(acknowledged.values()) > 1, "no fault has interrupted a delivery"
    deliveries = [each for driver in contenders.all for each in driver.holdings if each.name.startswith("/jobs/")]
    assert not [each for each in deliveries if each.token > acknowledged[int(each.name.removeprefix("/jobs/"))]]
    assert len({(each.name, each.token) for each in deliveries}) == len(deliveries)
