"""A mock of Kubernetes' API server, with one Service and one pod. The tests in ../kubernetes use a real one."""

import json
import threading
from contextlib import suppress
from http.server import ThreadingHTTPServer
from typing import Any, Self
from urllib.parse import parse_qs, urlsplit

from support.web_server import QuietHandler

Document = dict[str, Any]
WATCH_SECONDS = 15


class ApiServer(ThreadingHTTPServer):
    def __init__(self, namespace: str, service: str) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.namespace = namespace
        self.service = service
        self.pod = ""
        self.version = 1
        self.changed = threading.Condition()

    def __enter__(self) -> Self:
        threading.Thread(target=self.serve_forever, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    def kubeconfig(self) -> str:
        cluster = {"name": "test", "cluster": {"server": f"http://127.0.0.1:{self.server_port}"}}
        context = {"name": "test", "context": {"cluster": "test"}}
        return json.dumps({"clusters": [cluster], "contexts": [context], "current-context": "test"})

    def replace_pod(self, name: str) -> None:
        with self.changed:
            self.pod = name
            self.version += 1
            self.changed.notify_all()

    def objects(self, kind: str) -> list[Document]:
        metadata: Document = {"namespace": self.namespace, "name": self.service, "resourceVersion": str(self.version)}
        ports = [{"name": "http", "port": 1}]
        if kind == "services":
            return [{"metadata": metadata, "spec": {"ports": ports, "ipFamilies": ["IPv4"]}}]
        if kind == "endpointslices":
            metadata["labels"] = {"kubernetes.io/service-name": self.service}
            pod = {"addresses": ["127.0.0.1"], "targetRef": {"name": self.pod}, "conditions": {"ready": True}}
            return [{"metadata": metadata, "addressType": "IPv4", "ports": ports, "endpoints": [pod]}]
        return []


class Handler(QuietHandler):
    server: ApiServer

    def do_GET(self) -> None:
        url = urlsplit(self.path)
        query = parse_qs(url.query)
        *_, parent, name = url.path.split("/")
        api = self.server
        with suppress(ConnectionError), api.changed:
            self.send_response(200)
            self.end_headers()
            if parent == "namespaces":
                self._send({"metadata": {"name": name, "uid": f"uid-of-{name}"}})
            elif "watch" not in query:
                self._send({"metadata": {"resourceVersion": str(api.version)}, "items": api.objects(name)})
            elif api.changed.wait_for(lambda: api.version > int(query["resourceVersion"][0]), WATCH_SECONDS):
                for each in api.objects(name):
                    self._send({"type": "MODIFIED", "object": each})

    def _send(self, document: Document) -> None:
        self.wfile.write(json.dumps(document).encode() + b"\n")
