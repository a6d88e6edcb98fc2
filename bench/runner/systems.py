"""The command lines of Quorate and its peers, and the ways to ask a member for its state."""

import http.client
import json
import socket
from abc import ABC, abstractmethod
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from . import programs
from .programs import Command

HOST = "127.0.0.1"
# The smallest cluster that tolerates a failure. Further members of Quorate join as observers.
VOTERS = 3
# ZooKeeper uses the port `http` for its elections, and Consul for its gossip.
LISTENERS = ("client", "peer", "http", "zookeeper", "consul", "dns")
PROBE_TIMEOUT_SECONDS = 5


@dataclass(frozen=True)
class Member:
    id: int
    directory: Path
    ports: dict[str, int]

    @property
    def log(self) -> Path:
        return self.directory.with_suffix(".log")

    def address(self, listener: str = "client") -> str:
        return f"{HOST}:{self.ports[listener]}"

    def get(self, path: str, listener: str = "http") -> str:
        """Returns the body of an HTTP response. Raises `OSError` unless its status is 200."""
        with closing(http.client.HTTPConnection(HOST, self.ports[listener], PROBE_TIMEOUT_SECONDS)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            if response.status != http.HTTPStatus.OK:
                raise OSError(f"{path} of member {self.id} has the status {response.status}")
            return response.read().decode()

    def metrics(self, listener: str = "http") -> dict[str, float]:
        """Returns the value of each series."""
        lines = [line for line in self.get("/metrics", listener).splitlines() if line and not line.startswith("#")]
        return {series: float(value) for series, _, value in (line.rpartition(" ") for line in lines)}


class System(ABC):
    # The column in tables. In lower case, it tells a client which protocol to use.
    name: str
    is_jvm = False

    @abstractmethod
    def command(self, member: Member, voters: list[Member]) -> Command:
        """Writes a member's configuration, and returns its command line."""

    @abstractmethod
    def is_leader(self, member: Member) -> bool:
        """Raises `OSError` while the member does not serve clients."""


class Quorate(System):
    """Has its default settings apart from `flags`, in which `{id}` stands for the member's id."""

    name = "Quorate"

    def __init__(self, *flags: str, frontends: tuple[str, ...] = (), program: Path | None = None) -> None:
        self.flags = flags
        self.listeners = ("client", "peer", "http", *frontends)
        self.program = program or programs.quorated()

    def command(self, member: Member, voters: list[Member]) -> Command:
        initial = ",".join(f"{voter.id}={voter.address('peer')}/{voter.address()}" for voter in voters)
        command: Command = [self.program, "serve", f"--member-id={member.id}", f"--data-dir={member.directory}"]
        command += [f"--initial-cluster={initial}", *(flag.replace("{id}", str(member.id)) for flag in self.flags)]
        command += [f"--{listener}-listen={member.address(listener)}" for listener in self.listeners]
        command.append("--admin-access=anyone")
        # All clients have the same address.
        command += ["--zookeeper-connections=100000", "--client-connections-per-address=100000"]
        return command if member in voters else [*command, "--join=true"]

    def is_leader(self, member: Member) -> bool:
        member.get("/readyz")
        return member.metrics()["quorate_is_leader"] == 1


class ZooKeeper(System):
    """Has the timing of its sample configuration, and the heap of its start script."""

    name = "ZooKeeper"
    is_jvm = True

    def command(self, member: Member, voters: list[Member]) -> Command:
        settings = ["tickTime=2000", "initLimit=10", "syncLimit=5", "maxClientCnxns=0", "admin.enableServer=false"]
        settings += [f"dataDir={member.directory}", f"clientPortAddress={HOST}", f"clientPort={member.ports['client']}"]
        settings += [f"server.{voter.id}={voter.address('peer')}:{voter.ports['http']}" for voter in voters]
        member.directory.mkdir(exist_ok=True)
        (member.directory / "myid").write_text(str(member.id))
        (member.directory / "zoo.cfg").write_text("\n".join(settings))
        options = [
            "-Xmx1000m",
            "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
            "-cp",
            f"{programs.peers()}/zookeeper/*",
        ]
        return ["java", *options, "org.apache.zookeeper.server.quorum.QuorumPeerMain", member.directory / "zoo.cfg"]

    def is_leader(self, member: Member) -> bool:
        with socket.create_connection((HOST, member.ports["client"]), PROBE_TIMEOUT_SECONDS) as connection:
            connection.sendall(b"srvr")
            status = connection.makefile().read()
        if "Mode: " not in status:
            raise OSError(f"member {member.id} does not serve clients")
        return "Mode: leader" in status


class Etcd(System):
    """Has its default settings."""

    name = "etcd"

    def command(self, member: Member, voters: list[Member]) -> Command:
        initial = ",".join(f"{voter.id}=http://{voter.address('peer')}" for voter in voters)
        client_url = f"http://{member.address()}"
        peer_url = f"http://{member.address('peer')}"
        flags = [f"--name={member.id}", f"--data-dir={member.directory}", f"--initial-cluster={initial}"]
        flags += [f"--listen-client-urls={client_url}", f"--advertise-client-urls={client_url}"]
        flags += [f"--listen-peer-urls={peer_url}", f"--initial-advertise-peer-urls={peer_url}"]
        return [programs.peers() / "etcd", *flags]

    def is_leader(self, member: Member) -> bool:
        member.get("/health", "client")
        return member.metrics("client")["etcd_server_is_leader"] == 1


class Consul(System):
    """Has the timing that its manual recommends for production. The servers also act as the agents."""

    name = "Consul"

    def command(self, member: Member, voters: list[Member]) -> Command:
        ports = {"http": "consul", "dns": "dns", "server": "peer", "serf_lan": "http"}
        settings = {
            "server": True,
            "bootstrap_expect": len(voters),
            "node_name": f"server-{member.id}",
            "data_dir": str(member.directory),
            "bind_addr": HOST,
            "ports": {name: member.ports[listener] for name, listener in ports.items()} | {"serf_wan": -1},
            "retry_join": [voter.address("http") for voter in voters if voter != member],
            "retry_interval": "1s",
            "performance": {"raft_multiplier": 1},
            "limits": {"http_max_conns_per_client": 100_000},
            "disable_update_check": True,
            "log_level": "warn",
        }
        file = member.directory.with_suffix(".json")
        file.write_text(json.dumps(settings))
        return [programs.peers() / "consul", "agent", "-config-file", file]

    def is_leader(self, member: Member) -> bool:
        return bool(json.loads(member.get("/v1/status/leader", "consul")) == member.address("peer"))


# The columns of a table that compares the systems.
NAMES = (Quorate.name, ZooKeeper.name, Etcd.name)


def all_systems() -> list[System]:
    return [Quorate(), ZooKeeper(), Etcd()]
