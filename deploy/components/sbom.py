#!/usr/bin/env python3
"""Lists the components of each program and library, with CycloneDX's tools for Cargo, Go and Maven."""

import argparse
import json
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Any
from urllib.parse import quote

from linked import ROOT, Crate, dependencies

Json = dict[str, Any]

# The newest version that all three tools write.
SPECIFICATION = "1.5"
GO_TOOL = "github.com/CycloneDX/cyclonedx-gomod/cmd/cyclonedx-gomod@v1.10.0"
MAVEN_GOAL = "org.cyclonedx:cyclonedx-maven-plugin:2.9.3:makeBom"


def copy_checkout(copy: Path) -> None:
    listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    for name in subprocess.check_output(listing, cwd=ROOT, text=True).split("\0"):
        if (ROOT / name).is_file():
            (copy / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(ROOT / name, copy / name)


def crate_of(component: Json) -> Crate:
    return Crate(component["name"], component["version"])


def identify(component: Json) -> None:
    """Replaces a crate's identifiers, in which cargo-cyclonedx puts the path of each member of the workspace."""
    component["bom-ref"] = component["purl"] = package_url(crate_of(component))


def package_url(crate: Crate) -> str:
    return f"pkg:cargo/{crate.name}@{quote(crate.version)}"


def rust(directory: Path, build: str) -> Json:
    """Returns cargo-cyclonedx's list for the crate in `directory`, without the crates that `build` does not link."""
    bom: Json = json.loads((directory / "bom.json").read_bytes())
    product = bom["metadata"]["component"]
    graph = dependencies(build)
    linked: set[Crate] = set()
    pending = [crate_of(product)]
    while pending:
        found = graph[pending.pop()] - linked
        linked |= found
        pending += found

    components = {crate_of(component): component for component in bom["components"]}
    bom["components"] = [components[crate] for crate in sorted(linked)]
    bom["dependencies"] = [
        {"ref": package_url(crate), "dependsOn": sorted(map(package_url, graph[crate]))}
        for crate in [crate_of(product), *sorted(linked)]
    ]
    # These are Cargo's targets, with the paths of their sources.
    product.pop("components", None)
    for component in [product, *bom["components"]]:
        identify(component)
    return bom


def go(version: str) -> Json:
    options = ["-json", "-output-version", SPECIFICATION, "-type", "library", "-short-purls", "-licenses"]
    text = subprocess.check_output(["go", "run", GO_TOOL, "mod", *options], cwd=ROOT / "client/go", text=True)
    # The tool derives a version from the commit, but the release's proxy serves the module under the release's version.
    derived = json.loads(text)["metadata"]["component"]
    bom: Json = json.loads(text.replace(derived["purl"], f"pkg:golang/{derived['name']}@v{version}"))
    bom["metadata"]["component"]["version"] = f"v{version}"
    return bom


def java(directory: Path) -> Json:
    options = [f"-DschemaVersion={SPECIFICATION}", "-DoutputFormat=json", "-DincludeProvidedScope=false"]
    subprocess.run(["mvn", "--batch-mode", "--quiet", MAVEN_GOAL, *options], cwd=directory, check=True)
    bom: Json = json.loads((directory / "target/bom.json").read_bytes())
    return bom


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("version")
    parser.add_argument("directory", type=Path, help="gets the files NAME-VERSION.cdx.json")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as temporary:
        # The tools write their results beside each manifest.
        copy = Path(temporary)
        copy_checkout(copy)
        options = ["--format=json", f"--spec-version={SPECIFICATION}", "--all-features", "--override-filename=bom"]
        subprocess.run(["cargo", "cyclonedx", "--quiet", *options], cwd=copy, check=True)
        boms = {
            "quorated": rust(copy / "server", "programs"),
            "quorate": rust(copy / "cli", "programs"),
            "quorate-rust": rust(copy / "client", "rust"),
            "quorate-python": rust(copy / "client/python", "python"),
            "quorate-go": go(arguments.version),
            "quorate-java": java(copy / "client/java"),
        }
    for name, bom in boms.items():
        (arguments.directory / f"{name}-{arguments.version}.cdx.json").write_text(json.dumps(bom, indent=2) + "\n")


if __name__ == "__main__":
    main()
