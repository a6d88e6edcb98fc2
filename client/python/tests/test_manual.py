"""The manual's examples, and the package beside generated gRPC stubs."""

import os
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
from scripts import ROOT, examples, line, script

from quorate import Client
from support.cluster import Cluster, frozen
from support.command_line import run


@pytest.fixture
def stubs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    protos = ROOT / "proto/proto"
    flags = [f"-I{protos}", "--python_out=.", "--grpc_python_out=."]
    run(sys.executable, "-m", "grpc_tools.protoc", *flags, *protos.glob("quorate/v1/*.proto"))


def test_the_examples_run_in_their_order(cluster: Cluster) -> None:
    with script("".join(examples("python.md")).replace("127.0.0.1:7400", cluster.endpoints[0])) as program:
        assert line(program) == "b'hello'"
        assert line(program).endswith(" True")


@pytest.mark.usefixtures("stubs")
def test_the_grpc_examples_notice_a_frozen_member() -> None:
    blocks = examples("grpc.md")
    extend = next(each for each in "".join(blocks).splitlines() if each.startswith("locks.Extend("))
    code = (
        "".join(blocks)
        + f"""
import pytest
from concurrent.futures import ThreadPoolExecutor
watch = ThreadPoolExecutor().submit(follow)
while since is None:
    time.sleep(0.01)
print("ready")
sys.stdin.read()
with pytest.raises(grpc.RpcError, match="DEADLINE_EXCEEDED|UNAVAILABLE"):
    {extend}
assert watch.exception().code() == grpc.StatusCode.UNAVAILABLE
"""
    )
    quiet = "os.environ['GRPC_VERBOSITY'] = 'NONE'\n"
    with (
        Cluster(1) as own,
        ExitStack() as faults,
        script(quiet + code.replace("127.0.0.1:7400", own.endpoints[0])) as program,
    ):
        while line(program) != "ready":
            pass
        faults.enter_context(frozen(*own.processes))


@pytest.mark.usefixtures("stubs")
def test_python_rust_and_the_server_name_the_same_owners(cluster: Cluster, client: Client, name: str) -> None:
    for number in range(1, 8):
        client.register(name, f"i{number}", "127.0.0.1", number, weight=number)
    keys = [f"clé-{number}" for number in range(10_000)]
    with client.follow(name) as service:
        owners = [owner.id for key in keys if (owner := service.locate(key))]
    assert len(set(owners)) == 7
    assert run(Path(os.environ["TOOLS"], "examples/owners"), cluster.endpoints[0], name, *keys).split() == owners
    locate = f"""
import grpc, sys
from quorate.v1 import ring_pb2, ring_pb2_grpc
ring = ring_pb2_grpc.RingStub(grpc.insecure_channel("{cluster.endpoints[0]}"))
for start in range(1, len(sys.argv), 100):
    requests = [ring_pb2.LocateRequest(service="{name}", key=key.encode()) for key in sys.argv[start:start + 100]]
    print(*(call.result().owners[0].id for call in list(map(ring.Locate.future, requests))))
"""
    assert run(sys.executable, "-c", locate, *keys).split() == owners
