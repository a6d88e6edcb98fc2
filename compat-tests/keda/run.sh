#!/usr/bin/env bash
# Tests the external scaler API with a client generated from KEDA's .proto file. Cleans up on exit.
# Requires python3 with venv, and a package index for pip.
#
# QUORATED=path     use this server instead of target/debug/quorated; `quorate` must be in the same directory
set -euo pipefail
here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"
# shellcheck source=compat-tests/generated.sh
. "$here/../generated.sh"
start_cluster
"$python" -m grpc_tools.protoc -I "$root/proto/foreign/keda" --python_out="$work/stubs" --grpc_python_out="$work/stubs" \
  externalscaler.proto

PYTHONPATH="$work/stubs" PYTHONDONTWRITEBYTECODE=1 QUORATE_PORT="$port" QUORATE="$(dirname "$quorated")/quorate" \
  timeout 120 "$python" "$here/keda_test.py"
