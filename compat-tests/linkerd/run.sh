#!/usr/bin/env bash
# Tests a real linkerd2-proxy with the environment that `quorate xds bootstrap --linkerd` prints, in a network namespace
# of its own. Requires root, nft, ip, openssl, python3 with venv, and a package index for pip.
#
# LINKERD_PROXY=path  the proxy, which no package provides; without it the test is skipped
# QUORATED=path       use this server instead of target/debug/quorated; `quorate` must be in the same directory
set -euo pipefail
if [[ -z ${LINKERD_PROXY:-} ]]; then
  echo "skipped: LINKERD_PROXY does not name a linkerd2-proxy"
  exit
fi
here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"
# shellcheck source=compat-tests/generated.sh
. "$here/../generated.sh"
LINKERD_PROXY=$(realpath "$LINKERD_PROXY") PYTHONPATH="$here/.." PYTHONDONTWRITEBYTECODE=1 WORK="$work" \
  timeout 300 unshare --net "$python" "$here/linkerd_test.py"
