"""The Java library."""

from support import builds
from support.tools import ROOT, call

from . import runners

LIBRARY = ROOT / "client/java"
EXAMPLES = ROOT / "client/examples/java"


def test_its_own_tests_pass():
    runners.java(LIBRARY)


def test_the_linters_pass(work):
    """Maven would apply these checks to the generated stubs too."""
    # This also compiles the library, and writes its class path.
    builds.java_program(EXAMPLES / "OrdersInstance.java")
    classpath = f"{LIBRARY}/target/classes:{(LIBRARY / 'target/classpath').read_text()}"
    options = ["-J-XX:TieredStopAtLevel=1", "-encoding", "UTF-8", "-Werror", "-cp", classpath]
    main = list(LIBRARY.glob("src/main/java/quorate/**/*.java"))
    sources = [*main, *LIBRARY.glob("src/test/**/*.java"), *EXAMPLES.rglob("*.java")]
    sources += ROOT.glob("tests/e2e/libraries/java/*.java")
    call("javac", *options, "-Xlint:all", "-d", work / "classes", *sources)
    call("javadoc", *options, "-Xdoclint:all,-missing", "-quiet", "-d", work / "javadoc", *main)
    assert not [(file.name, line) for file in sources for line in file.read_text().splitlines() if len(line) > 120]
