#!/usr/bin/env bash
# Opens each page of the web console in a real browser, against a cluster of its own, and looks whether it shows what is there.
# Leaves nothing behind but Debian's chromium, which it installs if there is none. Needs node and npm, with a registry that npm
# reaches.
#
# QUORATED=path     use this server instead of target/debug/quorated; `quorate` stands beside it
# CHROMIUM=path     use this browser instead of the one on PATH
# CHILDREN=100000   give one node so many children instead of 30,000; creating them takes most of the time
# PICTURES=folder   keep a picture of each page there: light, dark, and as a phone shows it
set -euo pipefail
here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"
root="$(cd "$here/../.." && pwd)"
work="$(mktemp -d "${TMPDIR:-/tmp}/quorate-console-XXXXXX")"

finish() {
  status=$?
  trap - EXIT
  if [ "$status" -ne 0 ] && [ -s "$work/server.log" ]; then
    echo "--- the server's last lines" >&2
    tail -n 40 "$work/server.log" >&2
  fi
  rm -rf -- "$work"
  exit "$status"
}
trap finish EXIT
trap 'exit 130' INT
trap 'exit 143' TERM

QUORATED="$(realpath --canonicalize-missing "${QUORATED:-${CARGO_TARGET_DIR:-$root/target}/debug/quorated}")"
if [ ! -x "$QUORATED" ] || [ ! -x "$(dirname "$QUORATED")/quorate" ]; then
  (cd "$root" && cargo build --locked -p quorate-server -p quorate-cli)
fi
if [ -z "${CHROMIUM:-}" ]; then
  if ! command -v chromium >/dev/null; then
    RUNLEVEL=1 apt-get install --yes --quiet --no-install-recommends chromium
  fi
  CHROMIUM="$(command -v chromium)"
fi
cp "$here/package.json" "$here/package-lock.json" "$here/console_test.mjs" "$work"
(cd "$work" && npm ci --silent --no-audit --no-fund --ignore-scripts)

export QUORATED CHROMIUM WORK="$work" RELEASED="$root/jepsen-tests/released/b77a135/members.tar.gz"
timeout 120 node "$work/console_test.mjs"
