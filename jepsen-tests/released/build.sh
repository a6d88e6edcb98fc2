#!/usr/bin/env bash
# Builds the programs of the last release from git history into target/released/COMMIT, unless they are there already.
# usage: jepsen-tests/released/build.sh
#
# QUORATE_RELEASED=directory     use this directory instead of target/released
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=jepsen-tests/released/releases.sh
. jepsen-tests/released/releases.sh
released=$(realpath --canonicalize-missing "${QUORATE_RELEASED:-target/released}")
if has_binaries "$released"; then exit 0; fi
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

mkdir -p "$work/source" "$released/$release_commit"
git archive "$release_commit" | tar --extract --touch --directory "$work/source"
# An unoptimised release would make a slower build look good. Link-time optimisation would add much time for little.
CARGO_PROFILE_RELEASE_LTO=off env --chdir "$work/source" \
  cargo build --locked --release --target-dir "$work/target" -p quorate-server -p quorate-cli
# install sets the mode last, so an interrupted copy does not count as a program.
install --target-directory "$released/$release_commit" "$work"/target/release/{quorated,quorate}
"$released/$release_commit/quorated" --version
