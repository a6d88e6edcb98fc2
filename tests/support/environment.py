"""Provides what test modules need when they are imported: packages, gRPC stubs, and the names of the programs."""

import atexit
import os
import shutil
import sys
import tempfile
from pathlib import Path

from . import tools
from .tools import ROOT, TARGET

IS_SERVER_GIVEN = bool(os.environ.get("QUORATED"))
PATH_VARIABLES = ("QUORATED", "QUORATE", "QUORATE_RELEASED", "PREBUILT", "WHEEL", "LINKERD_PROXY")


def prepare() -> None:
    work = os.environ["WORK"] = tempfile.mkdtemp(prefix="quorate-")
    atexit.register(shutil.rmtree, work, ignore_errors=True)
    # Members' data in `tmp_path` would otherwise outlast the run.
    os.environ["PYTEST_DEBUG_TEMPROOT"] = work

    if not IS_SERVER_GIVEN:
        os.environ["QUORATED"] = f"{work}/bin/quorated"
    os.environ.setdefault("QUORATE", str(Path(os.environ["QUORATED"]).with_name("quorate")))
    # Tests run programs in other directories.
    for name in PATH_VARIABLES:
        if os.environ.get(name):
            os.environ[name] = os.path.abspath(os.environ[name])
    tools.add_to_path(Path(os.environ["QUORATE"]).parent)
    # A contributor's own settings, such as QUORATE_ENDPOINTS, must not direct a test to a real cluster.
    for name in list(os.environ):
        if name.startswith("QUORATE_") and name not in PATH_VARIABLES:
            del os.environ[name]
    os.environ.setdefault("MAVEN_OPTS", "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC")
    # gRPC's servers would log every failed handshake.
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")
    # HashiCorp's programs would ask for updates.
    os.environ["CHECKPOINT_DISABLE"] = "1"

    (packages,) = tools.python().parents[1].glob("lib/*/site-packages")
    stubs = generate_stubs()
    sys.path[:0] = [str(stubs), str(packages)]
    os.environ["PYTHONPATH"] = f"{stubs}:{ROOT}/tests"


def build_server(has_all_features: bool) -> None:
    """Builds the programs, unless the caller has named them."""
    programs = Path(os.environ["QUORATED"]).parent
    if IS_SERVER_GIVEN or programs.exists():
        return
    if has_all_features:
        # Only a few tests need Kerberos, so a machine without its headers can run the others.
        features = ["--features=quorate-server/kerberos"] if shutil.which("krb5-config") else []
        tools.call("cargo", "build", "--locked", *features)
    else:
        tools.call("cargo", "quick-build", "--locked")
    # The build of an example replaces those in the target directory with programs that may have fewer features.
    programs.mkdir()
    for name in ("quorated", "quorate"):
        shutil.copy(TARGET / "debug" / name, programs)


def generate_stubs() -> Path:
    own, keda = ROOT / "proto/proto", ROOT / "proto/foreign/keda"
    files = [*sorted(own.glob("quorate/v1/*.proto")), keda / "externalscaler.proto"]

    def generate(directory: Path) -> None:
        directory.mkdir()
        outputs = [f"--python_out={directory}", f"--grpc_python_out={directory}"]
        tools.call(tools.python(), "-m", "grpc_tools.protoc", *outputs, f"-I{own}", f"-I{keda}", *files)

    return tools.install_once("stubs", [tools.python(), *(file.read_text() for file in files)], generate)
