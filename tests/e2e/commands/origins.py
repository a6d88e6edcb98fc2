"""The ways in which an instance gets into the registry, each with the same life: start, be replaced, and leave."""

import contextlib
import json
import os
import threading
import uuid
from http.server import ThreadingHTTPServer
from urllib.request import Request, urlopen

from support.polling import eventually
from support.programs import spawn
from support.web_server import QuietHandler


class Origin:
    """One instance of the service `name`, on `port`. `own_id` is what its application calls it."""

    def __init__(self, cluster, stack, work, name: str, port: int = 8081) -> None:
        self.cluster, self.stack, self.work, self.name, self.port = cluster, stack, work, name, port
        self.own_id = "Web_1"
        self.starts = 0
        self.prepare()

    def prepare(self) -> None:
        pass

    def run(self, *arguments: str):
        return spawn(self.stack, [*self.cluster.cli.command, *arguments], self.work / "origin.log")

    def instance(self) -> dict | None:
        shown = self.cluster.cli.attempt("-o", "json", "service", "show", self.name).stdout
        return next(iter(json.loads(shown or "{}").get("instances", [])), None)

    def start(self) -> dict:
        """Starts a new process, which replaces a killed one whose registration remains, and returns its instance."""
        self.starts += 1
        self.register()
        return self.await_zone()

    def register(self) -> None:
        raise NotImplementedError

    def zone(self) -> str:
        """Each registration has its own zone, so that a test can wait for it."""
        return f"zone-{self.starts}"

    def await_zone(self) -> dict:
        eventually(lambda: (self.instance() or {}).get("zone"), self.zone())
        return self.instance()

    def update(self) -> None:
        """Lets the running process change its registration, if it can."""

    def unregister(self) -> None:
        raise NotImplementedError

    def leave(self) -> None:
        self.unregister()
        eventually(self.instance, None)


class Library(Origin):
    """`service register` uses the Rust SDK."""

    process = None

    def prepare(self) -> None:
        self.own_id = "web-1"

    def register(self) -> None:
        self.unregister()
        options = [f"--port={self.port}", "--ttl=4s", f"--generation={self.starts}", f"--zone={self.zone()}"]
        self.process = self.run("service", "register", self.name, self.own_id, *options)

    def unregister(self) -> None:
        if self.process:
            self.process.kill()


class Consul(Origin):
    def put(self, path: str, body: object = None) -> None:
        url = f"http://{self.cluster.addresses('consul')[0]}/v1/agent/service/{path}"
        urlopen(Request(url, json.dumps(body).encode(), method="PUT")).close()

    def register(self) -> None:
        definition = {"ID": self.own_id, "Name": self.name, "Address": "127.0.0.1", "Port": self.port}
        self.put("register", {**definition, "Meta": {"zone": self.zone()}})

    def await_zone(self) -> dict:
        return eventually(self.instance)

    def unregister(self) -> None:
        self.put(f"deregister/{self.own_id}")


class ZooKeeper(Origin):
    def prepare(self) -> None:
        self.root = f"/{uuid.uuid4().hex}"
        self.run("zookeeper", "sync", self.root, "--namespace=default", f"--source={self.root[1:]}")

    def register(self) -> None:
        self.own_id = str(uuid.uuid4())
        self.write_node()

    def write_node(self) -> None:
        record = {"address": "127.0.0.1", "port": self.port, "payload": {"metadata": {"zone": self.zone()}}}
        self.cluster.cli.run("put", f"{self.root}/{self.name}/{self.own_id}", json.dumps(record))

    def update(self) -> None:
        self.starts += 1
        self.write_node()
        self.await_zone()

    def unregister(self) -> None:
        self.cluster.cli.run("delete", "--recursive", f"{self.root}/{self.name}")


class Kubernetes(Origin):
    """A pod of a StatefulSet on the host's network, which keeps its name and its address."""

    def prepare(self) -> None:
        self.own_id = "web-0"
        self.slice = None
        self.changed = threading.Condition()
        metadata = {"name": self.name, "namespace": "default", "resourceVersion": "1"}
        self.service = {"metadata": metadata, "spec": {"ports": [{"name": "http", "port": 80}]}}
        server = ThreadingHTTPServer(("127.0.0.1", 0), ApiServer)
        server.origin = self
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.stack.callback(server.shutdown)
        settings = {
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test"}}],
            "clusters": [{"name": "test", "cluster": {"server": f"http://127.0.0.1:{server.server_port}"}}],
        }
        (self.work / "kubeconfig").write_text(json.dumps(settings))
        proxies = [f"--unset={name}" for name in os.environ if name.lower().endswith("_proxy")]
        command = [*self.cluster.cli.command, "kubernetes", "sync", f"--source={uuid.uuid4().hex}"]
        spawn(self.stack, ["env", *proxies, f"KUBECONFIG={self.work}/kubeconfig", *command], self.work / "origin.log")

    def register(self) -> None:
        self.pod = {"name": self.own_id, "uid": str(uuid.uuid4())}
        self.publish(self.pod)

    def update(self) -> None:
        self.starts += 1
        self.publish(self.pod)
        self.await_zone()

    def unregister(self) -> None:
        self.publish()

    def publish(self, *pods: dict) -> None:
        metadata = {**self.service["metadata"], "labels": {"kubernetes.io/service-name": self.name}}
        endpoints = [{"addresses": ["127.0.0.1"], "zone": self.zone(), "targetRef": pod} for pod in pods]
        ports = [{"name": "http", "port": self.port}]
        with self.changed:
            self.slice = {"metadata": metadata, "addressType": "IPv4", "ports": ports, "endpoints": endpoints}
            self.changed.notify_all()


class ApiServer(QuietHandler):
    """Lists one Service, and streams its EndpointSlice. tests/third_party/kubernetes uses a real API server."""

    def do_GET(self) -> None:
        origin, is_slices = self.server.origin, "endpointslices" in self.path
        if "/namespaces/" in self.path:
            self.respond(403, {"kind": "Status", "status": "Failure", "reason": "Forbidden", "code": 403})
        elif "watch=true" not in self.path:
            self.respond(200, {"metadata": {"resourceVersion": "1"}, "items": [] if is_slices else [origin.service]})
        else:
            self.send_response(200)
            self.end_headers()
            with contextlib.suppress(ConnectionError):
                self.watch(origin, is_slices)

    def watch(self, origin: Kubernetes, is_slices: bool) -> None:
        """Sends the slice, and again after each change. An idle watch ends, and the syncer starts another."""
        sent = None
        with origin.changed:
            while origin.changed.wait_for(lambda sent=sent: is_slices and origin.slice is not sent, timeout=5):
                sent = origin.slice
                self.wfile.write(json.dumps({"type": "MODIFIED", "object": sent}).encode() + b"\n")

    def respond(self, status: int, document: dict) -> None:
        self.send_response(status)
        self.end_headers()
        self.wfile.write(json.dumps(document).encode())
