#!/usr/bin/env bash
# Runs kazoo's own test suite against Quorate. The tests start and stop three-member clusters. Arguments are passed
# to pytest: `compat-tests/kazoo/run.sh -k TestClient`. By default all tests run, including the eventlet and gevent handlers.
#
# QUORATED=path     use this server instead of making a release build
# KAZOO_TLS=1       make all clients connect over TLS
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
root=$(cd "$here/../.." && pwd)
cd "$root"
if [[ -z "${QUORATED:-}" ]]; then
  cargo build --locked --release -p quorate-server
  QUORATED=${CARGO_TARGET_DIR:-target}/release/quorated
fi
QUORATED=$(realpath "$QUORATED")
export QUORATED

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
export QUORATE_KAZOO_LOG="$work/members.log"
python3 -m venv "$work/venv"
# pyOpenSSL is pinned to the last release that has the API with which the suite creates its certificates.
"$work/venv/bin/pip" install --quiet kazoo==2.11.0 pyOpenSSL==24.2.1 pyjks==20.0.0 pytest==8.4.2 pytest-timeout==2.4.0 \
  mock==5.2.0 objgraph==3.6.2 pure-sasl==0.6.2 eventlet gevent

export PATH="$here:$PATH" ZOOKEEPER_VERSION=3.9.5 ZOOKEEPER_PATH="$work"
cd "$("$work/venv/bin/python" -c 'import kazoo, os; print(os.path.dirname(os.path.dirname(kazoo.__file__)))')"
extra_args=()
if [[ -n "${KAZOO_TLS:-}" ]]; then
  # These tests inspect every TLS connection in the process, so connections left over from other tests make them fail.
  connections=kazoo/tests/test_utils.py::TestCreateTCPConnection
  extra_args=(-p over_tls --deselect "$connections::test_ssl_server_hostname" --deselect "$connections::test_ssl_server_check_hostname")
fi
PYTHONPATH="$here" "$work/venv/bin/python" -m pytest -q -p no:cacheprovider --timeout 60 "${extra_args[@]}" kazoo/tests "$@"
