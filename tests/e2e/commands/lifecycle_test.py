"""An instance behaves the same, whether it comes from a library, Consul's API, ZooKeeper or Kubernetes."""

import sys
import uuid
from urllib.error import URLError
from urllib.request import Request, urlopen

import pytest

from support import tools
from support.polling import eventually
from support.ports import free_port
from support.programs import Program

from .origins import Consul, Kubernetes, Library, ZooKeeper

pytestmark = pytest.mark.cluster(1, "--console-writes=true", frontends=["consul", "console"])
USAGE, NOT_FOUND = 2, 3


@pytest.fixture(
    params=[Library, Consul, ZooKeeper, pytest.param(Kubernetes, marks=[pytest.mark.slow, pytest.mark.all_features])]
)
def origin(request, cluster, stack, work):
    return request.param(cluster, stack, work, f"web-{uuid.uuid4().hex[:8]}")


def command(origin, verb, instance_id, *options):
    return origin.cluster.cli.attempt("service", verb, origin.name, instance_id, *options).returncode


def set_weight(origin, instance_id, weight):
    query = f"namespace=default&service={origin.name}&instance={instance_id}&weight={weight}"
    console = f"http://{origin.cluster.addresses('console')[0]}"
    headers = {"Sec-Fetch-Site": "same-origin", "X-Quorate-Console": "1"}
    urlopen(Request(f"{console}/api/weight?{query}", method="PUT", headers=headers)).close()


def test_a_drain_and_a_weight_stay_with_their_process(origin):
    instance_id = origin.start()["id"]
    set_weight(origin, instance_id, 7)
    assert command(origin, "drain", instance_id) == 0
    origin.update()
    assert [origin.instance()[field] for field in ("status", "weight")] == ["draining", 7]
    successor = origin.start()
    assert [successor[field] for field in ("id", "status", "weight")] == [instance_id, "passing", 1]


def test_maintenance_lasts_until_it_is_ended(origin):
    instance_id = origin.start()["id"]
    assert command(origin, "maintenance", instance_id, "--reason=disk") == 0
    assert origin.start()["status"] == "maintenance"
    assert command(origin, "drain", instance_id) == 0
    assert origin.start()["status"] == "maintenance"
    origin.leave()
    successor = origin.start()
    assert [successor.get(field) for field in ("status", "maintenance_reason")] == ["maintenance", "disk"]
    assert command(origin, "resume", instance_id) == 0
    origin.leave()
    assert origin.start()["status"] == "passing"


def test_a_persistent_instance_keeps_its_maintenance_through_a_drain(cluster):
    register = ["service", "register", "kept", "a", "--port=80", "--persistent"]
    for words in register, ["service", "maintenance", "kept", "a"], ["service", "drain", "kept", "a"], register:
        cluster.cli.run(*words)
    assert cluster.cli("service", "show", "kept")["instances"][0]["status"] == "maintenance"


def test_consuls_api_cannot_lose_its_next_process(cluster, stack, work):
    origin = Consul(cluster, stack, work, "restarted")
    instance_id = origin.start()["id"]
    assert command(origin, "drain", instance_id, "--window=1s") == USAGE
    assert command(origin, "drain", instance_id) == 0
    origin.register()
    assert origin.instance()["status"] == "draining"
    # The application's own maintenance ends with its registration.
    origin.put(f"maintenance/{origin.own_id}?enable=true")
    origin.leave()
    assert origin.start()["status"] == "passing"


def test_a_command_takes_the_applications_own_id_even_after_it_has_left(origin):
    origin.start()
    assert command(origin, "drain", origin.own_id) == 0
    origin.leave()
    assert command(origin, "maintenance", "never-existed") == NOT_FOUND
    assert command(origin, "maintenance", origin.own_id) == 0
    assert command(origin, "resume", origin.own_id) == 0
    assert command(origin, "maintenance", origin.own_id) == 0
    assert origin.start()["status"] == "maintenance"


@pytest.mark.parametrize(
    ("kind", "name"), [(Consul, "Pay_Service"), (ZooKeeper, "order_service"), (ZooKeeper, "com.acme.Greeter")]
)
def test_envoy_knows_the_applications_own_name(cluster, stack, work, kind, name):
    backend, port = free_port(), free_port()
    server = [sys.executable, "-m", "http.server", "--bind=127.0.0.1", str(backend)]
    stack.enter_context(Program("backend", server, backend, work))
    kind(cluster, stack, work, name, backend).start()
    (work / "envoy.json").write_text(cluster.cli.run("xds", "bootstrap", "--envoy", "--listen", f"127.0.0.1:{port}"))
    envoy = [tools.envoy(), "-c", "envoy.json", "--concurrency", "1", "--disable-hot-restart"]
    stack.enter_context(Program("envoy", envoy, port, work))
    for host in f"{name}.default", f"{name}.default.svc.quorate.internal":
        request = Request(f"http://127.0.0.1:{port}/", headers={"Host": host})
        eventually(lambda request=request: urlopen(request).status, 200, ignoring=URLError)
