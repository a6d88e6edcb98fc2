#!/usr/bin/env python3
"""Collects the licence notices of the Rust standard library, and of the crates that a build links.

It copies each crate's own files, and so includes NOTICE files and the licences of bundled C code. It needs no plug-in
of Cargo, which every build of the image would have to compile first.
"""

import argparse
import json
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

from linked import BUILDS, Crate, cargo, dependencies

# Matches LICENSE-MIT, zstd/COPYING and .licenses/Author, but not a module such as license.rs.
NOTICE = re.compile(r"(^|/)\.?((un)?licen[cs]es?|copying|copyright|notices?)(?![a-z]|.*\.rs$)", re.IGNORECASE)

INTRODUCTION = """\
Quorate contains the following crates. Their licences and notices follow the list.
Where a crate or its bundled code offers the GPL as an alternative, Quorate uses it under the other licence.
"""


def toolchain_documents() -> Path:
    """Returns the directory with the standard library's notices, and the texts of common licences."""
    locate = ["rustup", "which"] if shutil.which("rustup") else ["which"]
    program = subprocess.check_output([*locate, "cargo"], cwd=Path(__file__).parent, text=True).strip()
    share = Path(program).resolve().parents[1] / "share/doc"
    for notices in share.glob("rust*/COPYRIGHT-library.html"):
        return notices.parent
    sys.exit(f"{share} lacks the notices of Rust's standard library: use a toolchain from rustup")


def notices_of(package: dict[str, Any], standard_texts: Path) -> dict[str, Path]:
    """Returns the files with a crate's notices, by their titles."""
    directory = Path(package["manifest_path"]).parent
    files = {str(path.relative_to(directory)): path for path in sorted(directory.rglob("*")) if path.is_file()}
    notices = {name: path for name, path in files.items() if NOTICE.search(name)}
    if any(path.parent == directory for path in notices.values()):
        return notices

    # Some crates only name their licence in the manifest.
    authors = ", ".join(package["authors"]) or "its authors"
    for licence in re.split(r" OR | AND | WITH |/", package["license"] or "unknown"):
        text = standard_texts / f"{licence.strip('() ')}.txt"
        if not text.exists():
            sys.exit(f"the crate {package['name']} has no licence file, and there is no standard text for {licence}")
        notices[f"the standard text of {text.stem}, copyright {authors}"] = text
    return notices


def render(build: str, standard_texts: Path) -> str:
    linked = dependencies(build)
    metadata = json.loads(cargo("metadata", "--format-version=1", "--all-features", "--filter-platform=host-tuple"))
    packages = {Crate(package["name"], package["version"]): package for package in metadata["packages"]}
    lines = [INTRODUCTION]
    # Hundreds of crates have the same text of the Apache licence, so each text is printed once.
    titles_by_text: dict[str, list[str]] = {}
    for crate in sorted(linked):
        package = packages[crate]
        if package["id"] in metadata["workspace_members"]:
            continue
        lines.append(f"{crate.name} {crate.version} ({package['license']}) {package['repository'] or ''}".rstrip())
        for title, path in notices_of(package, standard_texts).items():
            text = path.read_text(encoding="utf-8", errors="replace").strip("\n")
            titles_by_text.setdefault(text, []).append(f"{crate.name} {crate.version}: {title}")
    for text, titles in titles_by_text.items():
        lines += ["", "=" * 80, *titles, "-" * 80, text]
    return "\n".join(lines) + "\n"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("build", choices=BUILDS)
    parser.add_argument("directory", type=Path, help="gets crates.txt and rust-std.html")
    arguments = parser.parse_args()
    documents = toolchain_documents()
    text = render(arguments.build, documents / "licenses")
    arguments.directory.mkdir(parents=True, exist_ok=True)
    (arguments.directory / "crates.txt").write_text(text, encoding="utf-8")
    shutil.copyfile(documents / "COPYRIGHT-library.html", arguments.directory / "rust-std.html")


if __name__ == "__main__":
    main()
