#!/usr/bin/env python3
"""Records a release's peer messages and Raft logs as compatibility fixtures for later builds.

usage: PYTHONPATH=tests peers.py BINARIES_DIR OUT_DIR

The members connect to each other through loopback proxies in this process, which parse the frames and write a few
examples of each kind of message to OUT_DIR/peers.jsonl. OUT_DIR/logs.tar.gz gets the members' logs, which include
membership changes and an entry that a new leader truncated.
"""

import json
import shutil
import signal
import subprocess
import sys
import tarfile
import tempfile
import threading
from collections import defaultdict
from pathlib import Path
from typing import Any

from fill import free_ports, wait_for
from support.proxy import Proxy

# What peers.jsonl calls each direction.
WAYS = {"request": "request", "response": "answer"}
# The length of the preamble that opens a connection, in both directions.
PREAMBLE_BYTES = 8
METHODS = {b"quoratec": "Call", b"quoratea": "Append", b"quoratep": "Propose", b"quorates": "Snapshot"}
# The frame type that carries a message.
MESSAGE = 0
# The number of examples kept for each kind of message. The shortest ones are chosen.
EXAMPLES = 3
# The kind of the call that notifies the leader that a learner restarted with an empty disk.
LEARNER_RESET = 11 << 8


class Recorder:
    """Collects the distinct messages between members, keyed by method and direction."""

    def __init__(self) -> None:
        self.seen: dict[tuple[str, str], set[bytes]] = defaultdict(set)
        self.lock = threading.Lock()

    def add(self, method: str, way: str, message: bytes) -> None:
        """Records a message."""
        with self.lock:
            self.seen[method, way].add(message)


class Direction:
    """Splits one direction of a connection into frames (docs/internals/formats.md), and records their messages."""

    def __init__(self, recorder: Recorder, way: str) -> None:
        self.recorder, self.way = recorder, way
        self.bytes = b""
        self.method = ""

    def feed(self, data: bytes) -> None:
        """Parses the next bytes."""
        self.bytes += data
        if not self.method:
            if len(self.bytes) < PREAMBLE_BYTES:
                return
            self.method, self.bytes = METHODS[self.bytes[:PREAMBLE_BYTES].lower()], self.bytes[PREAMBLE_BYTES:]
        while len(self.bytes) >= (end := 4 + int.from_bytes(self.bytes[:4], "big")):
            frame, self.bytes = self.bytes[4:end], self.bytes[end:]
            # An empty message only accepts a stream.
            if len(frame) > 1 and frame[0] == MESSAGE:
                self.recorder.add(self.method, self.way, frame[1:])


class Cluster:
    """Three initial members and a slot for a fourth, each behind a proxy."""

    def __init__(self, binaries: Path, work: Path, recorder: Recorder) -> None:
        self.binaries, self.work = binaries, work
        self.ports = {member: free_ports(4) for member in (1, 2, 3, 4)}
        for _, peer, _, front in self.ports.values():
            # The proxy runs until this process exits.
            Proxy([peer], port=front, tap=lambda way: Direction(recorder, WAYS[way]).feed).__enter__()
        # The member through which the fourth member joins.
        self.join_through = 1
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    def address(self, member: int) -> str:
        """Returns a member's client address."""
        return f"127.0.0.1:{self.ports[member][0]}"

    def start(self, member: int) -> None:
        """Starts a member on its data directory, which may be empty."""
        client, peer, web, front = (f"127.0.0.1:{port}" for port in self.ports[member])
        known = (1, 2, 3) if member != 4 else (self.join_through,)
        initial_members = ",".join(f"{one}=127.0.0.1:{self.ports[one][3]}/{self.address(one)}" for one in known)
        command = [self.binaries / "quorated", "serve", "--member-id", str(member)]
        command += ["--data-dir", self.work / str(member), "--initial-cluster", initial_members]
        command += ["--client-listen", client, "--peer-listen", peer, "--http-listen", web, "--peer-advertise", front]
        command += ["--checkpoint-seconds", "1", "--join", str(member == 4).lower()]
        # A leader that has lost its followers must still accept one write.
        command += ["--election-min-ms", "1500", "--election-max-ms", "2000"]
        with (self.work / f"{member}.log").open("ab") as log:
            self.processes[member] = subprocess.Popen(command, stdout=log, stderr=log)

    def end(self, member: int, how: signal.Signals) -> None:
        """Sends a signal to a member and waits for it to exit."""
        self.processes[member].send_signal(how)
        self.processes.pop(member).wait()

    def run(self, *arguments: str, at: int = 1, given: str = "") -> subprocess.CompletedProcess[str]:
        """Runs the CLI against one member."""
        command = [self.binaries / "quorate", "--endpoints", self.address(at), "-o", "json", *arguments]
        return subprocess.run(command, input=given, capture_output=True, text=True, check=False)

    def status(self, at: int) -> dict[str, Any]:
        """Returns the cluster status that a member reports."""
        return json.loads(self.run("cluster", "status", at=at).stdout or "{}")

    def leader(self, among: set[int]) -> int:
        """Waits until the given members agree on a leader among themselves, and returns it."""
        found: list[int] = []

        def is_known() -> bool:
            found[:] = [self.status(at).get("leader") or 0 for at in among]
            return len(set(found)) == 1 and found[0] in among

        wait_for(f"one of {among} is the leader", is_known)
        return found[0]


def run_scenario(cluster: Cluster, seen: dict[tuple[str, str], set[bytes]]) -> dict[str, Any]:
    """Runs a scenario that triggers every kind of peer message. Returns the final state digest."""
    initial_members = {1, 2, 3}
    for member in initial_members:
        cluster.start(member)
    leader = cluster.leader(initial_members)
    follower = min(initial_members - {leader})
    cluster.run("create", "/a", "through a follower", at=follower)
    cluster.run("get", "/a", at=follower)
    cluster.run("cluster", "digest", "--verify", at=follower)
    cluster.run("cluster", "remove", "77", at=follower)
    # Open a session on a follower, which forwards its heartbeats to the leader.
    command = [cluster.binaries / "quorate", "--endpoints", cluster.address(follower)]
    session = subprocess.Popen([*command, "create", "-e", "/e", "x"], stdout=subprocess.DEVNULL)

    # The new member needs a snapshot, because the log is purged up to the checkpoint. Then it loses its disk.
    def is_purged() -> bool:
        cluster.run("set", "/a", "again", at=leader)
        return any(one.get("checkpoint_index", 0) > 5 for one in cluster.status(leader)["members"])

    wait_for("a checkpoint is written", is_purged)
    cluster.join_through = follower  # the follower notifies the leader when the learner restarts empty
    cluster.start(4)
    addresses = ["--peer", f"127.0.0.1:{cluster.ports[4][3]}", "--client", cluster.address(4)]
    cluster.run("cluster", "add", "4", *addresses, at=follower)

    def got_snapshot() -> bool:
        wait_for("the learner has the data", lambda: cluster.run("sync", at=4).returncode == 0)
        was_reset = any(
            kind_of("Call", "request", split(one)[1]) == LEARNER_RESET for one in list(seen["Call", "request"])
        )
        if was_reset and seen["Snapshot", "answer"]:
            return True
        cluster.end(4, signal.SIGKILL)
        shutil.rmtree(cluster.work / "4")
        cluster.run("set", "/a", "once more", at=leader)
        cluster.start(4)
        return False

    wait_for("a learner that lost its disk gets a snapshot", got_snapshot)
    cluster.run("cluster", "promote", "4", at=follower)
    cluster.run("cluster", "transfer", str(follower), at=leader)
    leader = cluster.leader(initial_members)
    cluster.run("cluster", "remove", "4", at=leader)
    cluster.end(4, signal.SIGKILL)

    # A leader without a quorum appends an entry, which the next leader truncates.
    others = initial_members - {leader}
    # The entry closes an existing session, because a new client would need a quorum before it could write.
    command = [cluster.binaries / "quorate", "--endpoints", cluster.address(leader), "--timeout", "2s"]
    closing = subprocess.Popen([*command, "create", "-e", "/closing", "x"], stdout=subprocess.DEVNULL)
    wait_for("a session is open on the leader", lambda: cluster.run("get", "/closing", at=leader).returncode == 0)
    # Pause the followers before killing them, so that the leader does not notice their loss before it appends.
    for member in others:
        cluster.processes[member].send_signal(signal.SIGSTOP)
    closing.terminate()
    closing.wait()
    for member in initial_members:
        cluster.end(member, signal.SIGKILL)
    for member in others:
        cluster.start(member)
    new_leader = cluster.leader(others)
    cluster.run("create", "/after", "x", at=new_leader)
    cluster.start(leader)
    wait_for("the old leader has caught up", lambda: cluster.run("sync", at=leader).returncode == 0)
    session.kill()
    session.wait()
    digest = json.loads(cluster.run("cluster", "digest", "--verify", at=new_leader).stdout)
    for member in initial_members:
        cluster.end(member, signal.SIGTERM)
    return digest


# The nested variants of these messages count as separate kinds: membership changes and bootstrap responses.
WITH_VARIANTS = {("request", 8), ("answer", 2), ("answer", 7)}


def kind_of(method: str, way: str, content: bytes) -> int:
    """Classifies a message by the content after its envelope."""
    if method == "Call":
        return content[0] << 8 | (content[1] if (way, content[0]) in WITH_VARIANTS else 0)
    # In streams, membership entries count as a different kind than client entries.
    return content[0] if way == "answer" else int(b"member-1" in content)


def examples(recorder: Recorder) -> list[dict[str, str]]:
    """Returns the shortest messages of each kind."""
    kinds: dict[tuple[str, str, int], list[bytes]] = defaultdict(list)
    for (method, way), messages in recorder.seen.items():
        for message in messages:
            envelope, content = split(message)
            # Snapshot chunks have no envelope.
            if envelope == split(min(recorder.seen["Append", "request"]))[0]:
                kinds[method, way, kind_of(method, way, content)].append(message)
    return [
        {"method": method, "way": way, "bytes": message.hex()}
        for (method, way, _), messages in sorted(kinds.items())
        for message in sorted(messages, key=lambda message: (len(message), message))[:EXAMPLES]
    ]


def split(message: bytes) -> tuple[bytes, bytes]:
    """Returns the envelope's first varint (the cluster id) and the content after its three varints."""
    ends = [at for at, byte in enumerate(message) if byte < 0x80][:3]
    return message[: ends[0]], message[ends[-1] + 1 :]


def main() -> None:
    """Runs the scenario and writes the fixtures."""
    binaries, out = Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve()
    out.mkdir(parents=True, exist_ok=True)
    recorder = Recorder()
    with tempfile.TemporaryDirectory(prefix="quorate-peers-") as name:
        cluster = Cluster(binaries, Path(name), recorder)
        try:
            digest = run_scenario(cluster, recorder.seen)
        finally:
            for process in cluster.processes.values():
                process.kill()
        with tarfile.open(out / "logs.tar.gz", "w:gz", compresslevel=9) as archive:
            for member in (1, 2, 3):
                archive.add(Path(name) / str(member) / "log", str(member))
    lines = [json.dumps(example) for example in examples(recorder)]
    (out / "peers.jsonl").write_text("".join(f"{line}\n" for line in lines))
    (out / "logs.json").write_text(json.dumps(digest) + "\n")


if __name__ == "__main__":
    main()
