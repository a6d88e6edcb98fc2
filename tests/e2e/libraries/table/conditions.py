"""The standing conditions. Most faults of a library show only when one of them meets a fault of the cluster.

Each condition is a generator, and is in force from just before the fault until its end.
"""

import signal
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from quorate.v1 import znodes_pb2

from ..driver import LONG_TTL
from .deployment import BURST, Deployment
from .faults import Steps, nothing

LINK_BYTES_PER_SECOND = 1_250_000
BURST_VALUES = 30
BURST_VALUE_BYTES = 500_000


@dataclass(frozen=True)
class Condition:
    hold: Callable[[Deployment], Steps] = nothing
    # The fields of the fault's `Setup` that it replaces.
    setup: dict[str, Any] = field(default_factory=dict)


def starved(deployment: Deployment) -> Steps:
    """The client's member pauses for 0.7 s after every second."""
    member = deployment.cluster.processes[deployment.member]

    def pause() -> None:
        if deployment.freezing.acquire(blocking=False):
            member.send_signal(signal.SIGSTOP)
            time.sleep(0.7)
            member.send_signal(signal.SIGCONT)
            deployment.freezing.release()

    stop = deployment.repeat(pause, 1)
    # The member adapts its timeouts to these pauses.
    time.sleep(5)
    yield
    stop()


def narrow_link(deployment: Deployment) -> Steps:
    """A cache gets a burst of values, for which the link needs 12 s."""
    deployment.reader.send("mirror", BURST)
    deployment.proxy.rate = LINK_BYTES_PER_SECOND
    # The values are blank, so that the drivers do not report them.
    for number, value in enumerate([b" " * BURST_VALUE_BYTES] * BURST_VALUES + [b"last"]):
        create = {"create": {"path": f"{BURST}/{number}", "data": value}}
        deployment.call(deployment.znodes.Multi, znodes_pb2.MultiRequest(operations=[create]))
    deployment.has_burst = True
    yield
    deployment.proxy.rate = None


def no_threads(deployment: Deployment) -> Steps:
    with deployment.client.without_new_threads():
        yield


CONDITIONS = {
    "starved": Condition(starved),
    "narrow_link": Condition(narrow_link),
    "one_address": Condition(setup={"has_one_address": True}),
    "long_ttl": Condition(setup={"ttl": LONG_TTL}),
    "no_threads": Condition(no_threads, {"is_limited": True}),
}
# The faults that are paired with each condition. A client must lose nothing in them.
PAIRED_FAULTS = ("at_rest", "at_work", "killed_member", "frozen_member", "cut_off_member", "isolated_member")
