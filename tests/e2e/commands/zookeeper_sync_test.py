"""`quorate zookeeper sync` keeps the nodes of Curator's service discovery in the registry."""

import json
import signal
import subprocess

import pytest

from support.cluster import Cluster
from support.polling import eventually
from support.tools import ROOT

pytestmark = pytest.mark.cluster(1)

ANN = "--auth=digest:ann:secret"


class Sync:
    """The path, the namespace and the source with one name."""

    def __init__(self, cluster, stack, work, name):
        self.cli, self.stack, self.work, self.name = cluster.cli, stack, work, name

    def start(self, path=None, hosts=None):
        command = [*self.cli.command, "zookeeper", "sync", path or f"/{self.name}", "--stale-after=2s"]
        command += [f"--namespace={self.name}", f"--source={self.name}"]
        if hosts:
            # Only this process sees the names, and it sends no DNS queries.
            (self.work / "nsswitch.conf").write_text("hosts: files\n")
            script = f'mount --bind {hosts} /etc/hosts && mount --bind nsswitch.conf /etc/nsswitch.conf && exec "$@"'
            command[:0] = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, "sh"]
        with (self.work / "sync.log").open("a") as log:
            process = self.stack.enter_context(subprocess.Popen(command, stderr=log, cwd=self.work))
        self.stack.callback(process.kill)
        return process

    def log(self):
        return (self.work / "sync.log").read_text()

    def register(self, node, port, address="127.0.0.1", **metadata):
        record = {"address": address, "port": port, "payload": {"metadata": metadata}}
        self.cli.run("put", f"/{self.name}/{node}", json.dumps(record))

    def instances(self, service="web"):
        shown = self.cli.attempt("-o", "json", "service", "show", f"{self.name}/{service}").stdout
        return json.loads(shown or "{}").get("instances", [])

    def expect(self, expected, service="web"):
        def states():
            return {f"{each['address']}:{each['ports']['main']}": each["status"] for each in self.instances(service)}

        eventually(states, expected)

    def source(self):
        return next(each for each in self.cli("zookeeper", "list")["sources"] if each["name"] == self.name)

    def stale(self):
        return ["quorate-stale" in instance["metadata"] for instance in self.instances()]


@pytest.fixture
def sync(cluster, stack, work, request):
    return Sync(cluster, stack, work, request.node.name.replace("_", "-")[5:40].strip("-"))


def test_instances_follow_their_nodes(sync):
    sync.register("web/a", 1)
    sync.start()
    sync.expect({"127.0.0.1:1": "passing"})
    assert "has an open ACL" in sync.log()
    [first] = sync.instances()

    # The process restarts before its old node has expired.
    sync.register("web/b", 2)
    sync.register("web/0", 1, instance_status="OUT_OF_SERVICE")
    sync.expect({"127.0.0.1:1": "critical", "127.0.0.1:2": "passing"})
    sync.register("web/0", 1, instance_status="UP")
    sync.cli.run("rm", f"/{sync.name}/web/a")
    sync.cli.run("rm", f"/{sync.name}/web/b")
    sync.expect({"127.0.0.1:1": "passing"})
    assert sync.instances()[0]["id"] == first["id"]

    sync.register("Order_Service/a", 3)
    sync.expect({"127.0.0.1:3": "passing"}, "Order_Service")
    sync.cli.run("delete", "-r", f"/{sync.name}")
    sync.expect({})


def test_an_invalid_node_costs_only_itself(sync):
    sync.cli.run("put", f"/{sync.name}/web/huge", "-", stdin=json.dumps({"address": "a", "port": "x" * 900_000}))
    sync.cli.run(ANN, "create", f"/{sync.name}/web/private", "{}", "--acl=auth::cdrwa")
    sync.register("web/wildcard", 1, "0.0.0.0")
    sync.register("web/good", 2)
    sync.start()
    sync.expect({"127.0.0.1:2": "passing"})
    reported = ["huge", "private", "wildcard"]
    eventually(lambda: [note.split("/")[3].split(":")[0] for note in sync.source()["notes"]], reported)
    assert not sync.source()["failures"]


@pytest.mark.parametrize("denied", ["", "/web", "/web/a"])
def test_a_denied_listing_is_not_an_empty_one(sync, denied):
    sync.name += str(len(denied))
    sync.register("web/a", 1)
    sync.start()
    sync.expect({"127.0.0.1:1": "passing"})
    sync.cli.run(ANN, "acl", "set", f"/{sync.name}{denied}", "auth::cdrwa")
    eventually(sync.stale, [True])
    assert "permission denied" in sync.log()
    if not denied:
        assert sync.start().wait() == 6

    sync.cli.run(ANN, "acl", "set", f"/{sync.name}{denied}", "world:anyone:cdrwa")
    eventually(sync.stale, [False])


def test_a_syncer_with_another_path_deletes_nothing(sync):
    sync.register("web/a", 1)
    first = sync.start()
    sync.expect({"127.0.0.1:1": "passing"})
    first.send_signal(signal.SIGTERM)
    assert first.wait() == 0

    second = sync.start("/misspelled")
    eventually(lambda: f"quorate zookeeper rebind {sync.name}" in sync.log())
    eventually(sync.stale, [True])
    sync.cli.run("zookeeper", "rebind", sync.name)
    sync.expect({})
    second.terminate()
    second.wait()
    sync.cli.run("zookeeper", "remove", sync.name)


def test_host_names_are_followed_and_survive_an_outage_of_dns(sync, work):
    if subprocess.run(["unshare", "--map-root-user", "--mount", "true"], check=False).returncode:
        pytest.skip("this user may not create namespaces")
    hosts = work / "hosts"
    hosts.write_text("127.0.0.5 web_1\n")
    sync.register("web/a", 1, "web_1")
    first = sync.start(hosts=hosts)
    sync.expect({"127.0.0.5:1": "passing"})
    hosts.write_text("127.0.0.6 web_1\n")
    sync.expect({"127.0.0.6:1": "passing"})

    first.terminate()
    first.wait()
    hosts.write_text("")
    sync.start(hosts=hosts)
    eventually(lambda: "cannot resolve web_1" in str(sync.source()["notes"]))
    sync.expect({"127.0.0.6:1": "passing"})
    sync.register("web/a", 1, "web_1", instance_status="OUT_OF_SERVICE")
    sync.expect({})


def test_the_manual_grants_the_rights_that_a_syncer_needs(stack, work):
    cluster = stack.enter_context(Cluster(1, "--default-access=deny"))
    admin = cluster.superuser
    token = admin.run("token", "create", "zookeeper-sync").strip()
    for line in (ROOT / "docs/reference/zookeeper-sync.md").read_text().splitlines():
        if line.startswith("$ quorate "):
            admin.run(*line.split()[2:])
    admin.run("put", "/services/web/a", '{"address": "127.0.0.1", "port": 1}')

    command = [*cluster.cli.command, f"--auth=token:{token}", "zookeeper", "sync", "--namespace=legacy"]
    stack.callback(stack.enter_context(subprocess.Popen(command)).kill)
    eventually(lambda: "passing" in admin.attempt("service", "show", "legacy/web").stdout)


@pytest.mark.parametrize("path", ["/", "/quorate/registry", "services"])
def test_a_path_that_cannot_have_registrations_is_rejected(cluster, path):
    assert cluster.cli.attempt("zookeeper", "sync", path, "--namespace=legacy").returncode == 2
