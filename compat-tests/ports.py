"""Ports for programs that a test is about to start.

They are below those that the kernel hands out, so no other socket gets one by chance before its program listens.
"""

import random
import socket
from collections.abc import Sequence

given: set[int] = set()


def is_free(port: int) -> bool:
    try:
        for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
            with socket.socket(type=kind) as probe:
                probe.bind(("127.0.0.1", port))
    except OSError:
        return False
    return port not in given


def free_port(offsets: Sequence[int] = (0,)) -> int:
    """A number from which each of these offsets leads to a free port. None is given twice."""
    # Above the port that compat-tests/dns/run.sh names, and below that of compat-tests/tls/run.sh.
    for base in random.sample(range(16000, 31000), 1000):
        ports = [base + offset for offset in offsets]
        if all(map(is_free, ports)):
            given.update(ports)
            return base
    raise OSError("no free ports")


def dev_port(members: int) -> int:
    """A `--port` for `quorated dev`: with room for each member's clients, peers, metrics and console."""
    return free_port([10 * member + offset for member in range(members) for offset in (0, 1, 80, 85)])
