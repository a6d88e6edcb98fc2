#!/usr/bin/env bash
# Proves that a member sends traces of calls to an OpenTelemetry collector, and that a call belongs to its caller's trace. Leaves
# nothing behind. Needs python3 with venv and a package index that pip reaches.
# QUORATED names a server that was built with --features quorate-server/otlp; without it, one is built.
set -euo pipefail
here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"
if [ -z "${QUORATED:-}" ]; then
  (cd "$here/../.." && cargo build --locked -p quorate-server --features quorate-server/otlp)
fi
# shellcheck source=compat-tests/generated.sh
. "$here/../generated.sh"
prepare_stubs
PYTHONPATH="$work/stubs:$here/.." PYTHONDONTWRITEBYTECODE=1 QUORATED="$quorated" WORK="$work" \
  timeout 60 "$python" "$here/traces_test.py"
