#!/usr/bin/env bash
# Checks that a member exports spans to an OpenTelemetry collector, and that they join the caller's trace. Cleans up on exit.
# Requires python3 with venv, and a package index for pip.
#
# QUORATED=path     use this server, which must be built with the default features; default: build one
set -euo pipefail
here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"
# shellcheck source=compat-tests/generated.sh
. "$here/../generated.sh"
prepare_stubs
PYTHONPATH="$work/stubs:$here/.." PYTHONDONTWRITEBYTECODE=1 QUORATED="$quorated" WORK="$work" \
  timeout 60 "$python" "$here/traces_test.py"
