"""A new one-member cluster of one build, with a team, and with an operator who inspects and changes it."""

import os
import shutil
import subprocess
from contextlib import ExitStack
from functools import cache
from pathlib import Path
from typing import Any

import grpc
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase

from support.cluster import Cluster
from support.polling import TIMEOUT

TEAM = "shop"
HOME = f"/apps/{TEAM}"
# No session expires during a sequence, however slow the machine is.
TTL_MS = 3_600_000
RESOURCES = ("nodes", "bytes", "sessions", "watches")
FIRST_ZXID = 100
CHANNEL_OPTIONS = [("grpc.enable_http_proxy", 0), ("grpc.default_authority", "localhost")]

message_class = cache(GetMessageClass)


def read_schema(binaries: Path) -> DescriptorPool:
    """Returns the gRPC API of a build, as its reflection service describes it."""
    schema = DescriptorPool()
    added = set()
    with (
        Cluster(1, program=binaries / "quorated") as cluster,
        grpc.insecure_channel(cluster.endpoints[0], CHANNEL_OPTIONS) as channel,
    ):
        reflection = ProtoReflectionDescriptorDatabase(channel)

        def add(file: Any) -> None:
            for name in file.dependency:
                add(reflection.FindFileByName(name))
            if file.name not in added:
                added.add(file.name)
                schema.Add(file)

        for service in reflection.get_services():
            if service.startswith("quorate.v1."):
                add(reflection.FindFileContainingSymbol(service))
    return schema


class Member:
    """Runs until `stack` closes. It is called through the gRPC API that `schema` describes."""

    def __init__(self, binaries: Path, stack: ExitStack, schema: DescriptorPool) -> None:
        self.binaries = binaries
        self.stack = stack
        options = [f"--session-timeout-max-ms={TTL_MS}"]
        self.cluster = Cluster(1, *options, frontends=["zookeeper", "consul"], program=binaries / "quorated")
        stack.callback(shutil.rmtree, self.cluster.directory)
        stack.enter_context(self.cluster)
        self.channel = self.connect(self.cluster.endpoints[0])
        self.admin_channel = self.connect(self.cluster.admin_socket)
        self.schema = schema
        self.operate("cluster", "upgrade").check_returncode()
        # The generator of Consul's keys has many below "a".
        self.operate("team", "create", TEAM, f"token:{TEAM}", "--kv-prefix=a").check_returncode()
        names = (TEAM, "stranger", "former")
        own, stranger, revoked = (self.admin("Access.CreateToken", name=name, ttl_ms=TTL_MS) for name in names)
        self.admin("Access.RevokeToken", id=revoked.info.id)
        # Builds need different numbers of writes for this setup, and a key's usage counts the digits of a zxid.
        while self.admin("Znodes.Set", path="/", data=b"").zxid < FIRST_ZXID:
            pass
        self.tokens: dict[str, str] = {
            "team": own.token,
            "stranger": stranger.token,
            "revoked": revoked.token,
            "truncated": own.token[:-1],
            "anonymous": "",
        }

    def connect(self, endpoint: str) -> grpc.Channel:
        return self.stack.enter_context(grpc.insecure_channel(endpoint, CHANNEL_OPTIONS))

    def command(self, *arguments: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Runs this build's `quorate`, without the user's settings."""
        return subprocess.run(
            [self.binaries / "quorate", *arguments],
            cwd=self.cluster.directory,
            env={"PATH": os.environ["PATH"], "HOME": str(self.cluster.directory), "QUORATE_TIMEOUT": f"{TIMEOUT}s"},
            input=stdin,
            capture_output=True,
            errors="backslashreplace",
            timeout=2 * TIMEOUT,
            check=False,
        )

    def operate(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return self.command("--endpoints", self.cluster.admin_socket, *arguments)

    def method(self, name: str) -> Any:
        service, method = name.split(".")
        return self.schema.FindServiceByName(f"quorate.v1.{service}").methods_by_name[method]

    def stub(self, channel: grpc.Channel, name: str) -> Any:
        """Returns the stub of a method such as Locks.Acquire, which takes the request as a dictionary."""
        method = self.method(name)
        create = channel.unary_stream if method.server_streaming else channel.unary_unary
        return create(
            f"/{method.containing_service.full_name}/{method.name}",
            lambda fields: message_class(method.input_type)(**fields).SerializeToString(),
            message_class(method.output_type).FromString,
        )

    def admin(self, method: str, **fields: Any) -> Any:
        return self.stub(self.admin_channel, method)(fields, TIMEOUT)

    def nodes(self) -> dict[str, bytes]:
        """Returns the data of the nodes in the team's subtree, by path."""
        return {node.path: node.data for node in self.admin("Znodes.Scan", path=HOME, with_data=True).nodes}

    def child_versions(self) -> dict[str, int]:
        """Returns how often the children of each node in the team's subtree have changed."""
        return {node.path: node.stat.cversion for node in self.admin("Znodes.Scan", path=HOME).nodes}

    def usage(self) -> dict[str, int]:
        quotas = self.admin("Cluster.ListQuotas").quotas
        used = {quota.kind: quota.used for quota in quotas if quota.path == f"team:{TEAM}"}
        return {resource: used[resource] for resource in RESOURCES}
