#!/usr/bin/env bash
# Starts a cluster and tests every page of the web console in a real browser.
# Installs Debian's chromium if it is missing; everything else is removed on exit. Requires node, npm and an npm registry.
#
# QUORATED=path     use this server instead of target/debug/quorated; `quorate` must be in the same directory
# CHROMIUM=path     use this browser instead of the one on PATH
# CHILDREN=100000   number of children of the large node (default 30,000); creating them dominates the run time
# PICTURES=dir      save screenshots of each page there: light, dark and phone width
set -euo pipefail
here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"
root="$(cd "$here/../.." && pwd)"
work="$(mktemp -d "${TMPDIR:-/tmp}/quorate-console-XXXXXX")"

trap 'rm -rf -- "$work"' EXIT
trap 'exit 130' INT
trap 'exit 143' TERM

# shellcheck source=compat-tests/processes.sh
. "$root/compat-tests/processes.sh"
find_programs
if [ -z "${CHROMIUM:-}" ]; then
  if ! command -v chromium >/dev/null; then
    RUNLEVEL=1 apt-get install --yes --quiet --no-install-recommends chromium
  fi
  CHROMIUM="$(command -v chromium)"
fi
cp "$here/package.json" "$here/package-lock.json" "$here"/*_test.mjs "$work"
(cd "$work" && npm ci --silent --no-audit --no-fund --ignore-scripts)

export CHROMIUM WORK="$work" PYTHONPATH="$here/.."
python3 -B "$here/clusters.py" timeout --kill-after=100 300 node "$work/console_test.mjs"
