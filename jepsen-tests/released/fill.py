#!/usr/bin/env python3
"""Records a release's stored data, command output and interfaces as compatibility fixtures for later builds.

usage: fill.py BINARIES_DIR OUT_DIR

BINARIES_DIR contains the release's `quorated` and `quorate`. README.md describes each output file. Everything runs on
loopback. Each command runs twice, with different addresses and zxids. For values that differ between the two runs,
only the type is recorded.
"""

import contextlib
import http.client
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

TIMEOUT_S = 60.0
HOUR_MS = "3600000"
GUARDED = "digest:alice:V55/p2T0OpjQ+low3NVAH4aLvm0="  # alice:pw
AS_TEAM = ["--auth", "digest:bea:secret"]

Step = dict[str, Any]


class Member:
    """A one-member cluster that runs the release's binaries."""

    def __init__(self, binaries: Path, data: Path, flags: list[str]) -> None:
        self.quorate = binaries / "quorate"
        self.socket = data / "admin.sock"
        self.admin = f"unix:{self.socket}"
        self.ports = free_ports(4)
        client, peer, web, self.spare = (f"127.0.0.1:{port}" for port in self.ports)
        self.log = data.parent / f"{data.name}.log"
        command = [binaries / "quorated", "serve", "--member-id", "1", "--data-dir", data]
        command += ["--client-listen", client, "--peer-listen", peer, "--http-listen", web, *flags]
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log)
        self.environment = os.environ | {"QUORATE_ENDPOINTS": client, "QUORATE_OUTPUT": "json", "NO_COLOR": "1"}
        self.holders: list[subprocess.Popen[str]] = []
        # The first leader publishes the member addresses in a transaction. Wait for it before running commands.
        wait_for("the member is ready", lambda: "server.1=" in self.run("get", "/zookeeper/config").stdout)

    def run(self, *arguments: str, given: str = "") -> subprocess.CompletedProcess[str]:
        """Runs the CLI and waits for it to exit."""
        command = [self.quorate, *arguments]
        return subprocess.run(command, input=given, env=self.environment, capture_output=True, text=True, check=False)

    def do(self, *arguments: str, given: str = "") -> Any:
        """Runs a command that must succeed; returns its JSON, if it prints any."""
        done = self.run(*arguments, given=given)
        if done.returncode != 0:
            raise SystemExit(f"{arguments}: {done.stderr}")
        return json.loads(done.stdout) if done.stdout.startswith(("{", "[")) else None

    def hold(self, *arguments: str) -> None:
        """Starts a command that holds a session until the member stops, and waits for its ephemeral node."""
        before = self.sessions()
        command = [self.quorate, *arguments]
        holder = subprocess.Popen(
            command, env=self.environment, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, text=True
        )
        self.holders.append(holder)

        def has_its_node() -> bool:
            return len(self.sessions()) > len(before) and all(session["ephemerals"] for session in self.sessions())

        wait_for(f"{arguments} holds its node", has_its_node)

    def sessions(self) -> list[dict[str, Any]]:
        """Returns the open sessions."""
        return self.do("session", "list")["sessions"]

    def metrics(self) -> str:
        """Returns the /metrics page."""
        connection = http.client.HTTPConnection("127.0.0.1", self.ports[2], timeout=10)
        connection.request("GET", "/metrics")
        return connection.getresponse().read().decode()

    def stop(self, how: signal.Signals) -> None:
        """Stops the member before its clients, so that their sessions stay open in the stored data."""
        self.process.send_signal(how)
        self.process.wait(TIMEOUT_S)
        for holder in self.holders:
            holder.kill()
            holder.communicate()  # closes stdin, which ends the holder's child command
        self.socket.unlink(missing_ok=True)


def free_ports(count: int) -> list[int]:
    """Returns ports that are currently free."""
    with contextlib.ExitStack() as held:
        sockets = [held.enter_context(socket.socket()) for _ in range(count)]
        for one in sockets:
            one.bind(("127.0.0.1", 0))
        return [one.getsockname()[1] for one in sockets]


def wait_for(what: str, condition: Any) -> None:
    """Polls until the condition holds, and exits on timeout."""
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            raise SystemExit(f"timed out after {TIMEOUT_S} s waiting until {what}")
        time.sleep(0.05)


def store_nodes(member: Member) -> None:
    """Stores one example of every kind of user data."""
    do = member.do
    do("create", "/nodes")
    do("create", "/nodes/plain", "hello")
    do("set", "/nodes/plain", "world")
    do("create", "/nodes/null")
    do("create", "/nodes/empty", "")
    do("create", "-p", "/nodes/deep/er/than/most", "ünïcode ✓")
    do("create", "/nodes/name with blanks and ünïcode", "x")
    do("create", "/nodes/large", "-", given="0123456789abcdef" * 2100)
    do("create", "/nodes/medium", "-", given="fedcba9876543210" * 125)
    do("create", "/nodes/sequence")
    for number in range(3):
        do("create", "-s", "/nodes/sequence/", str(number))
    do("delete", "/nodes/sequence/0000000001")
    do("create", "--container", "/nodes/container")
    do("create", "/nodes/container/child")
    do("create", "--ttl", "300d", "/nodes/ttl", "soon")
    do("create", "-s", "--ttl", "300d", "/nodes/ttl-", "soon too")
    do("create", "/nodes/guarded", "secret", "--acl", f"{GUARDED}:cdrwa", "--acl", "world:anyone:r")
    do("create", "/nodes/closed", "later")
    do("acl", "set", "/nodes/closed", "world:anyone:ra")
    do("create", "-p", "/nodes/gone/with/all")
    do("delete", "-r", "/nodes/gone")
    do("txn", "-", given="".join(f"create /nodes/many-{number} value-{number}\n" for number in range(40)))
    do("create", "/nodes/bounded")
    do("create", "-p", "/zookeeper/quota/nodes/bounded/zookeeper_limits", "count=-1,bytes=-1=;byteHardLimit=10")
    do("create", "/zookeeper/quota/nodes/bounded/zookeeper_stats", "count=1,bytes=0")
    do("create", "/nodes/bounded/small", "12345")
    for text in ("read: 2s", "read: 3s", "read: 4s"):
        do("config", "put", "app.timeouts", text)
    do("config", "rollback", "app.timeouts", "--to", "1")
    policy = "--balancing ring-hash --split v1=90,v2=10 --retries 100:5:3 --ring-points 1024:4096 --rate-limit 100:20"
    do("service", "policy", "orders", *policy.split())
    persistent = "--port 8080 --persistent --weight 3 --zone a --region r --meta k=v --release v1 --protocol http"
    do("service", "register", "orders", "orders-1", *persistent.split())
    do("service", "register", "orders", "orders-2", "--port", "grpc=8081", "--persistent", "--priority", "1")
    do("service", "maintenance", "orders", "orders-2")
    do("service", "export", "orders", "--to", "east")
    do("config", "export", "app.timeouts", "--to", "east")
    do("create", "/limited")
    do("quota", "set", "/limited", "--nodes", "2", "--bytes", "1MiB", "--sessions", "5", "--watches", "50")
    do("create", "/shop", "closed")
    do("--endpoints", member.admin, "role", "grant", "shop", "digest:ann:secret")
    do("--endpoints", member.admin, "role", "allow", "shop", "cdrw", "/shop")
    do("--endpoints", member.admin, "role", "grant", "shop", "jwt:k8s:system:serviceaccount:shop:*")
    do("--endpoints", member.admin, "team", "create", "pay", "digest:bea:secret", "--nodes", "6", "--sessions", "5")
    do(*AS_TEAM, "create", "/apps/pay/ledger", "7")


def open_sessions(member: Member) -> None:
    """Opens sessions that stay open and own ephemeral nodes, a lock, an election and a service instance."""
    member.hold("create", "--ephemeral", "/nodes/ephemeral", "here")
    member.hold("create", "--ephemeral", "--sequential", "/nodes/ephemeral-", "here too")
    member.hold("lock", "/locks", "--data", "holder", "--", "cat")
    member.hold("lock", "/locks", "--data", "waits", "--", "cat")
    member.hold("elect", "/election", "--data", "leads", "--", "cat")
    member.hold("service", "register", "orders", "orders-3", "--port", "8083", "--ttl", "40s")
    member.hold(*AS_TEAM, "create", "--ephemeral", "/apps/pay/ephemeral", "charged to the team")


# Read-only commands on the stored data. Their output must stay the same.
READS = [
    ["ls", "-R", "/"],
    ["tree", "--data", "/nodes"],
    ["tree", "--data", "/quorate"],
    ["tree", "--data", "/locks"],
    ["tree", "--data", "/election"],
    ["get", "/nodes/null"],
    ["get", "/nodes/empty"],
    ["get", "/zookeeper/quota/nodes/bounded/zookeeper_limits"],
    ["get", "/zookeeper/quota/nodes/bounded/zookeeper_stats"],
    ["acl", "get", "/nodes/guarded"],
    ["acl", "get", "/nodes/closed"],
    ["watch", "--recursive", "/nodes", "--since", "1", "--count", "60"],
    ["session", "list"],
    ["service", "list"],
    ["service", "show", "orders", "--meta", "k=v"],
    ["service", "policy", "orders"],
    ["ring", "show", "orders"],
    ["ring", "locate", "orders", "customer-1", "customer-2", "customer-3", "--replicas", "2"],
    ["config", "list"],
    ["config", "get", "app.timeouts"],
    ["config", "get", "app.timeouts", "--revision", "2"],
    ["config", "history", "app.timeouts"],
    ["role", "list"],
    ["quota", "list"],
    ["link", "list"],
]

# Writes on top of the stored data. They show that stored counters, versions, permissions, limits and locks still apply.
WRITES = [
    ["create", "-s", "/nodes/sequence/", "next"],
    ["create", "-s", "/locks/lock-", "behind those who wait"],
    ["set", "/nodes/plain", "x", "--version", "0"],
    ["set", "/nodes/plain", "again", "--version", "1"],
    ["get", "/nodes/plain"],
    ["set", "/nodes/guarded", "x"],
    ["--auth", "digest:alice:pw", "set", "/nodes/guarded", "by alice"],
    ["set", "/nodes/closed", "x"],
    ["create", "/nodes/bounded/larger", "123456"],
    ["create", "/limited/one"],
    ["create", "/limited/two"],
    ["create", "/limited/three"],
    ["set", "/shop", "x"],
    ["--auth", "digest:ann:secret", "set", "/shop", "by ann"],
    [*AS_TEAM, "create", "/apps/pay/one"],
    [*AS_TEAM, "create", "/apps/pay/two"],
    [*AS_TEAM, "create", "/apps/pay/three"],
    ["lock", "/locks", "--wait", "0s", "--", "true"],
    ["config", "put", "app.timeouts", "read: 9s"],
    ["config", "history", "app.timeouts"],
    ["service", "resume", "orders", "orders-2"],
    ["service", "show", "orders"],
    ["session", "close", "0x1"],
    ["session", "list"],
    ["cluster", "digest", "--verify"],
]

# Every command, on an empty cluster. {folder} contains a file of keys, and nothing listens at {spare}.
FRESH: list[list[str] | tuple[list[str], str]] = [
    ["create", "/a", "one"],
    ["create", "/a", "one"],
    ["create", "/no/parent"],
    ["create", "no-slash"],
    ["create", "-p", "/b/c/d"],
    ["create", "-s", "/b/s-", "x"],
    ["create", "--container", "/k"],
    ["create", "--ttl", "1h", "/t", "x"],
    ["create", "/closed", "x", "--acl", "digest:nobody:AAAAAAAAAAAAAAAAAAAAAAAAAAA=:r"],
    ["get", "/a"],
    ["get", "--raw", "/a"],
    ["get", "--stat", "/a"],
    ["get", "/closed"],
    ["get", "/none"],
    ["--consistency", "session", "get", "/a"],
    ["set", "/a", "two"],
    ["set", "/a", "two", "--version", "7"],
    ["stat", "/a"],
    ["ls", "/"],
    ["ls", "--stat", "--data", "/b"],
    ["ls", "-R", "/b"],
    ["tree", "/b"],
    ["tree", "--depth", "1", "--data", "/"],
    ["acl", "get", "/a"],
    ["acl", "set", "/a", "world:anyone:cdrwa"],
    ["acl", "set", "/a", "nonsense"],
    ["auth", "digest:alice:pw"],
    ["sync"],
    (["txn", "-"], "check /a --version 1\ncreate /x 1\nset /x 2\ndelete /x\nguard absent /x\n"),
    (["txn", "-"], "create /y 1\nset /none 2\n"),
    (["txn", "-"], "nonsense\n"),
    ["watch", "-r", "/", "--since", "1", "--count", "2"],
    ["delete", "/b"],
    ["delete", "-r", "--dry-run", "/b"],
    ["delete", "-r", "/b"],
    ["delete", "/none"],
    ["lock", "/lock", "--", "sh", "-c", "exit 9"],
    ["lock", "/lock", "--wait", "60s", "--session-timeout", "30s", "--data", "me", "--", "echo", "held"],
    ["elect", "/election", "--", "echo", "leads"],
    ["service", "register", "s", "s-1", "--port", "80", "--persistent"],
    ["service", "register", "s", "s-2", "--port", "80", "--persistent", "--address", "10.0.0.2"],
    ["service", "list"],
    ["service", "show", "s"],
    ["service", "show", "none"],
    ["service", "watch", "s", "--count", "1"],
    ["service", "drain", "s", "s-1", "--window", "1s"],
    ["service", "maintenance", "s", "s-1"],
    ["service", "resume", "s", "s-1"],
    ["service", "policy", "s"],
    ["service", "policy", "s", "--balancing", "maglev", "--request-timeout", "3s", "--zone-aware", "true"],
    ["ring", "show", "s"],
    ["ring", "locate", "s", "key"],
    ["ring", "simulate", "s", "--keys", "{folder}/keys", "--add", "s-3=10.0.0.3:80"],
    ["service", "deregister", "s", "s-1"],
    ["config", "put", "c", "a: 1"],
    ["config", "put", "c", "a: 2"],
    ["config", "put", "c", "a: 3", "--revision", "1"],
    ["config", "get", "c"],
    ["config", "get", "none"],
    ["config", "list"],
    ["config", "history", "c"],
    ["config", "rollback", "c", "--to", "1"],
    ["service", "export", "s", "--to", "east"],
    ["link", "list"],
    ["link", "show", "none"],
    ["quota", "set", "/a", "--nodes", "10"],
    ["quota", "list"],
    ["quota", "delete", "/a"],
    ["role", "grant", "shop", "digest:ann:secret"],
    ["role", "list"],
    ["session", "list"],
    ["session", "close", "0x77"],
    ["snapshot", "save", "{folder}/saved"],
    ["snapshot", "save", "{folder}/saved"],
    ["snapshot", "save", "--force", "{folder}/saved"],
    ["snapshot", "inspect", "{folder}/saved"],
    ["snapshot", "inspect", "{folder}/none"],
    (["shell"], "get /a\nexit\n"),
    ["cluster", "digest", "--verify"],
    ["cluster", "transfer", "1"],
    ["cluster", "remove", "9"],
    ["cluster", "status"],
    ["frobnicate"],
    ["get"],
    ["get", "/a", "--timeout", "ten"],
    ["--endpoints", "{spare}", "--timeout", "1s", "get", "/a"],
]

# Membership changes. A second member waits to join, with peer address {peer} and client address {joiner}.
MEMBERS = [
    ["cluster", "add", "2", "--peer", "{peer}", "--client", "{joiner}"],
    ["cluster", "add", "2", "--peer", "{peer}", "--client", "{joiner}"],
    ["cluster", "promote", "2"],
    ["cluster", "status"],
    ["cluster", "transfer", "2"],
    ["cluster", "transfer", "1"],
    ["cluster", "digest", "--verify"],
    ["cluster", "remove", "2"],
]


# Human-readable texts and runtime statistics. Only their type is recorded.
VOLATILE = {"idle_ms", "message", "hint", "next", "settings", "cluster_id", "rules_version", "term", "connections", "watches"}
VOLATILE |= {"checkpoint_index", "data_bytes", "change_log_bytes", "bytes", "records"}
VOLATILE |= {"disk_free_bytes", "disk_reserve_bytes", "open_files", "open_files_max", "clock_ahead_ms"}
# These limits of a team are shares of the machine's memory, so both runs agree on them but another machine does not.
MEMORY_BUDGETS = ("call_bytes", "queue_bytes", "watch_bytes", "response_bytes")


def documents(text: str) -> Any:
    """Parses output as a list of JSON documents, one per line. Returns the text itself if it is not JSON."""
    try:
        return [json.loads(line) for line in text.splitlines()]
    except json.JSONDecodeError:
        return text


def run_steps(member: Member, steps: list[Any], names: dict[str, str]) -> list[Step]:
    """Runs the steps in order, with placeholders replaced from `names`. Returns each output and exit code."""
    results = []
    for step in steps:
        arguments, given = step if isinstance(step, tuple) else (step, "")
        filled = [word.format(**names) for word in arguments]
        done = member.run(*filled, given=given)
        result = {"ask": arguments, "given": given, "exit": done.returncode, "out": documents(done.stdout)}
        if done.returncode != 0 and done.stderr.startswith("{"):
            result["error"] = json.loads(done.stderr.splitlines()[0])
        results.append(result)
    return results


def common(one: Any, other: Any, name: str = "") -> Any:
    """Merges the output of two runs. Differing values, volatile values and build versions are reduced to their type."""
    if isinstance(one, dict) and isinstance(other, dict):
        merged = {key: common(one[key], other[key], key) for key in one if key in other}
        if one.get("kind") in MEMORY_BUDGETS:
            merged["most"] = {"any": "number"}
        return merged
    if isinstance(one, list) and isinstance(other, list) and len(one) == len(other) and name not in VOLATILE:
        return [common(left, right, name) for left, right in zip(one, other, strict=True)]
    is_build = name == "version" and isinstance(one, str) and re.fullmatch(r"\d+\.\d+\.\d+.*", one)
    if one == other and type(one) is type(other) and name not in VOLATILE and not is_build:
        return one
    kinds = {bool: "bool", int: "number", float: "number", str: "string", list: "list", dict: "object"}
    return {"any": kinds.get(type(one), "null")}


@contextlib.contextmanager
def joining(binaries: Path, data: Path, member: Member, addresses: list[str]) -> Iterator[None]:
    """Runs a second member that waits to be added to the first member's cluster."""
    client, peer, web = addresses
    command = [binaries / "quorated", "serve", "--member-id", "2", "--join", "true", "--data-dir", data]
    command += ["--client-listen", client, "--peer-listen", peer, "--http-listen", web]
    command += ["--initial-cluster", f"1=127.0.0.1:{member.ports[1]}/127.0.0.1:{member.ports[0]}"]
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        yield
    finally:
        process.kill()
        process.wait()


def record_twice(binaries: Path, data: Path | None, steps: list[Any], work: Path) -> tuple[list[Step], str]:
    """Runs the steps on two copies of the same data. Returns the merged output and the first run's metrics."""
    runs, metrics = [], ""
    for run in range(2):
        copy = work / f"run-{run}"
        if data is not None:
            shutil.copytree(data, copy)
        member = Member(binaries, copy, [])
        for _ in range(10 * run):  # a rejected write consumes a zxid, so later zxids differ between the runs
            member.run("delete", "/no/such/node")
        folder = work / f"files-{run}"
        folder.mkdir()
        (folder / "keys").write_text("one\ntwo\nthree\n")
        joiner, peer, web = (f"127.0.0.1:{port}" for port in free_ports(3))
        with contextlib.ExitStack() as until_then:
            if steps is MEMBERS:
                until_then.enter_context(joining(binaries, work / f"joiner-{run}", member, [joiner, peer, web]))
            names = {"folder": str(folder), "spare": member.spare, "peer": peer, "joiner": joiner}
            runs.append(run_steps(member, steps, names))
        metrics = metrics or member.metrics()
        member.stop(signal.SIGKILL)
        shutil.rmtree(copy)
        shutil.rmtree(folder)
    return [common(one, other) for one, other in zip(*runs, strict=True)], metrics


def commands(binaries: Path) -> Iterator[tuple[str, str]]:
    """Yields every command with its short help. Global options are kept only for the top-level commands."""
    left = [["quorate"], ["quorated"]]
    while left:
        words = left.pop(0)
        shown = subprocess.run([binaries / words[0], *words[1:], "-h"], capture_output=True, text=True, check=True)
        text = shown.stdout if len(words) == 1 else shown.stdout.split("\nGlobal options:")[0]
        yield " ".join(words), text
        listed = re.findall(r"^(?:.* c|C)ommands:\n((?:  .*\n)+)", text, re.MULTILINE)
        names = re.findall(r"^  ([a-z]\S*)", "".join(listed), re.MULTILINE)
        left += [[*words, name] for name in names if name != "help"]


def series(metrics: str) -> Iterator[str]:
    """Yields one line per metric, with its name, type and label names."""
    types = dict(re.findall(r"^# TYPE (\S+) (\S+)$", metrics, re.MULTILINE))
    found: dict[str, set[str]] = {name: set() for name in types}
    for name, labels in re.findall(r"^([a-z_]+)(?:\{(.*)\})? ", metrics, re.MULTILINE):
        family = name if name in types else re.sub(r"_(bucket|sum|count)$", "", name)
        found[family].update(re.findall(r'(\w+)="', labels))
    for name in sorted(found):
        yield " ".join([name, types[name], *sorted(found[name] - {"le"})])


def main() -> None:
    """Generates all fixtures in the output directory."""
    binaries, out = Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve()
    out.mkdir(parents=True, exist_ok=True)
    recordings: dict[str, Any] = {}
    with tempfile.TemporaryDirectory(prefix="quorate-release-") as name:
        work = Path(name)
        long_sessions = ["--session-timeout-min-ms", HOUR_MS, "--session-timeout-max-ms", HOUR_MS]

        # First fixture: a checkpoint, log entries after it, and a graceful shutdown.
        stopped = Member(binaries, work / "stopped", [*long_sessions, "--checkpoint-seconds", "1"])
        store_nodes(stopped)
        (out / "snapshot").unlink(missing_ok=True)
        wait_for(
            "a checkpoint has all nodes",
            lambda: (
                (status := stopped.do("cluster", "status")["members"][0])["checkpoint_index"]
                >= status["applied_index"] - 1
            ),
        )
        open_sessions(stopped)
        stopped.do("snapshot", "save", str(out / "snapshot"))
        (out / "snapshot").chmod(0o644)
        recordings["digests"] = [stopped.do("cluster", "digest", "--verify")]
        stopped.stop(signal.SIGTERM)

        # Second fixture: no checkpoint, a log of two segments (64 MiB each), and a crash.
        killed = Member(binaries, work / "killed", [*long_sessions, "--checkpoint-seconds", "36000"])
        killed.do("create", "/filled")
        for _ in range(70):
            killed.do("set", "/filled", "-", given="z" * 1_000_000)
        killed.do("set", "/filled", "enough")
        store_nodes(killed)
        open_sessions(killed)
        recordings["digests"].append(killed.do("cluster", "digest", "--verify"))
        killed.stop(signal.SIGKILL)

        with tarfile.open(out / "members.tar.gz", "w:gz", compresslevel=9) as archive:
            for member in ("stopped", "killed"):
                archive.add(work / member, member)
        for member in ("stopped", "killed"):
            recordings[member], _ = record_twice(binaries, work / member, READS + WRITES, work)
        # Repeat the commands after a restore from the snapshot. Skip watches: earlier changes cannot be replayed.
        restore = [binaries / "quorated", "restore", "--snapshot", out / "snapshot", "--member-id", "1"]
        subprocess.run([*restore, "--data-dir", work / "restored"], check=True, capture_output=True)
        steps = [step for step in READS + WRITES if step[0] != "watch"]
        recordings["restored"], _ = record_twice(binaries, work / "restored", steps, work)
        recordings["members"], _ = record_twice(binaries, None, MEMBERS, work)
        recordings["fresh"], metrics = record_twice(binaries, None, FRESH, work)
    folder = out / "responses"
    folder.mkdir(exist_ok=True)
    for name, results in recordings.items():
        lines = (json.dumps(result, ensure_ascii=False, separators=(",", ":")) for result in results)
        (folder / f"{name}.jsonl").write_text("".join(f"{line}\n" for line in lines))
    (out / "help.json").write_text(json.dumps(dict(commands(binaries)), ensure_ascii=False, indent=1) + "\n")
    (out / "metrics.txt").write_text("".join(f"{line}\n" for line in series(metrics)))
    defaults = subprocess.run([binaries / "quorated", "config", "--print-default"], capture_output=True, check=True)
    (out / "quorate.default.toml").write_bytes(defaults.stdout)


if __name__ == "__main__":
    main()
