"""Runs three members of etcd or ZooKeeper from the directory PEERS, with the settings of quorate-bench."""

import os
import socket
from pathlib import Path

from support.cluster import Servers
from support.polling import TIMEOUT, eventually
from support.ports import free_port

PEERS = Path(os.environ["PEERS"])


class Etcd(Servers):
    def __init__(self) -> None:
        super().__init__()
        ports = [free_port(2) for _ in range(3)]
        self.endpoints = [f"127.0.0.1:{port}" for port in ports]
        self.probes = [(port, "/health") for port in ports]
        peer_urls = {port: f"http://127.0.0.1:{port + 1}" for port in ports}
        initial = ",".join(f"{port}={url}" for port, url in peer_urls.items())
        for port, peer_url in peer_urls.items():
            url = f"http://127.0.0.1:{port}"
            options = [f"--name={port}", f"--data-dir={self.directory}/{port}", f"--initial-cluster={initial}"]
            options += [f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
            options += [f"--listen-peer-urls={peer_url}", f"--initial-advertise-peer-urls={peer_url}"]
            self.commands.append([PEERS / "etcd", *options])


class ZooKeeper(Servers):
    def __init__(self) -> None:
        super().__init__()
        self.ports = [free_port(3) for _ in range(3)]
        self.endpoints = [f"127.0.0.1:{port}" for port in self.ports]
        common = ["tickTime=2000", "initLimit=10", "syncLimit=5", "maxClientCnxns=0", "admin.enableServer=false"]
        common += [f"server.{id}=127.0.0.1:{port + 1}:{port + 2}" for id, port in enumerate(self.ports, 1)]
        java = ["java", "-Xmx1000m", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", f"{PEERS}/zookeeper/*"]
        for id, port in enumerate(self.ports, 1):
            data = self.directory / str(id)
            data.mkdir()
            (data / "myid").write_text(str(id))
            own = [f"dataDir={data}", "clientPortAddress=127.0.0.1", f"clientPort={port}"]
            (data / "zoo.cfg").write_text("\n".join(common + own))
            self.commands.append([*java, "org.apache.zookeeper.server.quorum.QuorumPeerMain", data / "zoo.cfg"])

    def wait_until_ready(self, *indexes: int) -> None:
        eventually(lambda: all(map(is_serving, self.ports)), interval=0.5, ignoring=OSError)


def is_serving(port: int) -> bool:
    with socket.create_connection(("127.0.0.1", port), TIMEOUT) as connection:
        connection.sendall(b"srvr")
        return "Mode: " in connection.makefile().read()
