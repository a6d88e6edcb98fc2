#!/usr/bin/env bash
# Builds the programs of past releases from git history into target/released/COMMIT, unless they are there already.
# usage: jepsen-tests/released/build.sh [VERSION...]     default: every release
#
# QUORATE_RELEASED=directory     use this directory instead of target/released
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=jepsen-tests/released/releases.sh
. jepsen-tests/released/releases.sh
released=$(realpath --canonicalize-missing "${QUORATE_RELEASED:-target/released}")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

for version in "${@:-${releases[@]}}"; do
  commit=${release_commits[$version]:?$version is not a release}
  if has_binaries "$released" "$version"; then continue; fi
  mkdir -p "$work/$commit" "$released/$commit"
  git archive "$commit" | tar --extract --touch --directory "$work/$commit"
  # An unoptimised release would make a slower build look good. Link-time optimisation would add much time for little.
  CARGO_PROFILE_RELEASE_LTO=off env --chdir "$work/$commit" \
    cargo build --locked --release --target-dir "$work/target" -p quorate-server -p quorate-cli
  # install sets the mode last, so an interrupted copy does not count as a program.
  install --target-directory "$released/$commit" "$work"/target/release/{quorated,quorate}
  "$released/$commit/quorated" --version
done
