#!/usr/bin/env bash
# Fails if apidiff finds a change that can break a program written for the last release. Requires Go and git history.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=jepsen-tests/released/releases.sh
. jepsen-tests/released/releases.sh
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

GOBIN=$work go install golang.org/x/exp/cmd/apidiff@v0.0.0-20261121134650-e1094eeca1b5
git archive "$release_commit" client/go | tar --extract --directory "$work"
module=$(go -C "$work/client/go" list -m)
env --chdir "$work/client/go" "$work/apidiff" -m -w "$work/released" "$module"
# apidiff succeeds whatever it finds.
env --chdir client/go "$work/apidiff" -m -incompatible "$work/released" "$module" >"$work/changes"

# A new RPC adds a method to a generated client interface. gRPC counts that as compatible.
if grep --invert-match --extended-regexp '^- \./quoratepb[a-z/]*\.\w+Client\.\w+: added$' "$work/changes"; then
  echo "FAILED: these changes break the Go API of release $last_release" >&2
  exit 1
fi
echo "passed: the Go API is compatible with release $last_release"
