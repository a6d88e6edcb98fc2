"""Resolves services through unbound, BIND, PowerDNS Recursor, CoreDNS and dnsmasq.

Each resolver gets its configuration from docs/mesh.md. The test adds only what it takes to run in a temporary directory
on loopback, without contacting the internet. The validating resolvers keep DNSSEC validation on.
"""

import os
import re
from pathlib import Path

from ports import free_port
from programs import Program
from services import DNS, DOMAIN, WORK, Registry, dig, run, short, wait_for, write

MANUAL = (Path(__file__).parent / "../../docs/mesh.md").read_text()
# The root zone's only server is on loopback, and does not exist.
ROOT_HINTS = write("root.hints", ". 3600 IN NS root.invalid.\nroot.invalid. 3600 IN A 127.0.0.99\n")


def documented(language: str) -> str:
    """Returns the manual's code block in that language, with the addresses of the first two members."""
    block = re.search(rf"```{language}\n(.*?)```", MANUAL, re.DOTALL)[1]
    return re.sub(r"10\.0\.0\.(\d)(\D+)5300", lambda found: f"127.0.0.1{found[2]}{int(DNS) + int(found[1]) - 1}", block)


def check_resolver(registry: Registry, service: str, port: int, command: list[str]) -> None:
    name, large = f"{service}.default.{DOMAIN}", f"large.default.{DOMAIN}"
    registry.register(service, "first", "10.2.0.1", 8080)
    if not short(large):
        for number in range(150):
            registry.register("large", f"l-{number}", f"10.2.1.{number + 1}")
    with Program(service, command, port, WORK):
        wait_for(service, ["10.2.0.1"], lambda: short(name, port=port))
        assert short("+dnssec", name.upper(), port=port) == ["10.2.0.1"]
        assert short(f"_http._tcp.{name}", "SRV", port=port) == [f"0 65535 8080 first.{name}."]
        assert short(f"first.{name}", port=port) == ["10.2.0.1"]
        for query, expected in [((name, "AAAA"), "NOERROR"), ((name, "HTTPS"), "NOERROR"), ((f"x.{name}",), "NXDOMAIN")]:
            response = dig(*query, port=port)
            assert f"status: {expected}" in response and "ANSWER: 0" in response, response
        wait_for("a response that needs TCP", 150, lambda: len(short(large, port=port)))
        registry.register(service, "second", "10.2.0.2")
        registry.deregister(service, "first")
        took = wait_for(f"{service} after the change", ["10.2.0.2"], lambda: short(name, port=port))
        print(f"  {service}: a change is seen after {took:.1f} s")


def test_unbound(registry: Registry) -> None:
    port = free_port()
    config = write("unbound.conf", f"""
server:
  interface: 127.0.0.1@{port}
  do-not-query-localhost: no
  root-hints: "{ROOT_HINTS}"
  trust-anchor-file: "/usr/share/dns/root.key"
  username: ""
  chroot: ""
  directory: "{WORK}"
  pidfile: ""
  use-syslog: no
{documented("unbound")}""")
    check_resolver(registry, "unbound", port, ["unbound", "-d", "-c", config])


def test_bind(registry: Registry) -> None:
    port = free_port()
    options = f"""options {{
    directory "{WORK}";
    pid-file none;
    session-keyfile none;
    listen-on port {port} {{ 127.0.0.1; }};
    listen-on-v6 {{ none; }};
"""
    local = f'controls {{ }};\nzone "." {{ type hint; file "{ROOT_HINTS}"; }};\n'
    config = write("named.conf", local + documented("bind").replace("options {", options))
    check_resolver(registry, "bind", port, ["named", "-g", "-n", "1", "-c", config])


def test_powerdns_recursor(registry: Registry) -> None:
    port = free_port()
    write("recursor.conf", f"""
local-address=127.0.0.1
local-port={port}
socket-dir={WORK}
hint-file={ROOT_HINTS}
security-poll-suffix=
lua-config-file={write("recursor.lua", documented("lua"))}
{documented("pdns")}""")
    check_resolver(registry, "powerdns", port, ["pdns_recursor", f"--config-dir={WORK}"])


def test_coredns(registry: Registry) -> None:
    if not os.environ["COREDNS"]:
        print("  coredns: skipped on request")
        return
    port = free_port()
    config = write("Corefile", documented("corefile").replace("{", "{\n    bind 127.0.0.1", 1))
    check_resolver(registry, "coredns", port, [os.environ["COREDNS"], "-conf", config, "-dns.port", str(port)])


def test_dnsmasq(registry: Registry) -> None:
    port = free_port()
    config = write("dnsmasq.conf", documented("dnsmasq"))
    local = ["--no-daemon", "--no-resolv", "--no-hosts", "--bind-interfaces", "--listen-address=127.0.0.1", "--pid-file="]
    check_resolver(registry, "dnsmasq", port, ["dnsmasq", f"--conf-file={config}", f"--port={port}", *local])


run(globals())
