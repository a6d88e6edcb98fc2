"""Tests service discovery with real DNS resolvers. run.sh starts the cluster, whose first member serves DNS."""

import os
import subprocess

from linked import Linked
from services import CALL_TIMEOUT, DNS, DOMAIN, PORT, WORK, run, wait_for

from quorate.v1 import registry_pb2


def dig(*arguments, port=DNS):
    command = ["dig", "@127.0.0.1", "-p", port, "+time=2", "+tries=2", *arguments]
    return subprocess.run(command, check=True, capture_output=True, text=True, timeout=30).stdout


def short(*arguments, port=DNS):
    return sorted(dig("+short", *arguments, port=port).split("\n")[:-1])


def test_a_service_has_address_srv_txt_and_ptr_records(registry):
    registry.register("web", "w-1", "10.0.0.1", 8080, weight=2, version="7")
    registry.register("web", "w-2", "10.0.0.2", 8081)
    registry.register("web", "w-3", "2001:db8::3", 8082)
    name = f"web.default.{DOMAIN}"
    wait_for("addresses", ["10.0.0.1", "10.0.0.2"], lambda: short(name, "A"))
    assert short(name, "AAAA") == ["2001:db8::3"]
    ports = short(f"_http._tcp.{name}", "SRV")
    assert ports[0] == f"0 32767 8081 w-2.{name}.", ports
    assert f"0 65535 8080 w-1.{name}." in ports
    assert "10.0.0.1" in dig(f"_http._tcp.{name}", "SRV").split("ADDITIONAL SECTION")[1]
    assert short(f"w-1.{name}", "A") == ["10.0.0.1"]
    assert '"id=w-1" "version=7"' in short(f"w-1.{name}", "TXT")
    assert short("-x", "10.0.0.2") == [f"w-2.{name}."]


def test_an_empty_service_returns_nodata_not_nxdomain(registry):
    registry.register("four", "f-1", "10.0.1.1")
    wait_for("an address", ["10.0.1.1"], lambda: short(f"four.default.{DOMAIN}", "A"))
    for name, kind, expected in [
        (f"four.default.{DOMAIN}", "AAAA", "NOERROR"),
        (f"nobody.default.{DOMAIN}", "A", "NOERROR"),
        (f"f-9.four.default.{DOMAIN}", "A", "NXDOMAIN"),
        ("x.quorate.internal", "A", "NXDOMAIN"),
        ("example.org", "A", "REFUSED"),
    ]:
        answer = dig(name, kind)
        assert f"status: {expected}" in answer, answer
        assert expected == "REFUSED" or "SOA" in answer, answer


def test_large_answers_are_truncated_over_udp_and_complete_over_tcp(registry):
    for number in range(300):
        registry.register("many", f"m-{number}", f"10.1.{number // 250}.{number % 250 + 1}")
    name = f"many.default.{DOMAIN}"
    wait_for("all 300 addresses", 300, lambda: len(short("+tcp", name, "A")))
    for options in (["+noedns"], ["+bufsize=1232"], ["+bufsize=65000"]):
        answer = dig("+ignore", *options, name, "A")
        assert " tc" in answer.split("flags:")[1].split(";")[0], answer[:400]
    assert len(short(name, "A")) == 300, "dig should retry over TCP"
    assert len(short("+tcp", f"_http._tcp.{name}", "SRV")) == 300


def test_linked_instances_are_returned_when_there_are_no_local_ones(registry):
    name = f"spread.default.{DOMAIN}"
    with Linked(f"127.0.0.1:{PORT}", "spread") as remote:
        instance = registry_pb2.Instance(id="s-1", address="10.9.0.1", ports={"http": 80})
        remote.Register(registry_pb2.RegisterRequest(service="spread", instance=instance), timeout=CALL_TIMEOUT)
        wait_for("the linked cluster's instance", ["10.9.0.1"], lambda: short(name, "A"))
        assert short(f"s-1.west.{name}", "A") == ["10.9.0.1"]
        registry.register("spread", "s-1", "10.3.0.1")
        wait_for("the local instance", ["10.3.0.1"], lambda: short(name, "A"))


def test_unbound_resolves_services_and_sees_changes(registry):
    config = os.path.join(WORK, "unbound.conf")
    with open(config, "w", encoding="utf-8") as file:
        file.write(f"""
server:
  interface: 127.0.0.1@15354
  do-not-query-localhost: no
  use-caps-for-id: yes
  domain-insecure: "quorate.internal"
  local-zone: "internal." transparent
  username: ""
  chroot: ""
  directory: "{WORK}"
  pidfile: ""
  use-syslog: no
remote-control:
  control-enable: no
stub-zone:
  name: "quorate.internal"
  stub-addr: 127.0.0.1@{DNS}
""")
    with subprocess.Popen(["unbound", "-d", "-c", config], stderr=subprocess.DEVNULL) as unbound:
        try:
            registry.register("kept", "k-1", "10.2.0.1")
            name = f"kept.default.{DOMAIN}"
            wait_for("unbound", ["10.2.0.1"], lambda: short(name, "A", port="15354"))
            registry.register("kept", "k-2", "10.2.0.2")
            registry.deregister("kept", "k-1")
            took = wait_for("unbound after the change", ["10.2.0.2"], lambda: short(name, "A", port="15354"))
            print(f"  a change is seen through unbound after {took:.1f} s")
        finally:
            unbound.terminate()


run(globals())
