"""Reserves ports for programs that a test is about to start.

The ports are below the kernel's ephemeral range, so no outgoing connection can take one before the program binds it.
Each block of ports has a lock file, which the Rust tests take too (server/testing/src/launcher/ports.rs).

As a script, `ports.py PID COUNT` prints the first of COUNT ports that stay reserved until that process exits.
"""

import fcntl
import os
import random
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

FIRST, LAST, BLOCK = 11_000, 25_000, 128
LOCKS = Path(tempfile.gettempdir()) / "quorate-jepsen-ports"

# The ports that are left in each reserved block, by the descriptor of its lock.
unused: dict[int, range] = {}


def reserve_block() -> None:
    LOCKS.mkdir(exist_ok=True)
    blocks = range(FIRST, LAST - BLOCK, BLOCK)
    for first in random.sample(blocks, len(blocks)):
        lock, ports = os.open(LOCKS / f"{first}.lock", os.O_CREAT | os.O_WRONLY, 0o666), range(first, first + BLOCK)
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            for port in ports:
                for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
                    with socket.socket(type=kind) as probe:
                        probe.bind(("127.0.0.1", port))
        except OSError:
            os.close(lock)
        else:
            unused[lock] = ports
            return
    raise OSError("no free block of ports")


def free_port(count: int = 1) -> int:
    """Returns the first of `count` consecutive ports, which stay reserved until this process exits."""
    assert count <= BLOCK, f"a block has only {BLOCK} ports"
    while True:
        for lock, ports in unused.items():
            if len(ports) >= count:
                unused[lock] = ports[count:]
                return ports[0]
        reserve_block()


if __name__ == "__main__":
    print(free_port(int(sys.argv[2])))
    holder = ["tail", f"--pid={sys.argv[1]}", "--follow", os.devnull]
    subprocess.Popen(holder, pass_fds=list(unused), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
