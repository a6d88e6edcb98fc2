"""Reads the commands of a program from its help, and gives them a cluster in which every kind of name exists."""

import json
import os
import re
import shutil
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from support.cluster import Cluster
from support.command_line import QUORATE, run
from support.ports import free_port

OWNER = "digest:owner:owner-password"
# The status of a command that had to be killed.
RUNNING = -9


@dataclass(frozen=True)
class Argument:
    """An option with its `flag`, or a positional argument without one. A switch has no `value`."""

    flag: str
    value: str
    is_required: bool

    @property
    def name(self) -> str:
        return self.flag or self.value


@dataclass(frozen=True)
class Command:
    name: str
    arguments: tuple[Argument, ...]


def commands(program: str, *words: str) -> Iterator[Command]:
    """Yields the commands without subcommands."""
    text = run(program, *words, "-h").split("\nGlobal options:")[0]
    usage, _, sections = text.partition("Usage: ")[2].partition("\n")
    if usage.endswith("<COMMAND>"):
        for child in re.findall(r"^  (?!help )([a-z][a-z-]*)  ", sections, re.MULTILINE):
            yield from commands(program, *words, child)
        return
    # What follows `--` belongs to another program.
    own = usage.replace("[-- ", "-- ").split(" -- ")[0]
    arguments = [
        Argument("", value, bracket == "<")
        for bracket, value in re.findall(r"^  ([<\[])(\S+?)[>\]]", sections, re.MULTILINE)
        if re.search(rf"[<\[|]{re.escape(value)}[>\]|]", own)
    ]
    for flag, value in re.findall(r"^  (?:-\w, |    )(--[\w-]+)(?: \[?<(\S+)>)?", sections, re.MULTILINE):
        arguments.append(Argument(flag, value, flag in own.split()))
    yield Command(" ".join(words), tuple(argument for argument in arguments if argument.flag != "--help"))


CONTENTS = f"""\
put /app/child value
put /app/private/secret secret
put /other/child value
config put limit 1
config put limit 2
config put private secret
config export limit --to east
service register shop/web a --port http=80 --address 10.0.0.1 --release v1 --persistent --check ttl:1h
service heartbeat shop/web a
service register shop/web b --port http=80 --address 10.0.0.2 --release v2 --persistent
service register shop/web secret --port http=80 --address 10.0.0.3 --release v2 --persistent
service policy shop/web --balancing ring-hash --route prefix=/new,to=v2 --request-timeout 1s
service export shop/web --to east
put /quorate/sources/east '{{"stale_after_ms":3600000}}'
quota set /app --nodes 1000
team create pay digest:pay:pay-password
role grant shop user:ann
role allow shop r /shop
token create ci
auth {OWNER}
acl set /app/private auth::cdrwa
acl set /quorate/config/private auth::cdrwa
acl set /quorate/registry/shop/web/instances/secret auth::cdrwa
"""


class World:
    """A member and a directory of files, which `reset` returns to their first state."""

    def __init__(self, member: Cluster) -> None:
        self.member = member
        self.files, self.data = member.directory / "files", member.directory / "1"
        self.unused_address = f"127.0.0.1:{free_port()}"
        self.files.mkdir()
        # No command may find a Kubernetes cluster or a named cluster of the machine.
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(self.files), "EDITOR": "true"}
        self.environment["KUBECONFIG"] = str(self.files / "no-kubeconfig")
        (self.files / "transaction").write_text("set /app/child changed\n")
        for line, stdin in [
            ("user add ann", "first-password\n"),
            ("shell", CONTENTS),
            (f"link create west --remote-endpoints {self.unused_address} --as home", ""),
            ("export file tree.json --path /other", ""),
            ("backup run --once --to backup", ""),
            ("snapshot save snapshot", ""),
            ("tls create-ca", ""),
            ("tls create-cert client ann", ""),
        ]:
            result = self.quorate(line.split(), stdin=stdin)
            assert result.returncode == 0, result
        self.first = self.state()
        member.kill(0)
        for directory in self.files, self.data:
            shutil.copytree(directory, directory.with_suffix(".first"), ignore=shutil.ignore_patterns("*.sock"))
        member.restart(0)

    def call(
        self,
        command: Sequence[str],
        stdin: str = "",
        stdout: int | IO[bytes] = subprocess.PIPE,
        variables: Mapping[str, str] | None = None,
    ) -> subprocess.CompletedProcess[str]:
        environment = {**self.environment, **(variables or {})}
        try:
            return subprocess.run(
                command,
                input=stdin,
                stdout=stdout,
                stderr=subprocess.PIPE,
                text=True,
                cwd=self.files,
                env=environment,
                timeout=20,
                check=False,
            )
        except subprocess.TimeoutExpired:
            return subprocess.CompletedProcess(command, RUNNING, "", "")

    def quorate(
        self, words: Sequence[str], stdin: str = "", stdout: int | IO[bytes] = subprocess.PIPE
    ) -> subprocess.CompletedProcess[str]:
        """Runs a command with all rights, unless it has endpoints of its own."""
        variables = {"QUORATE_ENDPOINTS": self.member.admin_socket, "QUORATE_TIMEOUT": "5s"}
        return self.call([QUORATE, *words], stdin, stdout, variables)

    def nodes(self) -> dict[str, dict[str, object]]:
        """Returns all nodes with their data and metadata, except the status that the leader keeps of each link."""
        listed = self.member.superuser("ls", "-R", "--data", "--stat", "/")["children"]
        return {f"/{node['name']}": node for node in listed if not re.match(r"quorate/links/.+/", node["name"])}

    def state(self) -> tuple[str, dict[Path, bytes]]:
        """Returns what a command may have changed. Unlike the cluster's digest, it has no sessions and no times."""
        versions = ("version", "aversion", "mzxid")
        nodes = {
            path: [node.get("data"), *(value for key, value in dict(node["stat"]).items() if key in versions)]
            for path, node in self.nodes().items()
        }
        return json.dumps(nodes), {path: path.read_bytes() for path in self.files.rglob("*") if path.is_file()}

    def reset(self) -> bool:
        """Undoes all changes, and returns whether there were any."""
        state = self.state()
        if state == self.first:
            return False
        shutil.rmtree(self.files)
        shutil.copytree(self.files.with_suffix(".first"), self.files)
        if state[0] != self.first[0]:
            self.member.kill(0)
            shutil.rmtree(self.data)
            shutil.copytree(self.data.with_suffix(".first"), self.data)
            self.member.restart(0)
        return True
