#!/usr/bin/env bash
# Tests login by JWT on every frontend, with tokens from PyJWT. Requires python3 with venv, and a package index for pip.
# The arguments go to pytest.
#
# QUORATED=path     use this server instead of target/debug/quorated; `quorate` must be in the same directory
set -euo pipefail
here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"
# shellcheck source=compat-tests/generated.sh
. "$here/../generated.sh"
prepare_stubs
PYTHONPATH="$work/stubs:$here/.." WORK="$work" "$python" -B -m pytest --quiet -p no:cacheprovider "$here" "$@"
