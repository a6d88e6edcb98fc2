"""The servers that the libraries call, and their service."""

import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import grpc
from google.protobuf.wrappers_pb2 import StringValue

from support.cluster import Cluster
from support.ports import free_port

# The zone of all callers.
ZONE = "near"
KEYS = [f"key-{number}" for number in range(200)]
# ESTABLISHED and CLOSE_WAIT in /proc/net/tcp.
OPEN_STATES = ("01", "08")
# A call that is held or delayed takes a thread.
THREADS = ThreadPoolExecutor(128)


class Instance(grpc.GenericRpcHandler):
    """Responds to every method with its name. With `tls`, it requires a client certificate."""

    def __init__(self, name: str, tls: list[Path] | None) -> None:
        self.name = name
        self.tls = tls
        self.port = free_port()
        self.fails = False
        self.delay = 0.0
        # While this is clear, calls are held.
        self.responsive = threading.Event()
        # The number of calls from each language.
        self.arrivals: Counter[str] = Counter()
        self.mutex = threading.Lock()
        self.start()

    def start(self) -> None:
        self.responsive.set()
        self.server = grpc.server(THREADS, [self])
        address = f"127.0.0.1:{self.port}"
        if self.tls:
            ca, certificate, key = map(Path.read_bytes, self.tls)
            self.server.add_secure_port(address, grpc.ssl_server_credentials([(key, certificate)], ca, True))
        else:
            self.server.add_insecure_port(address)
        self.server.start()

    def stop(self) -> None:
        self.responsive.set()
        self.server.stop(None).wait()

    def has_connections(self) -> bool:
        """Returns whether a caller has not closed its end of a connection to this instance."""
        # Java uses IPv6 sockets for IPv4 addresses too.
        rows = [line.split() for table in Path("/proc/net").glob("tcp*") for line in table.read_text().splitlines()]
        return any(remote.endswith(f":{self.port:04X}") and state in OPEN_STATES for _, _, remote, state, *_ in rows)

    def service(self, _details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler:
        return grpc.unary_unary_rpc_method_handler(self._respond, StringValue.FromString, StringValue.SerializeToString)

    def _respond(self, language: StringValue, context: grpc.ServicerContext) -> StringValue:
        with self.mutex:
            self.arrivals[language.value] += 1
        self.responsive.wait()
        if self.delay:
            time.sleep(self.delay)
        if self.fails:
            context.abort(grpc.StatusCode.UNAVAILABLE, f"{self.name} is failing")
        return StringValue(value=self.name)


class Service:
    """Its instances are persistent, so the registry does not notice when one stops."""

    def __init__(self, stack: ExitStack, cluster: Cluster, name: str) -> None:
        self.stack = stack
        self.cli = cluster.cli
        self.name = name

    def run(self, verb: str, *arguments: str) -> None:
        self.cli.run("service", verb, self.name, *arguments)

    def policy(self, *options: str) -> None:
        """Sets the policy, even one that does not fit the instances."""
        self.run("policy", *options, "--force")

    def start(self, name: str, tls: list[Path] | None = None) -> Instance:
        instance = Instance(name, tls)
        self.stack.callback(instance.stop)
        return instance

    def add(self, name: str, *options: str, tls: list[Path] | None = None) -> Instance:
        instance = self.start(name, tls)
        protocol = "grpcs" if tls else "grpc"
        self.run("register", name, f"--port={instance.port}", f"--protocol={protocol}", "--persistent", *options)
        return instance

    def traffic(self) -> dict[str, float]:
        """Returns the shares that `service show --traffic` prints, without those of 0."""
        shown = self.cli("service", "show", self.name, "--traffic", f"--from-zone={ZONE}")
        return {each["id"]: each["traffic"] for each in shown["instances"] if each["traffic"]}

    def owners(self) -> dict[str, str]:
        located = self.cli("ring", "locate", self.name, *KEYS)
        return {key: each["owners"][0]["id"] for key, each in zip(KEYS, located, strict=True)}
