#!/usr/bin/env bash
# Lets a team leak each resource through each protocol beside another team, and makes the mistakes that must not open a
# cluster or expose a secret. Requires python3 with venv, a package index for pip, openssl and prlimit.
#
# QUORATED=path     use this server instead of target/debug/quorated; `quorate` must be in the same directory
set -euo pipefail
here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"
# shellcheck source=compat-tests/generated.sh
. "$here/../generated.sh"
prepare_stubs

export PYTHONPATH="$here/..:$here/../consul:$work/stubs" PYTHONDONTWRITEBYTECODE=1 QUORATED="$quorated" WORK="$work"
timeout 600 "$python" -m unittest discover --verbose --start-directory "$here" --pattern '*_test.py' "$@"
