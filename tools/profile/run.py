#!/usr/bin/env python3
"""Runs a suite under one of the fault harness's profiles. Requires root and a C compiler.

usage: QUORATED=path tools/profile/run.py lan|zones|regions COMMAND...

The command gets a QUORATED whose syncs are slow, and whose outgoing connections pass through a TUN device. This process
delays or drops each packet, and then reflects it to loopback. Clients reach the members directly.
"""

import fcntl
import heapq
import os
import random
import select
import shlex
import socket
import struct
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

HERE = Path(__file__).resolve().parent
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
# The device's address is in the range for benchmarks (RFC 2544). It adds the same to a checksum as 127.0.0.1 does, so
# one can replace the other in a packet.
LOCAL = "198.19.184.237"
REFLECTOR = f"198.19.{os.getpid() >> 8 & 127}.{os.getpid() & 255}"


class Profile(NamedTuple):
    round_trip_ms: int = 0
    # The round trip to every third port, and so to one of three members.
    far_round_trip_ms: int = 0
    loss: float = 0
    sync_ms: int = 0
    stall_ms: int = 0


PROFILES = {
    "lan": Profile(sync_ms=1),
    "zones": Profile(2, 2, sync_ms=5, stall_ms=1000),
    "regions": Profile(70, 140, loss=0.01),
}


def open_device() -> int:
    """Creates the device, which disappears with its settings when this process exits."""
    device, name = os.open("/dev/net/tun", os.O_RDWR), f"quorate{os.getpid()}"
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN | IFF_NO_PI))
    Path(f"/proc/sys/net/ipv4/conf/{name}/route_localnet").write_text("1")
    subprocess.run(["ip", "address", "add", LOCAL, "peer", REFLECTOR, "dev", name], check=True)
    subprocess.run(["ip", "link", "set", name, "up"], check=True)
    return device


def wrap_server(profile: Profile, directory: Path) -> Path:
    server, library, wrapper = Path(os.environ["QUORATED"]).resolve(), directory / "profile.so", directory / "quorated"
    sources = [HERE / "redirect.c", HERE / "../../jepsen-tests/shim/faults.c"]
    subprocess.run(["cc", "-shared", "-fPIC", f'-DREFLECTOR="{REFLECTOR}"', "-o", library, *sources, "-ldl"], check=True)
    syncs = [f"SYNC_DELAY_US={profile.sync_ms * 1000}", f"SYNC_STALL_US={profile.stall_ms * 1000}"]
    wrapper.write_text(f'#!/bin/sh\nexec env {shlex.join([f"LD_PRELOAD={library}", *syncs, str(server)])} "$@"\n')
    wrapper.chmod(0o755)
    (directory / "quorate").symlink_to(server.with_name("quorate"))
    return wrapper


def reflect(device: int, profile: Profile, command: subprocess.Popen) -> None:
    """Forwards packets until the command exits."""
    local, loopback = socket.inet_aton(LOCAL), socket.inet_aton("127.0.0.1")
    delayed: list[tuple[float, bytes]] = []
    while command.poll() is None:
        while delayed and delayed[0][0] <= time.monotonic():
            os.write(device, heapq.heappop(delayed)[1])
        if not select.select([device], [], [], max(0, delayed[0][0] - time.monotonic()) if delayed else 0.1)[0]:
            continue
        packet = os.read(device, 2048)
        if packet[0] != 0x45 or random.random() < profile.loss:  # 0x45 is IPv4 without options
            continue
        source, reflector, source_port, destination_port = struct.unpack_from("!4s4sHH", packet, 12)
        destination, port = (loopback, destination_port) if source == local else (local, source_port)
        due = time.monotonic() + (profile.round_trip_ms if port % 3 else profile.far_round_trip_ms) / 2000
        heapq.heappush(delayed, (due, packet[:12] + reflector + destination + packet[20:]))


def main() -> int | str:
    if len(sys.argv) < 3 or sys.argv[1] not in PROFILES or "QUORATED" not in os.environ:
        return __doc__
    profile, device = PROFILES[sys.argv[1]], open_device()
    with tempfile.TemporaryDirectory() as directory:
        os.environ["QUORATED"] = str(wrap_server(profile, Path(directory)))
        with subprocess.Popen(sys.argv[2:]) as command:
            reflect(device, profile, command)
    return command.returncode


sys.exit(main())
