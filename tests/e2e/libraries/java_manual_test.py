"""Follows docs/develop/java.md outside the checkout. Like a user, it installs the library into the local Maven repository."""

import re
import shutil

import pytest

from support.cluster import Cluster
from support.command_line import QUORATE, attempt, run
from support.tools import ROOT

TOUR = ROOT / "client/examples/java/Tour.java"
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]
IMPORTS = """
import com.google.protobuf.Empty; import com.google.protobuf.StringValue; import io.grpc.*; import io.grpc.stub.*;
import java.nio.file.Path; import java.time.Duration; import quorate.client.*; import quorate.client.v1.Instance;
"""


def blocks(language):
    return re.findall(rf"```{language}\n(.*?)```", (ROOT / "docs/develop/java.md").read_text(), re.DOTALL)


@pytest.fixture(scope="module")
def classpath(tmp_path_factory):
    project = tmp_path_factory.mktemp("tour")
    (project / "pom.xml").write_text(blocks("xml")[0])
    (project / "src/main/java").mkdir(parents=True)
    shutil.copy(TOUR, project / "src/main/java")
    run("mvn", "--batch-mode", "--quiet", "-f", ROOT / "client/java", "install", "-DskipTests")
    run("mvn", "--batch-mode", "--quiet", "-f", project, "compile", "dependency:copy-dependencies")
    return f"{project}/target/classes:{project}/target/dependency/*"


@pytest.fixture
def secure_cluster(stack, work):
    for directory in (work, work / "foreign"):
        run(QUORATE, "tls", "create-ca", "--dir", directory)
        run(QUORATE, "tls", "create-cert", "--dir", directory, "client", "shop")
    run(QUORATE, "tls", "create-cert", "--dir", work, "member", "1", "--host=127.0.0.1")
    flags = [f"--tls-certificate={work}/member-1.pem", f"--tls-key={work}/member-1-key.pem"]
    flags += [f"--tls-client-ca={work}/ca.pem", "--client-tls=required", "--default-access=deny"]
    cluster = stack.enter_context(Cluster(1, *flags))
    cluster.superuser.run("team", "create", "shop", "x509:CN=shop")
    return cluster


def run_statements(classpath, work, statements, *arguments):
    main = f"public static void main(String[] arguments) {{ {statements} }}"
    (work / "Manual.java").write_text(f"{IMPORTS} class Manual {{ {main} }}")
    return run(*JAVA, "-cp", classpath, work / "Manual.java", *arguments).splitlines()


def test_the_tour_runs_as_a_team_over_tls(classpath, secure_cluster, work):
    cluster = secure_cluster

    def tour(trusted, own):
        files = [trusted / "ca.pem", own / "shop.pem", own / "shop-key.pem"]
        return [*JAVA, "-cp", classpath, "Tour", cluster.endpoints[0], *files]

    assert run(*tour(work, work)).splitlines() == ["present as /cart-1", "the limit is 20", "the owner is SERVING"]
    assert cluster.superuser.run("get", "/apps/shop/limit").strip() == "30"
    assert cluster.superuser.run("ls", "/apps/shop").split() == ["limit", "locks"]
    assert "QuorateException: AUTH_FAILED" in attempt(*tour(work / "foreign", work)).stderr
    assert "QuorateException: AUTH_FAILED" in attempt(*tour(work, work / "foreign")).stderr


def test_the_tour_runs_without_a_team_or_tls(classpath, stack):
    cluster = stack.enter_context(Cluster(1))
    assert run(*JAVA, "-cp", classpath, "Tour", cluster.endpoints[0]).splitlines()[-1] == "the owner is SERVING"


def test_each_form_of_private_key_logs_in(classpath, secure_cluster, work):
    generators = {
        "pkcs1": "genrsa -traditional 2048",
        "sec1-p256": "ecparam -genkey -name prime256v1",
        "sec1-p384": "ecparam -genkey -name secp384r1 -noout",
        "pkcs8-rsa": "genpkey -algorithm RSA",
        "pkcs8-ed25519": "genpkey -algorithm ED25519",
    }
    signed = ["-CA", work / "ca.pem", "-CAkey", work / "ca-key.pem", "-addext", "basicConstraints=CA:FALSE"]
    for name, generator in generators.items():
        key = run("openssl", *generator.split())
        (work / name).write_text(key)
        certificate = run("openssl", "req", "-x509", "-key", work / name, "-subj", "/CN=shop", *signed)
        (work / name).write_text(key + certificate)
    (work / "edited").write_text((work / "pkcs1").read_text().replace("\n", "\r\n  "), encoding="utf-16")
    files = [work / name for name in [*generators, "edited"]]
    statements = f"""
      for (String file : arguments) {{
        var settings = Quorate.builder("{secure_cluster.endpoints[0]}").timeout(Duration.ofMinutes(1));
        try (var client = settings.tls(Path.of("{work}/ca.pem"), Path.of(file), Path.of(file)).connect()) {{
          System.out.println(client.put("/apps/shop/logins", new byte[0]).getVersion());
        }}
      }}"""
    assert run_statements(classpath, work, statements, *files) == [str(version) for version in range(len(files))]


def test_the_snippets_run(classpath, stack, work):
    cluster = stack.enter_context(Cluster(1))
    statements = "".join(block for block in blocks("java") if not block.startswith(("class ", "@Bean")))
    statements = statements.replace("10.0.0.1:7400,10.0.0.2:7400,10.0.0.3:7400", cluster.endpoints[0])
    statements = statements.replace(".connect()", ".timeout(Duration.ofMinutes(2)).connect()")
    assert ":7400" not in statements
    statements += """
      handler.invoke(StringValue.of("key"), new StreamObserver<>() {
        public void onNext(Empty response) {}
        public void onError(Throwable error) { System.out.println(Status.fromThrowable(error).getCode()); }
        public void onCompleted() {}
      });
      client.close();"""
    expected = {"EVENT_KIND_NODE_DATA_CHANGED", "20", "[/app/done, /app/limit]", "hello", "stop working", "UNAVAILABLE"}
    assert set(run_statements(classpath, work, statements)) == expected


@pytest.mark.usefixtures("classpath")
def test_the_junit_example_passes(work):
    junit = "<groupId>org.junit.jupiter</groupId><artifactId>junit-jupiter</artifactId><version>5.11.4</version>"
    pom = blocks("xml")[0].replace("</dependencies>", f"<dependency>{junit}</dependency></dependencies>")
    (work / "pom.xml").write_text(pom)
    imports = "import org.junit.jupiter.api.*; import org.junit.jupiter.api.extension.*; import quorate.client.*;"
    imports += "import static org.junit.jupiter.api.Assertions.*;"
    [example] = [block for block in blocks("java") if block.startswith("class ")]
    (work / "src/test/java").mkdir(parents=True)
    (work / "src/test/java/LedgerTest.java").write_text(imports + example)
    surefire = "org.apache.maven.plugins:maven-surefire-plugin:3.5.2:test"
    assert "Tests run: 1, Failures: 0, Errors: 0" in run("mvn", "--batch-mode", "-f", work, "test-compile", surefire)
