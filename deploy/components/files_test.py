"""Checks the notices and the lists of components among the files that deploy/release.sh has built."""

import hashlib
import json
import os
import re
import subprocess
import tarfile
import tempfile
import zipfile
from pathlib import Path

import pytest
from cyclonedx.schema import SchemaVersion
from cyclonedx.validation.json import JsonStrictValidator

FILES = Path(os.environ["RELEASE_FILES"])
(ARCHIVE,) = FILES.glob("quorate-*-linux-*.tar.gz")
VERSION = ARCHIVE.name.removeprefix("quorate-").split("-linux-")[0]

# For each product, some components that it has, and some that only its tests or other products have.
PRODUCTS = {
    "quorated": ({"openraft", "sled", "libgssapi", "libmimalloc-sys", "ring"}, {"kube", "pyo3", "cc"}),
    "quorate": ({"kube", "object_store", "age"}, {"sled", "libgssapi"}),
    "quorate-rust": ({"tonic", "ring", "quorate-core"}, {"axum", "openraft"}),
    "quorate-python": ({"pyo3", "quorate", "zstd-sys"}, {"axum", "openraft"}),
    "quorate-go": ({"google.golang.org/grpc", "golang.org/x/net"}, {"github.com/google/go-cmp"}),
    "quorate-java": ({"grpc-netty-shaded", "guava"}, {"junit-jupiter-api"}),
}


def sbom(product):
    return (FILES / f"{product}-{VERSION}.cdx.json").read_text()


def check_no_paths(text):
    for path in (Path(__file__).resolve().parents[2], Path.home(), tempfile.gettempdir()):
        assert f"{path}/" not in text
    assert "file://" not in text and "repository_url=" not in text


def check_notices(directory, products):
    text = (directory / "crates.txt").read_text(encoding="utf-8")
    check_no_paths(text)
    for product in products:
        for component in json.loads(sbom(product))["components"]:
            if not component["name"].startswith("quorate"):
                assert f"\n{component['name']} {component['version']}: " in text
    # The authors of the C code in zstd-sys and in ring.
    assert "Meta Platforms" in text and "fiat-crypto" in text
    assert "Rust Standard Library" in (directory / "rust-std.html").read_text(encoding="utf-8")
    return text


@pytest.fixture(scope="module")
def archive():
    with tempfile.TemporaryDirectory() as directory:
        subprocess.run(["tar", "-xf", ARCHIVE, "--strip-components=1", "-C", directory], check=True)
        yield Path(directory)


@pytest.mark.parametrize("product", PRODUCTS)
def test_a_list_is_valid_and_has_only_its_products_components(product):
    assert JsonStrictValidator(SchemaVersion.V1_5).validate_str(sbom(product)) is None
    check_no_paths(sbom(product))
    bom = json.loads(sbom(product))
    own = bom["metadata"]["component"]
    assert own["version"].removeprefix("v") == VERSION and VERSION in own["purl"]
    names = {component["name"] for component in bom["components"]}
    present, absent = PRODUCTS[product]
    assert present <= names and not absent & names
    needed = {ref for entry in bom["dependencies"] for ref in entry.get("dependsOn", [])}
    assert needed == {component["bom-ref"] for component in bom["components"]}


def test_the_archive_has_the_notices_of_both_programs(archive):
    text = check_notices(archive / "licenses", ["quorated", "quorate"])
    assert "Daan Leijen" in text, "mimalloc's C code"
    assert re.search(r"^object_store \S+: NOTICE", text, re.MULTILINE)


def test_the_archive_has_all_that_its_image_copies(archive):
    copies = re.findall(r"^COPY (?!--from=kubectl)(.*) \S+$", (archive / "Dockerfile").read_text(), re.MULTILINE)
    sources = " ".join(copies).split()
    assert "licenses" in sources
    assert [source for source in sources if not (archive / source).exists()] == []


def test_the_package_has_the_notices_of_both_programs(tmp_path):
    (package,) = FILES.glob("*.deb")
    subprocess.run(["dpkg-deb", "--extract", package, tmp_path], check=True)
    check_notices(tmp_path / "usr/share/doc/quorate/licenses", ["quorated", "quorate"])


def test_the_wheel_has_its_notices_and_its_list(tmp_path):
    (wheel,) = FILES.glob("*.whl")
    with zipfile.ZipFile(wheel) as contents:
        contents.extractall(tmp_path)
    (metadata,) = tmp_path.glob("*.dist-info")
    check_notices(metadata / "licenses", ["quorate-python"])
    assert [path.read_text() for path in (metadata / "sboms").iterdir()] == [sbom("quorate-python")]


def test_the_libraries_have_the_releases_version(archive):
    for suffix in (".pom", ".jar", "-sources.jar", "-javadoc.jar"):
        assert (archive / f"maven/quorate/quorate-client/{VERSION}/quorate-client-{VERSION}{suffix}").exists()
    with tarfile.open(FILES / f"quorate-go-proxy-{VERSION}.tar.gz") as proxy:
        assert f"quorate.invalid/quorate/@v/v{VERSION}.zip" in proxy.getnames()


def test_every_file_has_its_checksum():
    files = [path for path in FILES.iterdir() if path.name != "SHA256SUMS"]
    expected = {f"{hashlib.sha256(path.read_bytes()).hexdigest()}  {path.name}" for path in files}
    assert set((FILES / "SHA256SUMS").read_text().splitlines()) == expected
