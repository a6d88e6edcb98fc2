#!/usr/bin/env bash
# Builds the manual into target/book, and checks its links and that the gRPC reference is current. Requires python3 with
# venv, and either micromamba or the mdBook version below.
#
# UPDATE_SCRIPTS=1  rewrite the gRPC reference from the .proto files instead of checking it
set -euo pipefail
cd "$(dirname "$0")/../.."
mdbook_version=0.5.2
target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")
tools=$target/book-tools
PATH=$tools/venv/bin:$tools/mdbook/bin:$PATH

if [[ $(mdbook --version 2>/dev/null) != "mdbook v$mdbook_version" ]]; then
  command -v micromamba >/dev/null || { echo "install mdBook $mdbook_version or micromamba" >&2 && exit 1; }
  micromamba create --yes --quiet --prefix "$tools/mdbook" --channel conda-forge "mdbook=$mdbook_version" >/dev/null
fi
[[ -x $tools/venv/bin/pip ]] || python3 -m venv "$tools/venv"
python=$tools/venv/bin/python
# The type stubs are for mypy, which checks these scripts against this environment.
"$python" -m pip install --quiet --disable-pip-version-check --constraint tests/requirements.txt \
  grpcio-tools types-protobuf==7.37.0.20261227

if [[ -n ${UPDATE_SCRIPTS:-} ]]; then "$python" deploy/book/grpc_reference.py; fi
"$python" deploy/book/grpc_reference.py --check
mdbook build --dest-dir "$target/book"
"$python" deploy/book/check_links.py "$target/book"
echo "$target/book"
