#!/usr/bin/env bash
# Tests the gRPC API against a three-member cluster, with a Python client that grpcio-tools generates from the .proto files.
# Cleans up on exit. Requires python3 with venv, and a package index for pip; protoc is not needed.
#
# QUORATED=path     use this server instead of target/debug/quorated
set -euo pipefail
here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"
# shellcheck source=compat-tests/generated.sh
. "$here/../generated.sh"
start_cluster

PYTHONPATH="$work/stubs" PYTHONDONTWRITEBYTECODE=1 QUORATE_PORT="$port" QUORATE_DOCS="$root/docs" \
  timeout 180 "$python" "$here/client_test.py"
