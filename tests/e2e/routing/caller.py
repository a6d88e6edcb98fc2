"""Runs the libraries' callers, and checks where their calls arrive. README.md has the protocol."""

import select
import subprocess
import threading
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any, TypeVar

import grpc

from support.cluster import Cluster
from support.polling import TIMEOUT, eventually

from .instances import KEYS, ZONE, Service

STATUS_NAMES = {str(code.value[0]): code.name for code in grpc.StatusCode}
TOLERANCE = 0.03
BATCH = 400
# After this many random picks, the tolerance is more than five standard deviations.
CALLS_MAX = 8000
T = TypeVar("T")


class Caller:
    """One library's process. The result of a call is the name of an instance, or of a status."""

    def __init__(self, language: str, program: Path, cluster: Cluster, tls: list[Path]) -> None:
        self.language = language
        self.failures: list[str] = []
        self.mutex = threading.Lock()
        self.arguments = [program, ",".join(cluster.endpoints), ZONE, *tls]
        # A failure's report includes the logs in the cluster's directory.
        self.log = cluster.directory / f"{language}.log"
        self._start()

    def _start(self) -> None:
        with self.log.open("a") as log:
            pipe = subprocess.PIPE
            self.process = subprocess.Popen(self.arguments, stdin=pipe, stdout=pipe, stderr=log, text=True)

    def close(self) -> None:
        self.process.kill()
        self.process.wait()

    def command(self, *words: object) -> list[str]:
        with self.mutex:
            print(*words, file=self.process.stdin, flush=True)
            # The first reply also waits for a JVM to start.
            readable, _, _ = select.select([self.process.stdout], [], [], 3 * TIMEOUT)
            reply = readable[0].readline().split() if readable else []
            if reply[:1] != ["ok"]:
                # Later scenarios get a new process.
                self.close()
                self._start()
                raise AssertionError(f"the caller has exited or hung during `{words[0]}`")
        return reply[1:]

    def call(
        self, keys: Sequence[str], concurrency: int = 8, method: str = "/test.Who/Ask", header: str = "-"
    ) -> list[tuple[str, str]]:
        pairs = [word.split("=") for word in self.command("call", method, header, concurrency, *keys)]
        assert len(pairs) == len(keys)
        self.failures += [STATUS_NAMES[result] for _, result in pairs if result in STATUS_NAMES]
        return [(key, STATUS_NAMES.get(result, result)) for key, result in pairs]

    def count(self, calls: int, concurrency: int = 8, **request: Any) -> Counter[str]:
        """Counts the results of calls without a key."""
        return Counter(result for _, result in self.call(["-"] * calls, concurrency, **request))

    def owners(self, concurrency: int = 8) -> dict[str, str]:
        return dict(self.call(KEYS, concurrency))

    def reach(self, *results: str, **request: Any) -> None:
        """Waits until calls have all of these results, and no other."""
        eventually(lambda: set(self.count(100, **request)), set(results), interval=0.2)

    def expect_shares(self, shares: dict[str, float], **request: Any) -> None:
        self.reach(*shares, **request)
        counts: Counter[str] = Counter()
        while counts.total() < CALLS_MAX:
            counts += self.count(BATCH, **request)
            assert set(counts) <= set(shares), f"expected {shares}, but got {counts}"
            if all(abs(counts[name] / counts.total() - share) <= TOLERANCE for name, share in shares.items()):
                return
        raise AssertionError(f"expected {shares}, but got {counts}")


class Callers:
    """Several libraries, which call one service side by side."""

    def __init__(self, members: list[Caller], service: Service) -> None:
        self.members = members
        self.service = service

    def each(self, action: Callable[[Caller], T]) -> list[T]:
        """Returns the results of all callers, or fails with the error of each one that has failed."""
        with ThreadPoolExecutor() as threads:
            runs = {caller.language: threads.submit(action, caller) for caller in self.members}
        errors = [f"{language}: {run.exception()!r}" for language, run in runs.items() if run.exception()]
        if errors:
            raise AssertionError("\n".join(errors))
        return [run.result() for run in runs.values()]

    def open(self, *options: str) -> None:
        """Opens new channels, which start with the current policy, and know of no failure."""
        self.each(lambda caller: caller.command("open", self.service.name, *options))

    def expect(self, poll: Callable[[Caller], object], expected: object) -> None:
        self.each(lambda caller: eventually(lambda: poll(caller), expected, interval=0.2))

    def reach(self, *results: str, **request: Any) -> None:
        self.each(lambda caller: caller.reach(*results, **request))

    def follow_traffic(self, *names: str) -> None:
        """Checks that `--traffic` gives shares to exactly these instances, and that each library's calls match them."""
        eventually(lambda: set(self.service.traffic()), set(names))
        shares = self.service.traffic()
        self.each(lambda caller: caller.expect_shares(shares))

    def follow_ring(self) -> dict[str, str]:
        owners = self.service.owners()
        self.expect(lambda caller: sorted(caller.owners().items() - owners.items())[:5], [])
        return owners

    @contextmanager
    def failing_no_call(self) -> Iterator[None]:
        """Keeps calling during the block. The block's own calls must succeed too."""
        stop = threading.Event()

        def load(caller: Caller) -> None:
            while not stop.wait(0.02):
                caller.count(8)
            assert not caller.failures, Counter(caller.failures)

        for caller in self.members:
            caller.failures.clear()
        with ThreadPoolExecutor() as thread:
            running = thread.submit(self.each, load)
            try:
                yield
            finally:
                stop.set()
            running.result()
