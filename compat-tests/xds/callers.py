"""Shared helpers of the xDS tests: backends that respond with their own address, and the clients that call them.

The backends are gRPC servers on loopback. grpcio and Node's gRPC call them as `xds:///SERVICE`. They are also called
through an Envoy that is configured by `quorate xds bootstrap --envoy`.
"""

import contextlib
import json
import os
import subprocess
import threading
import time
from concurrent import futures

import grpc
from ports import free_port
from programs import Program

from quorate.v1 import registry_pb2

WORK = os.environ["WORK"]
ENVOY = os.environ["ENVOY"]
NODE = os.environ.get("NODE_MODULES", "")
METHOD = "/tests.Who/Ask"
OTHER_METHOD = "/tests.Other/Ask"  # served like METHOD, for routes by path
KEY = "quorate-key"
ZONE = "near"  # the zone of all callers
CALL_TIMEOUT = 20.0  # per-call timeout in seconds


def quorate(endpoints, *arguments):
    command = [os.environ["QUORATE"], "--endpoints", endpoints, *arguments]
    return subprocess.run(command, check=True, capture_output=True, text=True, timeout=60).stdout


def xds_clients(endpoints, nodes):
    """Returns `quorate xds clients` once it lists all of `nodes`. It omits the clients of a member that responds late."""
    began = time.monotonic()
    while True:
        listing = json.loads(quorate(endpoints, "xds", "clients", "-o", "json"))
        if set(nodes) <= {client["node"] for client in listing["clients"]}:
            return listing["clients"]
        assert time.monotonic() - began < 30, f"expected {sorted(nodes)}, got {listing}"


class Instances:
    """The backend servers of one service, and their registrations."""

    def __init__(self, registry, service, namespace=""):
        self.registry, self.service, self.namespace, self.servers = registry, service, namespace, {}
        self.connections = set()  # (instance name, peer address) of every connection seen

    def start(self, name, **fields):
        server = grpc.server(futures.ThreadPoolExecutor(max_workers=8))
        address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"

        def handle(_request, context):
            self.connections.add((name, context.peer()))
            return address.encode()

        handler = grpc.unary_unary_rpc_method_handler(handle)
        for service, method in (path.strip("/").split("/") for path in (METHOD, OTHER_METHOD)):
            server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(service, {method: handler})])
        server.start()
        self.servers[name] = (server, address)
        self.register(name, **fields)
        return address

    def register(self, name, **fields):
        port = int(self.servers[name][1].split(":")[1])
        instance = registry_pb2.Instance(id=name, address="127.0.0.1", ports={"main": port}, **fields)
        request = registry_pb2.RegisterRequest(namespace=self.namespace, service=self.service, instance=instance)
        self.registry.Register(request, timeout=CALL_TIMEOUT)

    def remove(self, name):
        """Removes an instance gracefully: drains it, deregisters it, and lets in-flight calls finish."""
        request = registry_pb2.SetModeRequest(service=self.service, instance_id=name, mode=registry_pb2.MODE_DRAINING)
        self.registry.SetMode(request, timeout=CALL_TIMEOUT)
        time.sleep(0.3)
        self.registry.Deregister(registry_pb2.DeregisterRequest(service=self.service, instance_id=name), timeout=CALL_TIMEOUT)
        self.servers.pop(name)[0].stop(grace=5)

    def stop(self):
        for server, _ in self.servers.values():
            server.stop(None)


class Caller:
    """Calls a service over one channel."""

    def __init__(self, channel, path=METHOD, headers=None):
        self.channel, self.headers = channel, headers or {}
        self.method = channel.unary_unary(path)

    def calling(self, path=METHOD, headers=None):
        """Returns a caller on the same channel that sends this path and these headers."""
        return Caller(self.channel, path, headers)

    def send(self, key=None, wait=True):
        metadata = [*self.headers.items(), *([(KEY, key)] if key else [])]
        return self.method.future(b"", metadata=metadata, timeout=CALL_TIMEOUT, wait_for_ready=wait)

    def responders(self, count, keys=None):
        responses = []
        while len(responses) < count:
            some = range(len(responses), min(count, len(responses) + 500))
            calls = [self.send(keys[number] if keys else None) for number in some]
            responses += [call.result().decode() for call in calls]
        return responses

    def wait_for_backends(self, expected):
        """Waits until calls reach exactly the given addresses, and returns the elapsed seconds."""
        began = time.monotonic()
        while set(self.responders(4 * len(expected))) != set(expected):
            assert time.monotonic() - began < 30, f"expected {expected}, got {set(self.responders(20))}"
        return time.monotonic() - began


class EnvoyCaller(Caller):
    """Calls a service through Envoy. Unlike a gRPC client, Envoy rejects a call to a service that it has not received yet."""

    has_route = False

    def responders(self, count, keys=None):
        if not self.has_route:
            began = time.monotonic()
            while (call := self.send()).code() == grpc.StatusCode.UNIMPLEMENTED:
                assert time.monotonic() - began < 30, "Envoy has no route to the service"
            call.result()
            self.has_route = True
        return super().responders(count, keys)


class NodeCaller(Caller):
    """Calls a service with Node's gRPC client, through the process that runs caller.js."""

    def __init__(self, process, service, path=METHOD, headers=None):
        self.process, self.service, self.path, self.headers = process, service, path, headers or {}

    def calling(self, path=METHOD, headers=None):
        return NodeCaller(self.process, self.service, path, headers)

    def responders(self, count, keys=None):
        responses = []
        while len(responses) < count:
            some = range(len(responses), min(count, len(responses) + 500))
            batch = {"service": self.service, "count": len(some), "keys": [keys[number] for number in some] if keys else None}
            self.process.stdin.write(json.dumps({**batch, "path": self.path, "headers": self.headers}) + "\n")
            self.process.stdin.flush()
            line = self.process.stdout.readline()
            assert line, "the Node client has exited"
            result = json.loads(line)
            if result["failures"]:
                raise NodeFailure(result["failures"][0])
            responses += result["responses"]
        return responses

    def send(self, key=None, wait=True):
        call = futures.Future()
        try:
            call.set_result(self.responders(1, [key] if key else None)[0].encode())
        except NodeFailure as failure:
            call.set_exception(failure)
        return call


class NodeFailure(grpc.RpcError):
    def code(self):
        return self.args[0]

    def details(self):
        return "reported by the Node client"


def envoy(endpoints, name, *options, variant="DELTA_GRPC"):
    """Returns an Envoy, not started yet, with the configuration that `quorate xds bootstrap --envoy` prints."""
    port = free_port()
    options = ["--zone", ZONE, "--envoy", "--listen", f"127.0.0.1:{port}", "--node", name, *options]
    config = json.loads(quorate(endpoints, "xds", "bootstrap", *options))
    config["dynamic_resources"]["ads_config"]["api_type"] = variant
    path = os.path.join(WORK, f"{name}.json")
    with open(path, "w", encoding="utf-8") as file:
        json.dump(config, file)
    return Program(name, [ENVOY, "-c", path, "--concurrency", "1", "--disable-hot-restart", "-l", "warning"], port, WORK)


def through(port, service):
    return EnvoyCaller(grpc.insecure_channel(f"127.0.0.1:{port}", options=[("grpc.default_authority", service)]))


class Clients:
    """The xDS clients under test: grpcio, Node's gRPC, and Envoy with delta and state-of-the-world xDS."""

    def __init__(self, endpoints):
        bootstrap = os.path.join(WORK, "bootstrap.json")
        with open(bootstrap, "w", encoding="utf-8") as file:
            file.write(quorate(endpoints, "xds", "bootstrap", "--zone", ZONE, "--node", "grpcio"))
        # gRPC reads this variable when the first xds channel is created.
        os.environ["GRPC_XDS_BOOTSTRAP"] = bootstrap
        self.node, self.envoys, self.running = None, {}, contextlib.ExitStack()
        if NODE:
            own = os.path.join(WORK, "node.json")
            with open(own, "w", encoding="utf-8") as file:
                file.write(quorate(endpoints, "xds", "bootstrap", "--zone", ZONE, "--node", "node"))
            environment = {**os.environ, "GRPC_XDS_BOOTSTRAP": own, "NODE_PATH": NODE}
            command = ["node", os.path.join(os.path.dirname(__file__), "caller.js")]
            pipe = subprocess.PIPE
            self.node = subprocess.Popen(command, env=environment, stdin=pipe, stdout=pipe, text=True)
        if ENVOY:
            for name, variant in (("envoy-delta", "DELTA_GRPC"), ("envoy-sotw", "GRPC")):
                self.envoys[name] = self.running.enter_context(envoy(endpoints, name, "--namespaces", "default,shop", variant=variant))

    def of(self, service):
        # The channel stays open, because grpcio ends its xDS stream with its last channel.
        callers = {"grpcio": Caller(self.running.enter_context(grpc.insecure_channel(f"xds:///{service}")))}
        if self.node:
            callers["node"] = NodeCaller(self.node, service)
        callers.update({name: through(proxy.port, service) for name, proxy in self.envoys.items()})
        return callers

    def stop(self):
        """Stops the clients. Fails if one has exited already."""
        with self.running:
            if self.node:
                assert self.node.poll() is None, "the Node client has exited"
                self.node.terminate()
                self.node.wait(timeout=60)


class Load:
    """Sends sequential calls through every caller until the `with` block ends and each has made at least `calls`."""

    def __init__(self, callers, calls):
        self.callers, self.calls = callers, calls
        self.is_over, self.failures, self.counts = threading.Event(), [], dict.fromkeys(callers, 0)
        self.threads = [threading.Thread(target=self.call, args=each) for each in callers.items()]

    def call(self, name, caller):
        while not self.is_over.is_set() or self.counts[name] < self.calls:
            try:
                caller.send(key=str(self.counts[name]), wait=False).result()
            except grpc.RpcError as error:
                self.failures.append(f"{name}: {error.code()} {error.details()}")
            except Exception as error:  # noqa: BLE001 - an exception that ends a thread would not fail the test
                self.failures.append(f"{name} stopped calling: {error}")
                return
            self.counts[name] += 1

    def __enter__(self):
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self.is_over.set()
        for thread in self.threads:
            thread.join()

    def wait_for_calls(self, count):
        """Waits until every caller has made `count` calls, or one has stopped."""
        while min(self.counts.values()) < count and all(thread.is_alive() for thread in self.threads):
            time.sleep(0.01)

    def check(self):
        total = sum(self.counts.values())
        assert not self.failures, f"{len(self.failures)} of {total} calls failed: {self.failures[:5]}"
        return total
