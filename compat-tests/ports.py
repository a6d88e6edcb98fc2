"""Allocates ports for programs that a test is about to start.

The ports are below the kernel's ephemeral range, so no outgoing connection can take one before the program binds it.
"""

import random
import socket
import sys
from collections.abc import Sequence

allocated: set[int] = set()


def is_free(port: int) -> bool:
    try:
        for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
            with socket.socket(type=kind) as probe:
                probe.bind(("127.0.0.1", port))
    except OSError:
        return False
    return port not in allocated


def free_port(offsets: Sequence[int] = (0,)) -> int:
    """Returns a base port for which every `base + offset` is free. No port is handed out twice."""
    # The range ends below the fixed ports of compat-tests/tls/run.sh.
    for base in random.sample(range(16000, 31000), 1000):
        ports = [base + offset for offset in offsets]
        if all(map(is_free, ports)):
            allocated.update(ports)
            return base
    raise OSError("no free ports")


def dev_port(members: int) -> int:
    """Returns a `--port` for `quorated dev` at which each member's client, peer, HTTP and console ports are free."""
    return free_port([10 * member + offset for member in range(members) for offset in (0, 1, 80, 85)])


if __name__ == "__main__":
    print(free_port([int(offset) for offset in sys.argv[1:]]))
