#!/usr/bin/env bash
# Runs the manual's procedures that restore, copy and recover, beside locks of the SDK, of kazoo and of Consul's API, and
# copies random trees along every path. Also tests the commands that inspect a tree.
# Requires python3 with venv, and a package index for pip.
#
# --slow            also restore beside Patroni; requires PostgreSQL, and patroni[consul] on PATH
# QUORATED=path     use this server instead of target/debug/quorated; `quorate` must be in the same directory
# TREES=number      number of random trees; SEED=number selects them
set -euo pipefail
here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"
# shellcheck source=compat-tests/generated.sh
. "$here/../generated.sh"

export PYTHONPATH="$here/..:$here/../consul" PYTHONDONTWRITEBYTECODE=1 QUORATED="$quorated" WORK="$work"
timeout "$((300 + 30 * ${TREES:-0}))" "$python" "$here/trees_test.py"
timeout 300 "$python" "$here/inspection_test.py"
timeout 600 "$python" "$here/locks_test.py"
[ "${1:-}" != --slow ] || timeout 600 "$python" "$here/patroni_test.py"
