"""`quorate zookeeper sync` keeps the nodes of Curator's service discovery in the registry."""

import json
import signal
import subprocess
import time

import pytest

from support.cluster import Cluster
from support.command_line import Quorate
from support.polling import eventually
from support.proxy import Proxy
from support.tools import ROOT

pytestmark = pytest.mark.cluster(1)

ANN = "--auth=digest:ann:secret"


class Sync:
    """The path, the namespace and the source with one name."""

    def __init__(self, cluster, stack, work, name):
        self.cli, self.stack, self.work, self.name = cluster.cli, stack, work, name

    def start(self, path=None, hosts=None, cli=None):
        command = [*(cli or self.cli).command, "zookeeper", "sync", path or f"/{self.name}", "--stale-after=2s"]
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
    eventually(lambda: "has an open ACL" in sync.log())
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


def test_a_full_quota_keeps_no_instance_in_service(sync):
    sync.register("web/a", 1)
    sync.register("web/b", 2)
    sync.start()
    sync.expect({"127.0.0.1:1": "passing", "127.0.0.1:2": "passing"})
    quota = ["quota", "set", f"/quorate/registry/{sync.name}"]
    sync.cli.run(*quota, "--bytes=1")
    # The record of this successor is longer, as is any record after an upgrade from release 0.9.0.
    sync.register("web/a-longer-name", 1)
    sync.cli.run("put", f"/{sync.name}/web/b", json.dumps({"address": "127.0.0.1", "port": 2, "enabled": False}))
    sync.expect({"127.0.0.1:1": "passing", "127.0.0.1:2": "critical"})


def test_a_drain_outlasts_a_node_that_its_session_creates_again(member, connect, stack, work):
    sync = Sync(member, stack, work, "reconnecting")
    node = "/reconnecting/web/a", b'{"address": "127.0.0.1", "port": 1}'
    client = connect(member)
    client.create(*node, ephemeral=True, makepath=True)
    sync.start()
    sync.expect({"127.0.0.1:1": "passing"})
    sync.cli.run("service", "drain", "reconnecting/web", "a")
    for session, status in (client, "draining"), (connect(member), "passing"):
        client.delete(node[0])
        sync.expect({})
        session.create(*node, ephemeral=True)
        sync.expect({"127.0.0.1:1": status})


def test_a_full_quota_neither_keeps_stale_instances_in_service_nor_their_source(sync):
    service = f"{sync.name}/web"
    for port in 1, 2, 3:
        sync.register(f"web/{port}", port)
    syncer = sync.start()
    sync.expect({f"127.0.0.1:{port}": "passing" for port in (1, 2, 3)})
    sync.cli.run("service", "register", service, "own", "--port=4", "--persistent")
    for node in "2", "3":
        sync.cli.run("service", "maintenance", service, node)
    sync.cli.run("delete", f"/{sync.name}/web/3")
    eventually(lambda: len(sync.instances()), 3)
    sync.cli.run("quota", "set", f"/quorate/registry/{sync.name}", "--bytes=1")
    syncer.terminate()
    sync.expect({"127.0.0.1:1": "critical", "127.0.0.1:2": "maintenance", "127.0.0.1:4": "passing"})
    sync.cli.run("zookeeper", "remove", sync.name)
    assert sync.cli.run("ls", "-R", f"/quorate/registry/{service}").split() == ["instances", "instances/own"]


def test_each_node_through_which_a_stranger_can_add_an_address_is_reported(sync):
    sync.register("web/a", 1)
    nodes = [f"/{sync.name}{below}" for below in ("", "/web", "/web/a")]
    sync.start()
    for node in nodes:
        eventually(lambda node=node: f"{node} has an open ACL" in sync.log())
        sync.cli.run(ANN, "acl", "set", node, "auth::cdrwa", "world:anyone:r")
    sync.cli.run(ANN, "create", f"/{sync.name}/z", "--acl=world:anyone:ra")
    eventually(lambda: f"/{sync.name}/z has an open ACL" in sync.log())
    assert sync.log().count("has an open ACL") == len(nodes) + 1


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


def test_a_name_with_a_slash_is_reported_as_such(sync):
    sync.register("team/cart/a", 1)
    sync.register("web/a", 1)
    sync.start()
    sync.expect({"127.0.0.1:1": "passing"})
    [note] = eventually(lambda: sync.source()["notes"])
    assert "team/cart: left out" in note and "must not contain a slash" in note


def test_a_negative_port_is_switched_off(sync):
    for node, ports in enumerate([(1, -1), (-1, 2), (3, 0), (4, 65536)]):
        record = {"address": "127.0.0.1", "port": ports[0], "sslPort": ports[1]}
        sync.cli.run("put", f"/{sync.name}/web/{node}", json.dumps(record))
    sync.start()
    eventually(lambda: "its sslPort 65536 is above the limit" in sync.log(), seconds=20)
    sync.expect({f"127.0.0.1:{port}": "passing" for port in (1, 2, 3)})


def test_the_status_means_what_it_does_to_spring(sync):
    statuses = {"UP": "passing", "up": "passing", "": "passing", " ": "passing", None: "passing", "DOWN": "critical"}
    for port, status in enumerate(statuses, 1):
        sync.register(f"web/{port}", port, instance_status=status)
    sync.start()
    instances = sorted(eventually(sync.instances), key=lambda instance: instance["ports"]["main"])
    assert [instance["status"] for instance in instances] == list(statuses.values())


def test_a_distant_syncer_works_concurrently_and_removes_first(sync, cluster, stack):
    def synced():
        paths = sync.cli.attempt("find", f"/quorate/registry/{sync.name}").stdout.split()
        return {path.split("/")[4] for path in paths if "/instances/" in path}

    def add(prefix, count):
        names = {f"{prefix}{number}" for number in range(count)}
        record = """'{"address": "127.0.0.1", "port": 1}'"""
        lines = [f"create /{sync.name}/{name} ''\ncreate /{sync.name}/{name}/a {record}" for name in names]
        sync.cli.run("txn", "-", stdin="\n".join(lines))
        return names

    def time_to_sync(names):
        start = time.monotonic()
        eventually(lambda: names <= synced())
        return time.monotonic() - start

    proxy = stack.enter_context(Proxy(cluster.ports["client"]))
    sync.register("web/a", 1)
    sync.start(cli=Quorate(proxy.endpoints))
    eventually(synced, {"web"})
    proxy.round_trip = 0.2
    one, many = time_to_sync(add("one", 1)), time_to_sync(add("many", 40))
    print(f"one service: {one:.1f} s, 40 services: {many:.1f} s")
    assert many < 6 * one

    # Once the first of these are written, both the reads and the writes have a backlog.
    backlog = add("backlog", 400)
    eventually(lambda: backlog & synced())
    sync.cli.run("rm", f"/{sync.name}/web/a")
    start = time.monotonic()
    eventually(lambda: "web" not in synced())
    done = len(backlog & synced())
    print(f"removal: {time.monotonic() - start:.1f} s, after {done} of {len(backlog)} services")
    assert done < len(backlog) / 2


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


@pytest.mark.parametrize("default_access", ["allow", "deny"])
def test_the_manual_grants_the_rights_that_a_syncer_needs_and_keeps_strangers_out(stack, default_access):
    cluster = stack.enter_context(Cluster(1, f"--default-access={default_access}"))
    admin = cluster.superuser
    token = admin.run("token", "create", "zookeeper-sync").strip()
    for line in (ROOT / "docs/reference/zookeeper-sync.md").read_text().splitlines():
        if line.startswith("$ quorate "):
            admin.run(*line.split()[2:])
    record = '{"address": "127.0.0.1", "port": 1}'
    cluster.cli.run(f"--auth=token:{admin.run('token', 'create', 'legacy').strip()}", "put", "/services/web/a", record)
    # The nodes have open ACLs, like Curator's.
    cluster.cli.denial("create", "/services/web/stranger", record)
    cluster.cli.denial("set", "/services/web/a", record)

    command = [*cluster.cli.command, f"--auth=token:{token}", "zookeeper", "sync", "--namespace=legacy"]
    stack.callback(stack.enter_context(subprocess.Popen(command)).kill)
    eventually(lambda: "passing" in admin.attempt("service", "show", "legacy/web").stdout)


@pytest.mark.parametrize("path", ["/", "/quorate/registry", "services"])
def test_a_path_that_cannot_have_registrations_is_rejected(cluster, path):
    assert cluster.cli.attempt("zookeeper", "sync", path, "--namespace=legacy").returncode == 2
