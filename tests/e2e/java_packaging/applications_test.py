"""The library works in applications as docs/develop/java.md builds them."""

import os
import re
import shutil
import subprocess
import textwrap
import threading
import zipfile
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from itertools import pairwise
from pathlib import Path

import pytest

from support import builds
from support.command_line import run
from support.polling import eventually
from support.ports import free_port
from support.tools import ROOT, call

HERE = Path(__file__).parent
REPOSITORY = Path(os.environ.get("MAVEN_REPOSITORY", f"{os.environ['WORK']}/maven")).resolve()
VERSION = re.search("<version>(.*?)<", (ROOT / "client/java/pom.xml").read_text())[1]
OLDEST_GRPC = re.search(r"grpc-java ([\d.]+) or later", (ROOT / "docs/develop/java.md").read_text())[1]
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]

pytestmark = [pytest.mark.cluster(1), pytest.mark.timeout(900)]


@pytest.fixture(scope="module", autouse=True)
def packaged():
    if "MAVEN_REPOSITORY" not in os.environ:
        call("client/java/package.sh", REPOSITORY)


def snippets(page):
    found = re.findall(r"```java\n(.*?)```", (ROOT / "docs/develop" / page).read_text(), re.DOTALL)
    assert found
    return found


def build(project, repository, *arguments):
    """Shares Maven's cache, except for Quorate's artifacts: an installed copy would hide a broken repository."""
    cache = project.with_name("cache")
    cache.mkdir()
    for group in Path.home().glob(".m2/repository/*"):
        if group.name != "quorate":
            (cache / group.name).symlink_to(group)
    properties = [f"-Dmaven.repo.local={cache}", f"-Dquorate.repository={repository}", f"-Dquorate.version={VERSION}"]
    subprocess.run(
        ["mvn", "--batch-mode", "--quiet", "--file", project, "package", *properties, *arguments], check=True
    )


@pytest.fixture(scope="module")
def web(cluster):
    """Serves the repository, also as the service `web`. The member's health service stands in for `orders`."""
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=REPOSITORY)) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        for service, port in (("web", server.server_port), ("orders", cluster.ports["client"][0])):
            cluster.cli.run("service", "register", service, f"{service}-1", "--port", port, "--persistent")
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def test_the_repository_has_sources_and_javadoc():
    for suffix, extension in (("", "class"), ("-sources", "java"), ("-javadoc", "html")):
        jar = REPOSITORY / f"quorate/quorate-client/{VERSION}/quorate-client-{VERSION}{suffix}.jar"
        with zipfile.ZipFile(jar) as archive:
            assert {f"quorate/client/{name}.{extension}" for name in ("Quorate", "v1/Instance")} <= {
                *archive.namelist()
            }
            assert archive.read("META-INF/LICENSE") == (ROOT / "client/java/LICENSE").read_bytes()
        assert jar.with_suffix(".jar.sha1").exists()


def test_the_example_and_the_manual_run_with_the_oldest_grpc_in_a_shaded_jar(cluster, web, work):
    source = ROOT / "client/examples/java/counter"
    project = shutil.copytree(source, work / "counter", ignore=shutil.ignore_patterns("target"))
    packages = ["io.grpc.health.v1", "java.net", "java.net.http", "quorate.client"]
    (project / "src/main/java/Manual.java").write_text(f"""
        {"".join(f"import {package}.*;" for package in packages)}
        public class Manual {{
          public static void main(String[] endpoints) throws Exception {{
            try (var client = Quorate.builder(endpoints).connect()) {{ {"".join(snippets("calling.md"))} }}
          }}
        }}""")
    # An application's own channel needs gRPC's service files, which Quorate's channels do not.
    (project / "src/main/java/Plain.java").write_text("""
        import io.grpc.*;
        import io.grpc.health.v1.*;
        public class Plain {
          public static void main(String[] endpoints) {
            var channel = Grpc.newChannelBuilder(endpoints[0], InsecureChannelCredentials.create()).build();
            System.out.println(HealthGrpc.newBlockingStub(channel).check(HealthCheckRequest.getDefaultInstance()));
          }
        }""")
    build(project, REPOSITORY.as_uri(), f"-Dgrpc.version={OLDEST_GRPC}", f"-DargLine={' '.join(JAVA[1:])}")
    assert (project / "target/surefire-reports/example.CounterTest.txt").exists()
    output = run(*JAVA, "-cp", project / "target/counter.jar", "Manual", cluster.endpoints[0])
    assert "orders-1 INSTANCE_STATUS_PASSING" in output
    assert "status: SERVING" in run(*JAVA, "-cp", project / "target/counter.jar", "Plain", cluster.endpoints[0])


@pytest.mark.parametrize("boot", ["3.5.16", "4.2.0"])
def test_spring_boot_goes_through_a_rolling_deploy(cluster, web, stack, work, boot):
    project = shutil.copytree(HERE / "spring", work / "shop")
    pom = project / "pom.xml"
    pom.write_text(re.sub("<version>.*?<", f"<version>{boot}<", pom.read_text(), count=1))
    [snippet] = [each for each in snippets("java.md") if each.startswith("@Bean")]
    assert textwrap.indent(snippet, "  ") in (project / "src/main/java/shop/Shop.java").read_text()
    build(project, web)

    def launch(name, *command):
        with (work / name).open("w") as output:
            process = stack.enter_context(subprocess.Popen(command, stdout=output))
        stack.callback(process.kill)
        return process

    def start(port):
        flags = [f"--quorate.endpoints={cluster.endpoints[0]}", "--server.address=127.0.0.1", f"--server.port={port}"]
        process = launch(f"{port}.log", *JAVA, "-jar", project / "target/shop-1.jar", *flags)
        eventually(lambda: "orders is SERVING" in (work / f"{port}.log").read_text())
        return process

    def await_calls(port):
        def count():
            assert caller.poll() is None, "a call has failed"
            return (work / "calls").read_text().count(f":{port}=200")

        before = count()
        eventually(lambda: count() > before + 20)

    def stop(process, port):
        process.terminate()
        process.wait()
        cluster.cli.run("lock", f"/locks/{port}", "--wait=0s", "--", "true")

    ports = [free_port() for _ in range(3)]
    old = start(ports[0])
    caller = launch("calls", builds.java_program(HERE / "ShopCaller.java"), cluster.endpoints[0])
    await_calls(ports[0])
    for old_port, new_port in pairwise(ports):
        new = start(new_port)
        await_calls(new_port)
        stop(old, old_port)
        await_calls(new_port)
        old = new
    caller.kill()
    stop(old, ports[-1])
    assert set((work / "calls").read_text().split()) == {f"127.0.0.1:{port}=200" for port in ports}
